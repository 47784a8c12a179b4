//! The table of `callboard bench cost`, as a page in Markdown that can be read back.

use std::collections::BTreeMap;

use callboard_util::human;
use clap::ValueEnum;

use super::row::CostRow;
use crate::table::format_aligned;

/// One column.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum CostFigure {
    Instructions,
    Allocations,
    SystemCalls,
    ContextSwitches,
    CpuMicros,
}

/// The columns after the title of the row, with their headings.
const COLUMNS: [(CostFigure, &str); 5] = [
    (CostFigure::Instructions, "instructions"),
    (CostFigure::Allocations, "allocations"),
    (CostFigure::SystemCalls, "system calls"),
    (CostFigure::ContextSwitches, "context switches"),
    (CostFigure::CpuMicros, "CPU time, µs"),
];

const NOTES: &str = "\
Each figure is for one request, summed over all nodes, without the client and the app.
There are 1,000 actors, and 64 connections unless the row says otherwise.
Instructions (in user space), allocations and system calls are counted under Valgrind, the rest in a plain run.
";

/// The figures of some rows.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct CostSheet(BTreeMap<CostRow, BTreeMap<CostFigure, f64>>);

impl CostSheet {
    /// Reads the figures of a [`page`](Self::page) without differences. Skips all other text.
    pub fn parse(page: &str) -> Self {
        let mut sheet = Self::default();
        for line in page.lines() {
            let mut cells = line.split('|').skip(1).map(str::trim);
            let title = cells.next();
            let Some(row) = CostRow::value_variants()
                .iter()
                .find(|row| Some(row.title()) == title)
            else {
                continue;
            };

            let figures = COLUMNS.iter().zip(cells).filter_map(|((figure, _), cell)| {
                Some((*figure, cell.replace(',', "").parse().ok()?))
            });
            sheet.insert(*row, figures);
        }
        sheet
    }

    /// Adds figures to a row, or replaces them.
    pub fn insert(&mut self, row: CostRow, figures: impl IntoIterator<Item = (CostFigure, f64)>) {
        self.0.entry(row).or_default().extend(figures);
    }

    /// Takes over all figures of `newer`, and keeps those that it lacks.
    pub fn update(&mut self, newer: Self) {
        for (row, figures) in newer.0 {
            self.insert(row, figures);
        }
    }

    /// Formats the page. Each figure that `earlier` has, too, is followed by its change.
    pub fn page(&self, earlier: &Self, machine: &str) -> String {
        let headings = COLUMNS.iter().map(|(_, heading)| (*heading).to_owned());
        let mut lines = vec![std::iter::once(String::new()).chain(headings).collect()];

        for row in self.0.keys() {
            let cells = COLUMNS
                .iter()
                .map(|(figure, _)| cell(self.get(*row, *figure), earlier.get(*row, *figure)));
            lines.push(
                std::iter::once(row.title().to_owned())
                    .chain(cells)
                    .collect(),
            );
        }

        let table = format_aligned(lines);
        format!("# The cost of a request\n\n{table}\n{NOTES}\nMeasured on {machine}.\n")
    }

    fn get(&self, row: CostRow, figure: CostFigure) -> Option<f64> {
        self.0.get(&row)?.get(&figure).copied()
    }
}

fn cell(value: Option<f64>, earlier: Option<f64>) -> String {
    match (value, earlier) {
        (None, _) => String::new(),
        (Some(value), Some(earlier)) if earlier > 0.0 => {
            let percent = (value / earlier - 1.0) * 100.0;
            format!("{} ({percent:+.0} %)", human::rounded(value))
        }
        (Some(value), _) => human::rounded(value),
    }
}

#[cfg(test)]
mod tests {
    use super::CostFigure::{ContextSwitches, Instructions};
    use super::*;

    fn sheet(figures: &[(CostRow, CostFigure, f64)]) -> CostSheet {
        let mut sheet = CostSheet::default();
        for (row, figure, value) in figures {
            sheet.insert(*row, [(*figure, *value)]);
        }
        sheet
    }

    #[test]
    fn a_page_is_read_back() {
        let written = sheet(&[
            (CostRow::TurnThree, Instructions, 312_450.0),
            (CostRow::LoneTurnThree, ContextSwitches, 0.25),
        ]);

        let page = written.page(&CostSheet::default(), "a machine");
        assert_eq!(CostSheet::parse(&page), written);
    }

    #[test]
    fn a_figure_is_followed_by_its_change() {
        let earlier = sheet(&[(CostRow::Call, Instructions, 40_000.0)]);
        let newer = sheet(&[
            (CostRow::Call, Instructions, 30_000.0),
            (CostRow::Call, ContextSwitches, 0.5),
        ]);

        let page = newer.page(&earlier, "a machine");
        assert!(page.contains("| 30,000 (-25 %) |"), "{page}");
        assert!(page.contains("| 0.50  "), "{page}");
    }

    #[test]
    fn a_run_of_some_rows_keeps_the_others() {
        let turn = (CostRow::Turn, Instructions, 9.0);
        let mut recorded = sheet(&[(CostRow::Call, Instructions, 4.0), turn]);

        recorded.update(sheet(&[(CostRow::Call, Instructions, 3.0)]));
        assert_eq!(recorded, sheet(&[(CostRow::Call, Instructions, 3.0), turn]));
    }
}
