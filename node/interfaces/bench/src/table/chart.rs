//! Draws the CPU time per request as a bar chart in SVG, for the rows that run at their
//! highest rate. The unit is H: the CPU time that a plain proxy needs for one request.
//!
//! The chart has no background, and its colours are of middle brightness. So it is readable on
//! light and dark pages.

use callboard_util::human;

use super::results::{BenchFigure, TableResults};
use super::row::BenchRow;

const WIDTH: usize = 720;
/// The x coordinate at which the bars begin.
const BARS_LEFT: usize = 270;
const MAX_BAR_LENGTH: f64 = 320.0;
/// The height of a bar, including the space below it.
const LINE_HEIGHT: usize = 17;
const ROW_GAP: usize = 8;
const GREY: &str = "#7a828c";
/// The colours of the binaries.
const COLOURS: [&str; 4] = ["#3b82f6", "#d97706", "#16a34a", "#a855f7"];

/// Renders the chart as an SVG document.
pub fn svg(results: &TableResults) -> String {
    let is_drawn = |row: &BenchRow| {
        !matches!(
            row,
            BenchRow::TurnThreeP50 | BenchRow::CallP99 | BenchRow::TurnP99
        )
    };
    let rows: Vec<_> = results
        .rows
        .iter()
        .copied()
        .filter(is_drawn)
        .map(|row| (row, row_bars(results, row)))
        .collect();
    let max_h = rows
        .iter()
        .flat_map(|(_, bars)| bars)
        .map(|bar| bar.cpu_in_h)
        .fold(1.0, f64::max);

    let mut parts = vec![text(
        BARS_LEFT,
        ROW_GAP,
        "start",
        "Processor time per request (less is better)",
    )];
    let mut y = LINE_HEIGHT + 2 * ROW_GAP;

    // A legend is needed only to tell several binaries apart.
    if results.binaries.len() > 1 {
        for (binary, name) in results.binaries.iter().enumerate() {
            parts.extend([
                bar(y, 13.0, COLOURS[binary % COLOURS.len()]),
                text(BARS_LEFT + 19, y, "start", name),
            ]);
            y += LINE_HEIGHT;
        }
        y += 2 * ROW_GAP;
    }

    for (row, bars) in rows.iter().filter(|(_, bars)| !bars.is_empty()) {
        parts.push(text(BARS_LEFT - 10, y, "end", row.title()));
        for ChartBar {
            binary,
            cpu_in_h: h,
            rate,
        } in bars
        {
            let colour = if row.is_reference() {
                GREY
            } else {
                COLOURS[binary % COLOURS.len()]
            };
            let length = MAX_BAR_LENGTH * h / max_h;
            let label = format!("{h:.1} H, {}/s", human::count(rate.round()));
            parts.extend([
                bar(y, length, colour),
                text(BARS_LEFT + length as usize + 6, y, "start", &label),
            ]);
            y += LINE_HEIGHT;
        }
        y += ROW_GAP;
    }

    format!(
        "<svg xmlns='http://www.w3.org/2000/svg' width='{WIDTH}' height='{y}' \
         viewBox='0 0 {WIDTH} {y}' \
         font-family='Helvetica, Arial, sans-serif' font-size='13' fill='{GREY}'>\n{}\n</svg>\n",
        parts.join("\n")
    )
}

/// The figures of one binary in one row.
struct ChartBar {
    /// The index of the binary.
    binary: usize,
    cpu_in_h: f64,
    rate: f64,
}

/// Returns a bar for each binary that was measured in `row`.
fn row_bars(results: &TableResults, row: BenchRow) -> Vec<ChartBar> {
    (0..results.binaries.len())
        .filter_map(|binary| {
            let cpu_in_h = results.median(row, binary, BenchFigure::H)?;
            let rate = results.median(row, binary, BenchFigure::Rate)?;
            Some(ChartBar {
                binary,
                cpu_in_h,
                rate,
            })
        })
        .collect()
}

fn bar(top: usize, length: f64, colour: &str) -> String {
    format!(
        "<rect x='{BARS_LEFT}' y='{top}' width='{length:.1}' height='13' rx='2' fill='{colour}'/>"
    )
}

fn text(x: usize, top: usize, anchor: &str, text: &str) -> String {
    let text = text.replace('&', "&amp;").replace('<', "&lt;");
    format!(
        "<text x='{x}' y='{}' text-anchor='{anchor}'>{text}</text>",
        top + 11
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bars_are_as_long_as_their_processor_time() {
        let mut results = TableResults::new(vec!["a".into(), "<b&c".into()]);
        for (row, binary, h) in [
            (BenchRow::Call, 0, 2.0),
            (BenchRow::Call, 1, 8.0),
            (BenchRow::CallP99, 0, 99.0),
        ] {
            results.add(
                row,
                binary,
                [(BenchFigure::H, h), (BenchFigure::Rate, 1_500.0)].into(),
            );
        }
        let svg = svg(&results);
        for part in [
            "width='80.0'",
            "width='320.0'",
            ">2.0 H, 1,500/s<",
            ">&lt;b&amp;c<",
        ] {
            assert!(svg.contains(part), "{part}: {svg}");
        }
        assert!(!svg.contains("99.0 H"), "{svg}");
    }
}
