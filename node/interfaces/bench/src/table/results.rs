//! Collects the figures of `callboard bench table`. Each row is measured in several rounds, and the
//! median is shown, so that one disturbed run does not distort it.

use std::collections::{BTreeMap, BTreeSet};

use super::row::BenchRow;

/// A quantity that is measured in a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum BenchFigure {
    /// Successful requests per second.
    Rate,
    /// CPU time per request, in microseconds.
    Micros,
    /// CPU time per request, divided by that of the plain proxy in the same round.
    H,
    /// Context switches per request.
    Switches,
    /// The median latency in milliseconds.
    P50,
    /// The 99th percentile latency in milliseconds.
    P99,
    /// The rate, divided by that of nginx in the same round.
    NginxRatio,
    /// Percent of a core, for one node.
    CoreShare,
    /// Resident memory of one node.
    Megabytes,
    /// Requests that failed.
    Errors,
}

/// The figures of one run.
pub type RunMeasurements = BTreeMap<BenchFigure, f64>;

/// All runs of a table.
#[derive(Debug, Clone, Default)]
pub struct TableResults {
    /// The names of the binaries. The first one is compared with the others.
    pub binaries: Vec<String>,
    /// The rows to show, including those that no binary could run.
    pub rows: BTreeSet<BenchRow>,
    /// The figures of each round, keyed by row and binary index.
    runs: BTreeMap<(BenchRow, usize), Vec<RunMeasurements>>,
}

impl TableResults {
    pub fn new(binaries: Vec<String>) -> Self {
        Self {
            binaries,
            ..Self::default()
        }
    }

    pub fn add(&mut self, row: BenchRow, binary: usize, figures: RunMeasurements) {
        self.rows.insert(row);
        self.runs.entry((row, binary)).or_default().push(figures);
    }

    /// Returns the median over all rounds, or `None` if the figure was not measured.
    pub fn median(&self, row: BenchRow, binary: usize, figure: BenchFigure) -> Option<f64> {
        let mut values: Vec<_> = self.values(row, binary, figure).collect();
        values.sort_by(f64::total_cmp);
        let upper = values.get(values.len() / 2)?;
        let lower = values[(values.len() - 1) / 2];
        Some(upper.midpoint(lower))
    }

    /// Returns the total number of failed requests in all rounds. A median would hide a round with
    /// errors.
    pub fn errors(&self, row: BenchRow, binary: usize) -> f64 {
        self.values(row, binary, BenchFigure::Errors).sum()
    }

    /// Returns the rate of the binary that is slowest in this row.
    pub fn lowest_rate(&self, row: BenchRow) -> Option<f64> {
        (0..self.binaries.len())
            .filter_map(|binary| self.median(row, binary, BenchFigure::Rate))
            .reduce(f64::min)
    }

    fn values(
        &self,
        row: BenchRow,
        binary: usize,
        figure: BenchFigure,
    ) -> impl Iterator<Item = f64> {
        self.runs
            .get(&(row, binary))
            .into_iter()
            .flatten()
            .filter_map(move |run| run.get(&figure).copied())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_binary_has_the_median_of_its_rounds() {
        let mut results = TableResults::new(vec!["a".into(), "b".into(), "c".into()]);
        for (binary, rate) in [(0, 90.0), (0, 10.0), (0, 20.0), (1, 4.0), (1, 2.0)] {
            results.add(BenchRow::Call, binary, [(BenchFigure::Rate, rate)].into());
        }
        let medians =
            [0, 1, 2].map(|binary| results.median(BenchRow::Call, binary, BenchFigure::Rate));
        assert_eq!(medians, [Some(20.0), Some(3.0), None]);
        assert_eq!(results.lowest_rate(BenchRow::Call), Some(3.0));
    }
}
