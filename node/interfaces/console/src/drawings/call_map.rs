//! The map of calls: a card for each app, in columns, so that calls go from left to right.
//!
//! Each arrow ends at a row of its own in the callee's card, and that row has its numbers. So no
//! labels overlap. An arrow that passes a column has a place in it, so it crosses no card. The
//! layout depends only on names, so cards stay in place when rates change.

use std::collections::{BTreeMap, BTreeSet};

use callboard_util::human::shortened;

use super::SvgDrawing;
use crate::view::{Markup, Tone, markup};

/// The columns use this width, if they fit.
const WIDTH: f64 = 1_040.0;
/// A wider map would be too small to read if it shrank, so the user scrolls it.
const SHRINKS_UP_TO: f64 = 1_400.0;
const NARROWEST_CARD: f64 = 200.0;
/// Between the side of a card and its texts.
const PADDING: f64 = 14.0;
/// Names have a monospaced font with letters of this width, and are cut after this many.
const LETTER: f64 = 7.3;
const LETTERS: usize = 32;
const HEAD: f64 = 40.0;
const ROW: f64 = 44.0;
/// Between the places of a column.
const GAP: f64 = 22.0;
/// Around the drawing. The arrows from an app to itself are in it.
const MARGIN: f64 = 28.0;

/// The calls of one app to another app, or to one of its actor types or subscriptions.
#[derive(Default)]
pub struct MapArrow {
    pub from: String,
    pub to: String,
    /// What is called in that app.
    pub target: String,
    /// The page of the target, or empty.
    pub href: String,
    pub rate: f64,
    /// A few characters, for the row.
    pub label: String,
    pub tooltip: String,
    pub tone: Tone,
}

/// What has a place in a column.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum MapPlace<'a> {
    Card(&'a str),
    /// The arrow with this index passes the column with this index.
    Passage(usize, usize),
}

pub fn call_map(arrows: &[MapArrow]) -> Markup {
    let mut arrows: Vec<&MapArrow> = arrows.iter().collect();
    // The calls of an app to itself come first. Their arrows are short then, and cross no others.
    arrows.sort_by_key(|arrow| {
        (
            &arrow.to,
            arrow.from != arrow.to,
            &arrow.from,
            &arrow.target,
        )
    });
    let layout = MapLayout::of(&arrows);
    let label = "Who calls whom. The table below has the same numbers.";
    let card = layout.card;
    let class = if layout.width <= SHRINKS_UP_TO {
        "map shrinks"
    } else {
        "map"
    };
    let mut drawing = SvgDrawing::new(class, label, layout.width, layout.height);
    for app in layout.columns.keys() {
        let (x, y) = (
            layout.left(layout.columns[app]),
            layout.tops[&MapPlace::Card(app)],
        );
        drawing.shape(
            "box",
            rounded_box(x, y, card, card_height(&arrows, app)),
            app,
        );
        drawing.text(
            "name",
            (x + PADDING, y + HEAD / 2.0),
            shortened(app, LETTERS),
            "",
        );
    }
    let fastest = arrows
        .iter()
        .map(|arrow| arrow.rate)
        .fold(f64::MIN_POSITIVE, f64::max);
    for (at, arrow) in arrows.iter().enumerate() {
        let row = arrows[..at]
            .iter()
            .filter(|other| other.to == arrow.to)
            .count();
        let x = layout.left(layout.columns[arrow.to.as_str()]);
        let y = layout.tops[&MapPlace::Card(&arrow.to)] + HEAD + (row as f64 + 0.5) * ROW;
        let (line, tip) = layout.line(at, arrow, y);
        let weight = (arrow.rate / fastest * 3.0).ceil().max(1.0);
        drawing.shape("rule", format!("M{x:.1} {:.1}h{card}", y - ROW / 2.0), "");
        drawing.shape(
            format!("arrow weight-{weight} {}", arrow.tone),
            line,
            &arrow.tooltip,
        );
        drawing.shape(format!("tip {}", arrow.tone), tip, "");
        drawing.text(
            "target",
            (x + PADDING, y - 9.0),
            shortened(&arrow.target, LETTERS),
            &arrow.href,
        );
        let class = if arrow.tone == Tone::Bad {
            "rate bad"
        } else {
            "rate"
        };
        drawing.text(class, (x + PADDING, y + 9.0), arrow.label.clone(), "");
    }
    markup(&drawing)
}

struct MapLayout<'a> {
    /// Of each app.
    columns: BTreeMap<&'a str, usize>,
    tops: BTreeMap<MapPlace<'a>, f64>,
    /// The width of each card: the longest name fits.
    card: f64,
    /// From one column to the next.
    step: f64,
    width: f64,
    height: f64,
}

impl<'a> MapLayout<'a> {
    fn of(arrows: &[&'a MapArrow]) -> Self {
        let columns = columns(arrows);
        let count = columns.values().max().map_or(1, |last| last + 1);
        let ways: Vec<Vec<MapPlace<'a>>> = (0..arrows.len())
            .map(|at| way(at, arrows[at], &columns))
            .collect();
        let height_of = |place: &MapPlace<'a>| match place {
            MapPlace::Card(app) => card_height(arrows, app),
            MapPlace::Passage(..) => 0.0,
        };
        let column_of = |place: &MapPlace<'a>| match place {
            MapPlace::Card(app) => columns[app],
            MapPlace::Passage(_, column) => *column,
        };
        let all: BTreeSet<MapPlace<'a>> = ways.iter().flatten().copied().collect();
        let in_column = |column: usize| {
            all.iter()
                .copied()
                .filter(|place| column_of(place) == column)
                .collect()
        };
        let stacks: Vec<Vec<MapPlace<'a>>> = (0..count).map(in_column).collect();
        let stack_height = |stack: &Vec<MapPlace<'a>>| {
            stack
                .iter()
                .map(|place| height_of(place) + GAP)
                .sum::<f64>()
        };
        let height = stacks.iter().map(stack_height).fold(GAP, f64::max);
        let mut tops: BTreeMap<MapPlace<'a>, f64> = BTreeMap::new();
        for mut stack in stacks {
            // Few arrows cross if each place is near its neighbours in the column before.
            let near = |place: &MapPlace<'a>| {
                let steps = ways
                    .iter()
                    .flat_map(|way| way.windows(2))
                    .filter(|pair| pair.contains(place));
                let known: Vec<f64> = steps
                    .flatten()
                    .filter_map(|other| tops.get(other).copied())
                    .collect();
                known.iter().sum::<f64>() / known.len().max(1) as f64
            };
            stack.sort_by(|a, b| near(a).total_cmp(&near(b)));
            let mut top = (height - stack_height(&stack) + GAP) / 2.0;
            for place in stack {
                tops.insert(place, top);
                top += height_of(&place) + GAP;
            }
        }
        let names = arrows
            .iter()
            .flat_map(|arrow| [&arrow.from, &arrow.to, &arrow.target]);
        let letters = names
            .map(|name| shortened(name, LETTERS).chars().count())
            .max()
            .unwrap_or(0);
        let card = (letters as f64 * LETTER + 2.0 * PADDING)
            .ceil()
            .max(NARROWEST_CARD);
        let gaps = (count - 1) as f64;
        let step = ((WIDTH - 2.0 * MARGIN - card) / gaps.max(1.0))
            .clamp(card + 60.0, card + 200.0)
            .floor();
        Self {
            columns,
            tops,
            card,
            step,
            width: gaps * step + card + 2.0 * MARGIN,
            height,
        }
    }

    fn left(&self, column: usize) -> f64 {
        MARGIN + column as f64 * self.step
    }

    /// The paths of an arrow and of its tip. It begins at the name of the caller, and ends at the
    /// height `end`.
    fn line(&self, at: usize, arrow: &'a MapArrow, end: f64) -> (String, String) {
        let (from, to) = (
            self.columns[arrow.from.as_str()],
            self.columns[arrow.to.as_str()],
        );
        let start = self.tops[&MapPlace::Card(&arrow.from)] + HEAD / 2.0;
        // The side of a card at which the arrow arrives, the side at which it leaves, and its
        // direction.
        let (near, far, way_on) = if to < from {
            (self.card, 0.0, -1.0)
        } else {
            (0.0, self.card, 1.0)
        };
        let base = self.left(to) + near - 8.0 * way_on;
        let tip = format!(
            "M{base} {:.1}l{} 4.5l{} 4.5z",
            end - 4.5,
            8.0 * way_on,
            -8.0 * way_on
        );
        if from == to {
            let (side, bend) = (self.left(to), self.left(to) - MARGIN);
            return (
                format!("M{side} {start:.1}C{bend} {start:.1} {bend} {end:.1} {base} {end:.1}"),
                tip,
            );
        }
        let curve = |(x0, y0): (f64, f64), (x, y): (f64, f64)| {
            format!(
                "C{bend} {y0:.1} {bend} {y:.1} {x} {y:.1}",
                bend = x0.midpoint(x)
            )
        };
        let mut last = (self.left(from) + far, start);
        let mut line = format!("M{} {start:.1}", last.0);
        for place in way(at, arrow, &self.columns) {
            if let MapPlace::Passage(_, column) = place {
                let (x, y) = (self.left(column), self.tops[&place]);
                line.push_str(&format!("{}H{}", curve(last, (x + near, y)), x + far));
                last = (x + far, y);
            }
        }
        (line + &curve(last, (base, end)), tip)
    }
}

/// The column of each app: right of all its callers. One call of each circle does not count, and
/// goes to the left.
fn columns<'a>(arrows: &[&'a MapArrow]) -> BTreeMap<&'a str, usize> {
    let calls: BTreeSet<(&str, &str)> = arrows
        .iter()
        .map(|arrow| (arrow.from.as_str(), arrow.to.as_str()))
        .collect();
    let mut open: BTreeSet<&str> = calls.iter().flat_map(|(from, to)| [*from, *to]).collect();
    let mut columns: BTreeMap<&str, usize> = BTreeMap::new();
    loop {
        let callers = |app: &'a str| {
            calls
                .iter()
                .filter(move |(from, to)| *to == app && *from != app)
        };
        let rank = |app: &&'a str| {
            let waits_for = callers(app).filter(|(from, _)| open.contains(from)).count();
            // A circle begins where calls come into it.
            (
                waits_for > 0,
                callers(app).all(|(from, _)| open.contains(from)),
                waits_for,
            )
        };
        let Some(app) = open.iter().copied().min_by_key(rank) else {
            return columns;
        };
        let neighbours = calls.iter().filter(|(from, to)| *from == app || *to == app);
        let placed =
            neighbours.filter_map(|(from, to)| columns.get(from).or_else(|| columns.get(to)));
        let column = placed.max().map_or(0, |last| last + 1);
        columns.insert(app, column);
        open.remove(app);
    }
}

/// The places of an arrow, from its caller to its callee.
fn way<'a>(at: usize, arrow: &'a MapArrow, columns: &BTreeMap<&str, usize>) -> Vec<MapPlace<'a>> {
    let (from, to) = (columns[arrow.from.as_str()], columns[arrow.to.as_str()]);
    let mut passed: Vec<usize> = (from.min(to) + 1..from.max(to)).collect();
    passed.sort_by_key(|column| column.abs_diff(from));
    let passages = passed
        .into_iter()
        .map(|column| MapPlace::Passage(at, column));
    [MapPlace::Card(&arrow.from)]
        .into_iter()
        .chain(passages)
        .chain([MapPlace::Card(&arrow.to)])
        .collect()
}

fn card_height(arrows: &[&MapArrow], app: &str) -> f64 {
    HEAD + arrows.iter().filter(|arrow| arrow.to == app).count() as f64 * ROW
}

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
