//! Tables and charts of call rates, errors and durations, shared by several pages.

use callboard_admin::stats::{CallFigures, ClusterStats, MethodStats, OTHER_NAMES, StatsPoint};
use callboard_base::clock;
use callboard_util::human;

use super::parts::{namespace_label, row_key, type_url};
use crate::drawings::chart;
use crate::view::{DataTable, Markup, Tone, dash, inline, link, panel, plain};
use crate::words;

/// The columns that [`cells`] fills.
const COLUMNS: [&str; 4] = [">Calls/s", ">Errors", ">p50", ">p99"];
/// The minimum number of points in a chart.
const MIN_POINTS: usize = 3;
/// The time that one point covers.
const POINT_MS: f64 = 10_000.0;
/// The minimum age of a charted point. A younger one has too few calls, and would look like a
/// sudden change.
const MIN_POINT_AGE_MS: i64 = 2_000;

/// Creates a table with the `leading` columns, followed by those for the call figures.
pub fn table(leading: &[&'static str]) -> DataTable {
    DataTable::new(&[leading, &COLUMNS[..]].concat())
}

/// Appends the cells for the call figures to `leading`.
pub fn cells(mut leading: Vec<Markup>, figures: Option<&CallFigures>) -> Vec<Markup> {
    match figures.filter(|figures| figures.calls > 0) {
        None => leading.extend([dash(), dash(), dash(), dash()]),
        Some(figures) => leading.extend([
            plain(human::rounded(figures.calls_per_second)),
            inline(
                if figures.errors > 0 { "bad" } else { "dim" },
                failed_share(figures),
            ),
            plain(human::millis(figures.p50_ms)),
            plain(human::millis(figures.p99_ms)),
        ]),
    }
    leading
}

/// Formats the share of failed calls as a percentage.
pub fn failed_share(figures: &CallFigures) -> String {
    format!(
        "{}%",
        human::rounded(100.0 * figures.errors as f64 / figures.calls.max(1) as f64)
    )
}

/// Renders four charts, each with its value for the last minute. They start at the first call of
/// the last five minutes.
pub fn tiles(stats: &ClusterStats) -> Markup {
    let total = &stats.total;
    let history = charted_points(stats);
    let period = human::millis(history.len() as f64 * POINT_MS);

    let tile = |class: &str,
                label: &str,
                note: &str,
                metric: fn(&CallFigures) -> f64,
                format_value: fn(f64) -> String| {
        let point = |point: &StatsPoint| {
            // The `hh:mm:ss` of an RFC 3339 time.
            let time = point.at.get(11..19).unwrap_or_default();
            (
                metric(&point.figures),
                format!("{} at {time} UTC", format_value(metric(&point.figures))),
            )
        };
        let points: Vec<(f64, String)> = history.iter().map(point).collect();
        let peak = points.iter().map(|(value, _)| *value).fold(0.0, f64::max);

        let figure = if total.calls == 0 {
            inline("figure dim", "\u{2013}")
        } else {
            inline("figure", format_value(metric(total)))
        };
        let note = if peak > 0.0 {
            format!("{note}last {period}: peak {}", format_value(peak))
        } else {
            format!("last {period}: none")
        };
        inline("label", label)
            .and(figure)
            .note(note)
            .and(chart(label, &points))
            .within(class)
    };

    let (error_note, error_class) = match total.errors {
        0 => (String::new(), "tile"),
        _ => (
            format!("{} of calls \u{b7} ", failed_share(total)),
            "tile bad",
        ),
    };
    let tiles = [
        tile(
            "tile",
            "Calls a second",
            "",
            |figures| figures.calls_per_second,
            human::rounded,
        ),
        tile(
            error_class,
            "Errors a second",
            &error_note,
            |figures| figures.errors_per_second,
            human::rounded,
        ),
        tile(
            "tile",
            "Median duration (p50)",
            "",
            |figures| figures.p50_ms,
            human::millis,
        ),
        tile(
            "tile",
            "Slowest 1% (p99)",
            "",
            |figures| figures.p99_ms,
            human::millis,
        ),
    ];

    panel("traffic", "")
        .class("bare")
        .body(tiles.into_iter().collect::<Markup>().within("tiles"))
}

/// Returns the history without its idle start, and without a last point that has only just begun.
fn charted_points(stats: &ClusterStats) -> &[StatsPoint] {
    let mut history = stats.history.as_slice();
    if let [complete @ .., last] = history
        && words::millis_until(&last.at, clock::wall().as_micros() / 1_000)
            .is_some_and(|ms| ms > -MIN_POINT_AGE_MS)
    {
        history = complete;
    }

    let idle_points = history
        .iter()
        .position(|point| point.figures.calls > 0)
        .unwrap_or(0);
    &history[idle_points.min(history.len().saturating_sub(MIN_POINTS))..]
}

/// Renders a link to an actor type. `OTHER_NAMES` sums up the types without a row of their own, so
/// it has no page.
pub fn type_link(namespace: &str, actor_type: &str) -> Markup {
    if actor_type == OTHER_NAMES {
        return inline("dim", actor_type);
    }
    link("mono", actor_type, type_url(namespace, actor_type))
}

/// Renders the traffic of the first `limit` methods.
pub fn method_table(methods: &[MethodStats], limit: usize) -> Markup {
    let mut rows = table(&["Method"]);
    for row in methods.iter().take(limit) {
        let name = match row.actor_type.as_str() {
            OTHER_NAMES => inline("dim", OTHER_NAMES),
            name => link(
                "mono",
                format!("{name}.{}", row.method),
                type_url(&row.namespace, name),
            ),
        };
        let key = row_key(&[&row.namespace, &row.actor_type, &row.method]);
        rows.row(
            key,
            Tone::Plain,
            cells(
                vec![name.note(namespace_label(&row.namespace))],
                Some(&row.figures),
            ),
        );
    }

    rows.render_or_placeholder(
        "No actor was called in the last minute",
        "Call one, and its method appears here.",
    )
}
