//! Draws the call map: one card per app, in columns, so that calls go from left to right.
//!
//! Each arrow ends at its own row in the callee's card, and that row holds its numbers, so labels
//! never overlap. An arrow that passes through a column gets a slot in it, so it crosses no card.
//! The layout depends only on names, so cards stay in place when rates change.

use std::collections::{BTreeMap, BTreeSet};

use callboard_util::human::ellipsize;

use super::{NO_LINK, NO_TOOLTIP, SvgDrawing};
use crate::view::{Markup, Tone, markup};

/// The width that the columns spread over, if they fit.
const PREFERRED_WIDTH: f64 = 1_040.0;
/// The width up to which a map shrinks to fit the page. A wider map would become unreadable, so it
/// scrolls instead.
const MAX_SHRINKABLE_WIDTH: f64 = 1_400.0;
const MIN_CARD_WIDTH: f64 = 200.0;
/// The space between the side of a card and its text.
const PADDING: f64 = 14.0;
/// The width of one character in the monospaced font used for names.
const CHAR_WIDTH: f64 = 7.3;
const MAX_NAME_CHARS: usize = 32;
const HEADER_HEIGHT: f64 = 40.0;
const ROW_HEIGHT: f64 = 44.0;
/// The vertical space between the slots of a column.
const GAP: f64 = 22.0;
/// The space around the drawing. Arrows from an app to itself are drawn in it.
const MARGIN: f64 = 28.0;

/// The calls of one app to another app, or to one of its actor types or subscriptions.
#[derive(Default)]
pub struct MapArrow {
    pub from: String,
    pub to: String,
    /// The actor type, topic or other target that is called in the app `to`.
    pub target: String,
    /// The URL of the target's page, or empty if it has none.
    pub href: String,
    pub rate: f64,
    /// The short text in the arrow's row.
    pub label: String,
    pub tooltip: String,
    pub tone: Tone,
}

/// A vertical position in a column, taken by a card or by a passing arrow.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum MapSlot<'a> {
    Card(&'a str),
    /// An arrow that passes through a column, as arrow index and column index.
    Passage(usize, usize),
}

/// Renders the arrows and the apps that they connect as an SVG drawing.
pub fn call_map(arrows: &[MapArrow]) -> Markup {
    let mut arrows: Vec<&MapArrow> = arrows.iter().collect();
    // Calls from an app to itself come first, which keeps their arrows short and clear of others.
    arrows.sort_by_key(|arrow| {
        (
            &arrow.to,
            arrow.from != arrow.to,
            &arrow.from,
            &arrow.target,
        )
    });

    let layout = MapLayout::new(&arrows);
    let label = "Who calls whom. The table below has the same numbers.";
    let card_width = layout.card_width;
    let class = if layout.width <= MAX_SHRINKABLE_WIDTH {
        "map shrinks"
    } else {
        "map"
    };
    let mut drawing = SvgDrawing::new(class, label, layout.width, layout.height);

    for app in layout.columns.keys() {
        let x = layout.left(layout.columns[app]);
        let y = layout.tops[&MapSlot::Card(app)];
        drawing.shape(
            "box",
            rounded_box(x, y, card_width, card_height(&arrows, app)),
            app,
        );
        drawing.text(
            "name",
            (x + PADDING, y + HEADER_HEIGHT / 2.0),
            ellipsize(app, MAX_NAME_CHARS),
            NO_LINK,
        );
    }

    let max_rate = arrows
        .iter()
        .map(|arrow| arrow.rate)
        .fold(f64::MIN_POSITIVE, f64::max);
    for (arrow_index, arrow) in arrows.iter().enumerate() {
        let row = arrows[..arrow_index]
            .iter()
            .filter(|other| other.to == arrow.to)
            .count();
        let x = layout.left(layout.columns[arrow.to.as_str()]);
        let y = layout.tops[&MapSlot::Card(&arrow.to)]
            + HEADER_HEIGHT
            + (row as f64 + 0.5) * ROW_HEIGHT;
        let (line, tip) = layout.line(arrow_index, arrow, y);
        let weight = (arrow.rate / max_rate * 3.0).ceil().max(1.0);

        drawing.shape(
            "rule",
            format!("M{x:.1} {:.1}h{card_width}", y - ROW_HEIGHT / 2.0),
            NO_TOOLTIP,
        );
        drawing.shape(
            format!("arrow weight-{weight} {}", arrow.tone),
            line,
            &arrow.tooltip,
        );
        drawing.shape(format!("tip {}", arrow.tone), tip, NO_TOOLTIP);

        drawing.text(
            "target",
            (x + PADDING, y - 9.0),
            ellipsize(&arrow.target, MAX_NAME_CHARS),
            &arrow.href,
        );
        let class = if arrow.tone == Tone::Bad {
            "rate bad"
        } else {
            "rate"
        };
        drawing.text(class, (x + PADDING, y + 9.0), arrow.label.clone(), NO_LINK);
    }

    markup(&drawing)
}

/// The positions and sizes of everything on a map.
struct MapLayout<'a> {
    /// The column index of each app.
    columns: BTreeMap<&'a str, usize>,
    /// The y coordinate of each slot's top edge.
    tops: BTreeMap<MapSlot<'a>, f64>,
    /// The width of every card, chosen so that the longest name fits.
    card_width: f64,
    /// The distance from the left edge of one column to that of the next.
    column_step: f64,
    width: f64,
    height: f64,
}

impl<'a> MapLayout<'a> {
    fn new(arrows: &[&'a MapArrow]) -> Self {
        let columns = columns(arrows);
        let column_count = columns.values().max().map_or(1, |last| last + 1);
        let routes: Vec<Vec<MapSlot<'a>>> = (0..arrows.len())
            .map(|arrow_index| arrow_route(arrow_index, arrows[arrow_index], &columns))
            .collect();

        let slot_height = |slot: &MapSlot<'a>| match slot {
            MapSlot::Card(app) => card_height(arrows, app),
            MapSlot::Passage(..) => 0.0,
        };
        let slot_column = |slot: &MapSlot<'a>| match slot {
            MapSlot::Card(app) => columns[app],
            MapSlot::Passage(_, column) => *column,
        };
        let slots: BTreeSet<MapSlot<'a>> = routes.iter().flatten().copied().collect();
        let in_column = |column: usize| {
            slots
                .iter()
                .copied()
                .filter(|slot| slot_column(slot) == column)
                .collect()
        };
        let stacks: Vec<Vec<MapSlot<'a>>> = (0..column_count).map(in_column).collect();

        let stack_height = |stack: &Vec<MapSlot<'a>>| {
            stack
                .iter()
                .map(|slot| slot_height(slot) + GAP)
                .sum::<f64>()
        };
        let height = stacks.iter().map(stack_height).fold(GAP, f64::max);

        let mut tops: BTreeMap<MapSlot<'a>, f64> = BTreeMap::new();
        for mut stack in stacks {
            // Few arrows cross if each slot is near its neighbours in the column before.
            let mean_neighbour_top = |slot: &MapSlot<'a>| {
                let steps = routes
                    .iter()
                    .flat_map(|route| route.windows(2))
                    .filter(|pair| pair.contains(slot));
                let neighbour_tops: Vec<f64> = steps
                    .flatten()
                    .filter_map(|other| tops.get(other).copied())
                    .collect();
                neighbour_tops.iter().sum::<f64>() / neighbour_tops.len().max(1) as f64
            };
            stack.sort_by(|a, b| mean_neighbour_top(a).total_cmp(&mean_neighbour_top(b)));

            let mut top = (height - stack_height(&stack) + GAP) / 2.0;
            for slot in stack {
                tops.insert(slot, top);
                top += slot_height(&slot) + GAP;
            }
        }

        let card_width = card_width(arrows);
        let gaps = (column_count - 1) as f64;
        let column_step = ((PREFERRED_WIDTH - 2.0 * MARGIN - card_width) / gaps.max(1.0))
            .clamp(card_width + 60.0, card_width + 200.0)
            .floor();

        Self {
            columns,
            tops,
            card_width,
            column_step,
            width: gaps * column_step + card_width + 2.0 * MARGIN,
            height,
        }
    }

    /// Returns the x coordinate of a column's left edge.
    fn left(&self, column: usize) -> f64 {
        MARGIN + column as f64 * self.column_step
    }

    /// Returns the SVG paths of an arrow's line and tip. The arrow starts at the caller's name and
    /// ends at the y coordinate `end`.
    fn line(&self, arrow_index: usize, arrow: &'a MapArrow, end: f64) -> (String, String) {
        let from = self.columns[arrow.from.as_str()];
        let to = self.columns[arrow.to.as_str()];
        let start = self.tops[&MapSlot::Card(&arrow.from)] + HEADER_HEIGHT / 2.0;

        // The side of a card at which the arrow arrives, the side at which it leaves, and its
        // direction.
        let (entry_offset, exit_offset, direction) = if to < from {
            (self.card_width, 0.0, -1.0)
        } else {
            (0.0, self.card_width, 1.0)
        };
        let tip_base = self.left(to) + entry_offset - 8.0 * direction;
        let tip = format!(
            "M{tip_base} {:.1}l{} 4.5l{} 4.5z",
            end - 4.5,
            8.0 * direction,
            -8.0 * direction
        );

        if from == to {
            let side = self.left(to);
            let bend = side - MARGIN;
            return (
                format!("M{side} {start:.1}C{bend} {start:.1} {bend} {end:.1} {tip_base} {end:.1}"),
                tip,
            );
        }

        let curve = |(x0, y0): (f64, f64), (x, y): (f64, f64)| {
            format!(
                "C{bend} {y0:.1} {bend} {y:.1} {x} {y:.1}",
                bend = x0.midpoint(x)
            )
        };
        let start_x = self.left(from) + exit_offset;
        let mut last = (start_x, start);
        let mut line = format!("M{start_x} {start:.1}");
        for slot in arrow_route(arrow_index, arrow, &self.columns) {
            if let MapSlot::Passage(_, column) = slot {
                let (x, y) = (self.left(column), self.tops[&slot]);
                line.push_str(&format!(
                    "{}H{}",
                    curve(last, (x + entry_offset, y)),
                    x + exit_offset
                ));
                last = (x + exit_offset, y);
            }
        }

        (line + &curve(last, (tip_base, end)), tip)
    }
}

/// Assigns each app a column to the right of all its callers. One call of each cycle is exempt, and
/// points to the left.
fn columns<'a>(arrows: &[&'a MapArrow]) -> BTreeMap<&'a str, usize> {
    let calls: BTreeSet<(&str, &str)> = arrows
        .iter()
        .map(|arrow| (arrow.from.as_str(), arrow.to.as_str()))
        .collect();
    let mut unplaced: BTreeSet<&str> = calls.iter().flat_map(|(from, to)| [*from, *to]).collect();
    let mut columns: BTreeMap<&str, usize> = BTreeMap::new();

    loop {
        let callers = |app: &'a str| {
            calls
                .iter()
                .filter(move |(from, to)| *to == app && *from != app)
        };
        let rank = |app: &&'a str| {
            let unplaced_callers = callers(app)
                .filter(|(from, _)| unplaced.contains(from))
                .count();
            let has_no_placed_caller = callers(app).all(|(from, _)| unplaced.contains(from));
            // Apps whose callers are all placed come first. A cycle starts where calls enter it.
            (unplaced_callers > 0, has_no_placed_caller, unplaced_callers)
        };
        let Some(app) = unplaced.iter().copied().min_by_key(rank) else {
            return columns;
        };

        let neighbours = calls.iter().filter(|(from, to)| *from == app || *to == app);
        let placed =
            neighbours.filter_map(|(from, to)| columns.get(from).or_else(|| columns.get(to)));
        let column = placed.max().map_or(0, |last| last + 1);
        columns.insert(app, column);
        unplaced.remove(app);
    }
}

/// Returns the slots that an arrow visits, from its caller to its callee.
fn arrow_route<'a>(
    arrow_index: usize,
    arrow: &'a MapArrow,
    columns: &BTreeMap<&str, usize>,
) -> Vec<MapSlot<'a>> {
    let (from, to) = (columns[arrow.from.as_str()], columns[arrow.to.as_str()]);
    let mut passed: Vec<usize> = (from.min(to) + 1..from.max(to)).collect();
    passed.sort_by_key(|column| column.abs_diff(from));
    let passages = passed
        .into_iter()
        .map(|column| MapSlot::Passage(arrow_index, column));

    [MapSlot::Card(&arrow.from)]
        .into_iter()
        .chain(passages)
        .chain([MapSlot::Card(&arrow.to)])
        .collect()
}

/// Returns the card width that fits the longest name on the map.
fn card_width(arrows: &[&MapArrow]) -> f64 {
    let max_chars = arrows
        .iter()
        .flat_map(|arrow| [&arrow.from, &arrow.to, &arrow.target])
        .map(|name| ellipsize(name, MAX_NAME_CHARS).chars().count())
        .max()
        .unwrap_or(0);

    (max_chars as f64 * CHAR_WIDTH + 2.0 * PADDING)
        .ceil()
        .max(MIN_CARD_WIDTH)
}

fn card_height(arrows: &[&MapArrow], app: &str) -> f64 {
    HEADER_HEIGHT + arrows.iter().filter(|arrow| arrow.to == app).count() as f64 * ROW_HEIGHT
}

/// Returns the SVG path of a rectangle with rounded corners.
fn rounded_box(x: f64, y: f64, width: f64, height: f64) -> String {
    let (across, down) = (width - 16.0, height - 16.0);
    let top = format!("M{:.1} {y:.1}h{across}q8 0 8 8", x + 8.0);
    format!("{top}v{down}q0 8-8 8h-{across}q-8 0-8-8v-{down}q0-8 8-8z")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_app_is_right_of_its_callers() {
        for (calls, expected) in [
            ("cb ba", "a2 b1 c0"),
            ("ab bc ac ad", "a0 b1 c2 d1"),
            ("aa ab bb", "a0 b1"),
            ("ab ba", "a0 b1"),
            ("zc cb bc ba", "a3 b2 c1 z0"),
            ("ab bc ca xy", "a0 b1 c2 x0 y1"),
        ] {
            let arrow = |call: &str| MapArrow {
                from: call[..1].into(),
                to: call[1..].into(),
                ..MapArrow::default()
            };
            let arrows: Vec<MapArrow> = calls.split(' ').map(arrow).collect();
            let columns = columns(&arrows.iter().collect::<Vec<_>>());
            let found: Vec<String> = columns
                .iter()
                .map(|(app, column)| format!("{app}{column}"))
                .collect();
            assert_eq!(found.join(" "), expected, "{calls}");
            assert_eq!(
                call_map(&arrows).to_string().matches("class=\"tip").count(),
                arrows.len()
            );
        }
    }
}
