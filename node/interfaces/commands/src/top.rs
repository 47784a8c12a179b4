//! `top`: rates, errors and latencies of the cluster, and its longest turns.
//!
//! On a terminal the frame is refreshed continuously; a pipe gets a single frame. The command
//! changes no terminal modes, so any signal can safely end it.

use std::io::{self, Write};
use std::time::Duration;

use anyhow::Context;
use callboard_admin::calls::RunningCalls;
use callboard_admin::client::AdminClient;
use callboard_admin::cluster::{ListedNodeState, NodesAnswer};
use callboard_admin::parameters::StatsSeconds;
use callboard_admin::requests::{GetStats, ListCalls, ListNodes};
use callboard_admin::stats::{CallFigures, ClusterStats};
use callboard_util::human;
use clap::Args;

use crate::calls::{self, qualified_name};
use crate::context::{ClientContext, OutputForm, ReportArgs};
use crate::error_text::describe_error;
use crate::table;
use crate::terminal::TerminalScreen;

const REFRESH_INTERVAL: Duration = Duration::from_secs(1);
/// The timeout for the responses of one frame.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum number of rows in each table.
const MAX_ROWS: usize = 50;

// Escape sequences of ECMA-48.
const ERASE_SCREEN: &str = "\x1b[2J";
const CURSOR_HOME: &str = "\x1b[H";
const ERASE_REST_OF_LINE: &str = "\x1b[K";
const ERASE_REST_OF_SCREEN: &str = "\x1b[J";

#[derive(Debug, Args)]
pub struct TopArgs {
    /// Only this namespace; without it all
    #[arg(long, value_name = "NAME")]
    namespace: Option<String>,
    /// Only actors of this type
    #[arg(long = "type", value_name = "TYPE")]
    actor_type: Option<String>,
    /// The period that the figures cover; without it 10 on a terminal, and 60 in a pipe
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(10..=300))]
    seconds: Option<u64>,
    #[command(flatten)]
    report: ReportArgs,
}

pub async fn run(
    context: ClientContext<'_>,
    args: TopArgs,
    out: &mut impl Write,
) -> anyhow::Result<u8> {
    let TopArgs {
        namespace,
        actor_type,
        seconds,
        report: ReportArgs { form, node },
    } = args;
    let context = &context.with_node(node);
    let is_live = form == OutputForm::Table && TerminalScreen::detect(context.env).is_some();
    let seconds = StatsSeconds(seconds.unwrap_or(if is_live { 10 } else { 60 }));
    let request = GetStats {
        namespace,
        actor_type,
        seconds,
    };

    if form == OutputForm::Json {
        return table::print_json(&context.request(request).await?, out);
    }

    let first = TopFrame::fetch(context, &request).await?;
    if !is_live {
        out.write_all(first.render(MAX_ROWS)?.as_bytes())?;
        return Ok(0);
    }

    write!(out, "{ERASE_SCREEN}")?;
    let mut frame: anyhow::Result<TopFrame> = Ok(first);
    // The terminal is detected for each frame, because the user may resize the window.
    while let Some(screen) = TerminalScreen::detect(context.env) {
        let text = match &frame {
            Ok(frame) => frame.render_to_fit(screen.rows)?,
            Err(error) => table::printable(&format!("Asking again: {}", describe_error(error))),
        };
        out.write_all(paint(&text, screen).as_bytes())?;
        out.flush()?;

        tokio::time::sleep(REFRESH_INTERVAL).await;
        frame = TopFrame::fetch(context, &request).await;
    }
    Ok(0)
}

/// Adds the escape sequences that draw `text` over the previous frame. The last row and the last
/// column stay empty, so the terminal does not scroll.
fn paint(text: &str, screen: TerminalScreen) -> String {
    let mut painted = CURSOR_HOME.to_owned();
    for line in text.lines().take(screen.rows.saturating_sub(1)) {
        painted.extend(line.chars().take(screen.columns.saturating_sub(1)));
        painted.push_str(ERASE_REST_OF_LINE);
        painted.push('\n');
    }
    painted + ERASE_REST_OF_SCREEN
}

/// The responses that one frame shows.
#[derive(Default)]
struct TopFrame {
    stats: ClusterStats,
    calls: RunningCalls,
    nodes: NodesAnswer,
}

impl TopFrame {
    async fn fetch(context: &ClientContext<'_>, request: &GetStats) -> anyhow::Result<Self> {
        let GetStats {
            namespace,
            actor_type,
            ..
        } = request.clone();
        let stats = context.request(request.clone());
        let calls = context.request(ListCalls {
            namespace,
            actor_type,
            ..Default::default()
        });
        let nodes = context.request(ListNodes::default());

        let responses = tokio::time::timeout(
            RESPONSE_TIMEOUT,
            futures_util::future::try_join3(stats, calls, nodes),
        );
        let (stats, calls, nodes) = responses.await.context("the node does not answer")??;
        Ok(Self {
            stats,
            calls,
            nodes,
        })
    }

    /// Renders the frame with the longest tables that still leave one of the screen's `rows` empty.
    fn render_to_fit(&self, rows: usize) -> io::Result<String> {
        for limit in (2..=MAX_ROWS.min(rows)).rev() {
            let text = self.render(limit)?;
            if text.lines().count() < rows {
                return Ok(text);
            }
        }
        self.render(1)
    }

    /// Renders the frame with at most `limit` rows in each table.
    fn render(&self, limit: usize) -> io::Result<String> {
        let mut out = Vec::new();
        for line in self.heading(limit) {
            writeln!(out, "{}", table::printable(&line))?;
        }

        let stats = &self.stats;
        let methods = stats.methods.iter().map(|row| {
            figure_row(
                qualified_name(
                    &row.namespace,
                    &format!("{}.{}", row.actor_type, row.method),
                ),
                &row.figures,
            )
        });
        let handlers = stats.handlers.iter().map(|row| {
            let name = format!("{}: {} {}", row.app, row.kind, row.name);
            figure_row(
                qualified_name(&row.namespace, name.trim_end()),
                &row.figures,
            )
        });
        let apps = stats
            .apps
            .iter()
            .map(|row| figure_row(qualified_name(&row.namespace, &row.app), &row.figures));
        let nodes = stats
            .nodes
            .iter()
            .map(|row| figure_row(row.node.clone(), &row.figures));

        let titles = |first: &'static str| [first, "CALLS", "CALLS/S", "ERRORS", "P50", "P99"];
        let tables: [(_, Vec<Vec<String>>); 6] = [
            (titles("METHOD"), methods.collect()),
            (titles("HANDLER"), handlers.collect()),
            (titles("APP"), apps.collect()),
            (titles("NODE"), nodes.collect()),
            (
                calls::TURN_TITLES,
                calls::turn_rows(&self.calls, &self.nodes),
            ),
            (calls::DELIVERY_TITLES, calls::delivery_rows(&self.calls)),
        ];

        for (titles, rows) in tables.iter().filter(|(_, rows)| !rows.is_empty()) {
            writeln!(out)?;
            table::print(&mut out, titles, &rows[..rows.len().min(limit)])?;
            if rows.len() > limit {
                writeln!(out, "and {} more", rows.len() - limit)?;
            }
        }
        Ok(String::from_utf8_lossy(&out).into_owned())
    }

    fn heading(&self, limit: usize) -> Vec<String> {
        let CallFigures {
            calls,
            errors,
            calls_per_second,
            p50_ms,
            p99_ms,
            ..
        } = &self.stats.total;
        let figures = match calls {
            0 => "no calls".to_owned(),
            _ => {
                let rate = human::rounded(*calls_per_second);
                let p50 = human::millis(*p50_ms);
                let p99 = human::millis(*p99_ms);
                format!("{rate} calls a second, {errors} of {calls} failed, p50 {p50}, p99 {p99}")
            }
        };

        let mut lines = vec![
            format!(
                "{}. {}",
                nodes_tally(&self.nodes),
                calls::summary_line(&self.calls)
            ),
            format!("Last {} s: {figures}.", self.stats.covered_seconds),
        ];
        lines.extend(self.calls.cycles.iter().take(limit).map(calls::cycle_line));
        lines.extend(calls::unresponsive_line(&self.stats.silent, &self.nodes));
        lines
    }
}

fn nodes_tally(nodes: &NodesAnswer) -> String {
    let down = nodes
        .nodes
        .iter()
        .filter(|node| node.state == ListedNodeState::Down)
        .count();
    let up = human::pluralize(nodes.nodes.len() - down, "node runs", "nodes run");
    if down == 0 {
        up
    } else {
        format!(
            "{up}, and {}",
            human::pluralize(down, "is down", "are down")
        )
    }
}

fn figure_row(name: String, figures: &CallFigures) -> Vec<String> {
    let CallFigures {
        calls,
        errors,
        calls_per_second,
        p50_ms,
        p99_ms,
        ..
    } = figures;

    vec![
        name,
        calls.to_string(),
        human::rounded(*calls_per_second),
        errors.to_string(),
        human::millis(*p50_ms),
        human::millis(*p99_ms),
    ]
}

#[cfg(test)]
mod tests {
    use callboard_admin::stats::MethodStats;

    use super::*;

    fn with_methods(count: usize) -> TopFrame {
        let total = CallFigures {
            calls: 20,
            errors: 1,
            calls_per_second: 2.0,
            p50_ms: 1.5,
            p99_ms: 30.0,
            ..Default::default()
        };
        let method = |number| MethodStats {
            actor_type: "Cat".into(),
            method: format!("m{number}"),
            figures: total.clone(),
            ..MethodStats::default()
        };
        let methods = (0..count).map(method).collect();
        TopFrame {
            stats: ClusterStats {
                covered_seconds: 10,
                total,
                methods,
                ..ClusterStats::default()
            },
            ..TopFrame::default()
        }
    }

    #[test]
    fn a_frame_has_the_totals_and_the_tables_that_are_not_empty() {
        let text = with_methods(1).render(MAX_ROWS).unwrap();
        let expected = [
            "0 nodes run. 0 turns run, and 0 calls wait.",
            "Last 10 s: 2.0 calls a second, 1 of 20 failed, p50 1.5 ms, p99 30 ms.",
            "",
            "METHOD  CALLS  CALLS/S  ERRORS  P50     P99",
            "Cat.m0  20     2.0      1       1.5 ms  30 ms",
        ];
        assert_eq!(text.lines().collect::<Vec<_>>(), expected);
    }

    #[test]
    fn a_frame_never_scrolls_the_terminal() {
        let text = with_methods(100).render_to_fit(10).unwrap();
        assert_eq!(
            (text.lines().count(), text.lines().last()),
            (9, Some("and 96 more"))
        );
        let screen = TerminalScreen {
            columns: 3,
            rows: 3,
            has_styles: false,
        };
        assert_eq!(
            paint("abc\nd\ne\n", screen),
            "\x1b[Hab\x1b[K\nd\x1b[K\n\x1b[J"
        );
    }
}
