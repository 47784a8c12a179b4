//! Writes the results of `callboard bench table` in Markdown. The columns are aligned, so that the
//! table is also readable in a terminal.
//!
//! *H* is the CPU time that a plain proxy needs for one request, and *cs* stands for context
//! switches. `binary` is an index into the compared `callboard` binaries.

use callboard_util::human;

use super::results::BenchFigure::{
    self, CoreShare, Errors, H, Megabytes, Micros, NginxRatio, P50, P99, Rate, Switches,
};
use super::results::TableResults;
use super::row::BenchRow;

/// Renders the table with one column per binary. Each binary but the first is followed by a column
/// with the ratio of the first binary to it.
pub fn table(results: &TableResults) -> String {
    let mut header = vec![String::new()];
    for (binary, name) in results.binaries.iter().enumerate() {
        header.push(name.clone());
        if binary > 0 {
            header.push(format!("{} / {name}", results.binaries[0]));
        }
    }

    let mut lines = vec![header];
    for row in &results.rows {
        let mut line = vec![row.title().to_owned(), format_cell(results, *row, 0)];
        for binary in 1..results.binaries.len() {
            if row.is_reference() {
                line.extend([String::new(), String::new()]);
            } else {
                line.push(format_cell(results, *row, binary));
                line.push(format_ratios(results, *row, binary));
            }
        }
        lines.push(line);
    }

    format_aligned(lines)
}

/// Returns the figures that a row displays, and how many of the leading ones get a ratio.
const fn displayed_figures(row: BenchRow) -> (&'static [BenchFigure], usize) {
    match row {
        BenchRow::Proxy => (&[Rate, Micros, Switches], 0),
        BenchRow::Nginx => (&[Rate, H, Switches], 0),
        BenchRow::Call
        | BenchRow::GrpcCall
        | BenchRow::Turn
        | BenchRow::TurnThree
        | BenchRow::Hot
        | BenchRow::HotTurnEnd => (&[Rate, H, Switches], 2),
        BenchRow::TurnThreeP50 => (&[P50, Rate, H, Switches], 1),
        BenchRow::Idle | BenchRow::IdleAfter => (&[CoreShare, Megabytes], 2),
        BenchRow::Ingress => (&[Rate, H, Switches, NginxRatio], 2),
        BenchRow::CallP99 | BenchRow::TurnP99 => (&[P99, Rate, H, Switches], 1),
    }
}

fn format_cell(results: &TableResults, row: BenchRow, binary: usize) -> String {
    let (figures, _) = displayed_figures(row);
    let mut values: Vec<_> = figures
        .iter()
        .map(|figure| (*figure, results.median(row, binary, *figure)))
        .collect();
    if values.iter().all(|(_, value)| value.is_none()) {
        return "-".to_owned();
    }

    let errors = results.errors(row, binary);
    if errors > 0.0 {
        values.push((Errors, Some(errors)));
    }
    values
        .into_iter()
        .map(|(figure, value)| format_with_unit(figure, value))
        .collect::<Vec<_>>()
        .join(", ")
}

fn format_with_unit(figure: BenchFigure, value: Option<f64>) -> String {
    let number =
        |digits: usize| value.map_or_else(|| "-".to_owned(), |value| format!("{value:.digits$}"));

    match figure {
        Rate => format!(
            "{}/s",
            value.map_or_else(|| "-".to_owned(), |rate| human::count(rate.round()))
        ),
        Micros => format!("{} µs", number(1)),
        H => format!("{} H", number(1)),
        Switches => format!("{} cs", number(2)),
        P50 => format!("p50 {} ms", number(2)),
        P99 => format!("p99 {} ms", number(2)),
        NginxRatio => format!("{} of nginx", number(2)),
        CoreShare => format!("{} % of a core", number(2)),
        Megabytes => format!("{} MB", number(0)),
        Errors => format!("**{} errors**", number(0)),
    }
}

/// Formats the figures of the first binary divided by those of `binary`.
fn format_ratios(results: &TableResults, row: BenchRow, binary: usize) -> String {
    let ratio = |figure: &BenchFigure| {
        let other = results
            .median(row, binary, *figure)
            .filter(|other| *other > 0.0)?;
        let name = match figure {
            Rate | NginxRatio => "rate",
            Micros | H | CoreShare => "time",
            Switches => "cs",
            P50 => "p50",
            P99 => "p99",
            Megabytes => "memory",
            Errors => "errors",
        };
        Some(format!(
            "{name} {:.2}",
            results.median(row, 0, *figure)? / other
        ))
    };

    let (figures, ratio_count) = displayed_figures(row);
    let ratios: Vec<_> = figures.iter().take(ratio_count).filter_map(ratio).collect();
    if ratios.is_empty() {
        "-".to_owned()
    } else {
        ratios.join(", ")
    }
}

/// Formats cells as a Markdown table with aligned columns.
///
/// The first line is the header. All lines must have the same number of cells.
pub fn format_aligned(mut lines: Vec<Vec<String>>) -> String {
    let width = |column: usize| {
        lines
            .iter()
            .map(|line| line[column].chars().count())
            .fold(3, usize::max)
    };
    let widths: Vec<_> = (0..lines[0].len()).map(width).collect();
    lines.insert(1, widths.iter().map(|width| "-".repeat(*width)).collect());

    let format_line = |line: &Vec<String>| {
        let cells: Vec<_> = line
            .iter()
            .zip(&widths)
            .map(|(cell, &width)| format!("{cell:<width$}"))
            .collect();
        format!("| {} |\n", cells.join(" | "))
    };
    lines.iter().map(format_line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_compared_binary_has_its_figures_and_the_ratios() {
        let mut results = TableResults::new(vec!["a".into(), "b".into()]);
        results.add(
            BenchRow::Call,
            0,
            [(Rate, 2_000.0), (H, 1.5), (Switches, 0.25)].into(),
        );
        results.add(
            BenchRow::Call,
            1,
            [(Rate, 1_000.0), (H, 3.0), (Switches, 1.0)].into(),
        );
        let expected = "\
            |                          | a                       | b                       | a / b                |\n\
            | ------------------------ | ----------------------- | ----------------------- | -------------------- |\n\
            | actor call without state | 2,000/s, 1.5 H, 0.25 cs | 1,000/s, 3.0 H, 1.00 cs | rate 2.00, time 0.50 |\n";
        assert_eq!(table(&results), expected);
    }

    #[test]
    fn what_was_not_measured_is_a_dash_and_errors_are_shown() {
        let mut results = TableResults::new(vec!["a".into(), "b".into()]);
        for errors in [0.0, 0.0, 4.0] {
            results.add(
                BenchRow::Ingress,
                0,
                [(Rate, 9.0), (H, 2.0), (Switches, 1.0), (Errors, errors)].into(),
            );
        }
        assert_eq!(
            format_cell(&results, BenchRow::Ingress, 0),
            "9/s, 2.0 H, 1.00 cs, - of nginx, **4 errors**"
        );
        assert_eq!(
            [
                format_cell(&results, BenchRow::Ingress, 1),
                format_ratios(&results, BenchRow::Ingress, 1)
            ],
            ["-", "-"]
        );
    }
}
