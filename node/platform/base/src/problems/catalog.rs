//! The kinds of problems of several crates, for code that needs all of them.

use super::{ProblemKind, kinds};

/// The kinds that a node knows: those of [`kinds`], and those of its building blocks.
#[derive(Debug, Clone, Copy)]
pub struct ProblemCatalog {
    blocks: &'static [&'static [ProblemKind]],
}

impl ProblemCatalog {
    /// The catalog without any building block.
    pub const BASE: Self = Self::new(&[]);

    /// Creates a catalog from the `ALL` of each building block.
    pub const fn new(blocks: &'static [&'static [ProblemKind]]) -> Self {
        Self { blocks }
    }

    /// Returns the kind with this [name](ProblemKind::name), or [`kinds::OTHER`].
    pub fn lookup(self, name: &str) -> ProblemKind {
        self.unsorted()
            .find(|kind| kind.name() == name)
            .unwrap_or(kinds::OTHER)
    }

    /// Returns all kinds, the most severe first.
    pub fn sorted(self) -> Vec<ProblemKind> {
        let mut all: Vec<_> = self.unsorted().collect();
        all.sort_unstable();
        all
    }

    fn unsorted(self) -> impl Iterator<Item = ProblemKind> {
        let blocks = self.blocks.iter().copied().flatten();
        kinds::ALL.iter().chain(blocks).copied()
    }
}
