//! Draws the console's graphics as SVG: line charts, the bars of a trace, the ring of partitions,
//! and the map of calls between apps (`call_map`). Colours come from the style sheet, by class.

mod call_map;

use std::f64::consts::TAU;

use askama::Template;
use callboard_util::human;

pub use self::call_map::{MapArrow, call_map};
use crate::view::{Markup, markup};

const NO_TOOLTIP: &str = "";
const NO_LINK: &str = "";

#[derive(Template, Default)]
#[template(path = "drawing.html")]
struct SvgDrawing {
    class: &'static str,
    /// The label for screen readers.
    label: String,
    width: f64,
    height: f64,
    /// Whether the drawing fills its box regardless of aspect ratio.
    is_stretched: bool,
    shapes: Vec<SvgShape>,
    texts: Vec<SvgText>,
}

struct SvgShape {
    class: String,
    path: String,
    tooltip: String,
}

struct SvgText {
    class: &'static str,
    x: f64,
    y: f64,
    text: String,
    href: String,
}

impl SvgDrawing {
    fn new(class: &'static str, label: &str, width: f64, height: f64) -> Self {
        Self {
            class,
            label: label.to_owned(),
            width,
            height,
            ..Self::default()
        }
    }

    fn shape(&mut self, class: impl ToString, path: String, tooltip: &str) {
        self.shapes.push(SvgShape {
            class: class.to_string(),
            path,
            tooltip: tooltip.to_owned(),
        });
    }

    fn text(&mut self, class: &'static str, (x, y): (f64, f64), text: String, href: &str) {
        self.texts.push(SvgText {
            class,
            x: x.round(),
            y: y.round(),
            text,
            href: href.to_owned(),
        });
    }
}

/// Returns the SVG path of a rectangle.
fn rectangle(x: f64, y: f64, width: f64, height: f64) -> String {
    format!("M{x:.1} {y:.1}h{width:.1}v{height:.1}H{x:.1}z")
}

/// Draws a line chart over time, with the y axis starting at zero. Each point is a value and its
/// tooltip.
pub fn chart(label: &str, points: &[(f64, String)]) -> Markup {
    const WIDTH: f64 = 300.0;
    const HEIGHT: f64 = 64.0;

    let mut drawing = SvgDrawing {
        is_stretched: true,
        ..SvgDrawing::new("chart", label, WIDTH, HEIGHT)
    };

    let max_value = points
        .iter()
        .map(|(value, _)| *value)
        .fold(f64::MIN_POSITIVE, f64::max);
    let step = WIDTH / (points.len().max(2) - 1) as f64;
    let vertex = |(index, (value, _)): (usize, &(f64, String))| {
        format!(
            "{:.1} {:.1}",
            index as f64 * step,
            HEIGHT - 1.0 - value / max_value * (HEIGHT - 6.0)
        )
    };
    let line = points
        .iter()
        .enumerate()
        .map(vertex)
        .collect::<Vec<_>>()
        .join("L");

    if !line.is_empty() {
        drawing.shape("area", format!("M{line}V{HEIGHT}H0z"), NO_TOOLTIP);
        drawing.shape("line", format!("M{line}"), NO_TOOLTIP);
    }

    // Each point gets a strip of full height, which shows its tooltip under the pointer.
    for (index, (_, tooltip)) in points.iter().enumerate() {
        drawing.shape(
            "probe",
            rectangle((index as f64 - 0.5) * step, 0.0, step, HEIGHT),
            tooltip,
        );
    }
    markup(&drawing)
}

/// Draws one bar of a waterfall chart whose time axis runs from zero to `total`.
pub fn bar(class: &str, start: f64, length: f64, total: f64) -> Markup {
    const WIDTH: f64 = 1_000.0;
    const MIN_WIDTH: f64 = 4.0;

    let scale = WIDTH / total.max(0.001);
    let x = (start * scale).clamp(0.0, WIDTH - MIN_WIDTH);
    let label = format!("{} from {}", human::millis(length), human::millis(start));

    let mut drawing = SvgDrawing {
        is_stretched: true,
        ..SvgDrawing::new("bar", &label, WIDTH, 12.0)
    };
    drawing.shape(
        class,
        rectangle(x, 0.0, (length * scale).min(WIDTH - x).max(MIN_WIDTH), 12.0),
        &label,
    );
    markup(&drawing)
}

/// One partition on the ring.
pub struct RingSector {
    pub name: String,
    pub tooltip: String,
    /// The CSS classes of its bands: first the owner's, then one for each other replica.
    pub bands: Vec<String>,
}

/// Draws the partitions as a ring. The wide outer band has the owner's colour, and each thin band
/// has the colour of another replica.
pub fn ring(sectors: &[RingSector], caption: &str) -> Markup {
    const CENTRE: f64 = 180.0;
    const MAX_BANDS: usize = 7;

    let mut drawing = SvgDrawing::new(
        "ring",
        "The partitions, with their owners and copies",
        360.0,
        360.0,
    );
    let point =
        |radius: f64, angle: f64| (CENTRE + radius * angle.sin(), CENTRE - radius * angle.cos());
    let vertex = |radius: f64, angle: f64| {
        let (x, y) = point(radius, angle);
        format!("{x:.1} {y:.1}")
    };

    let sector_angle = TAU / sectors.len().max(1) as f64;
    let gap = (sector_angle * 0.08).min(0.016);
    for (index, sector) in sectors.iter().enumerate() {
        let from = index as f64 * sector_angle + gap;
        let to = (index + 1) as f64 * sector_angle - gap;
        let large_arc = u8::from(to - from > TAU / 2.0);
        for (band, class) in sector.bands.iter().take(MAX_BANDS).enumerate() {
            let is_owner_band = band == 0;
            let (outer, thickness) = if is_owner_band {
                (156.0, 31.0)
            } else {
                (133.0 - 12.0 * band as f64, 8.0)
            };
            let inner = outer - thickness;
            let path = format!(
                "M{}A{outer} {outer} 0 {large_arc} 1 {}L{}A{inner} {inner} 0 {large_arc} 0 {}z",
                vertex(outer, from),
                vertex(outer, to),
                vertex(inner, to),
                vertex(inner, from)
            );
            drawing.shape(format!("band {class}"), path, &sector.tooltip);
        }

        // Label at most 32 sectors.
        if index.is_multiple_of(sectors.len().div_ceil(32)) {
            drawing.text(
                "tick",
                point(169.0, from.midpoint(to)),
                sector.name.clone(),
                NO_LINK,
            );
        }
    }

    drawing.text(
        "total",
        (CENTRE, CENTRE - 8.0),
        sectors.len().to_string(),
        NO_LINK,
    );
    drawing.text("tick", (CENTRE, CENTRE + 18.0), caption.to_owned(), NO_LINK);
    markup(&drawing)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_drawing_without_data_has_only_numbers_that_a_browser_takes() {
        let sector = RingSector {
            name: "0".to_owned(),
            tooltip: String::new(),
            bands: vec!["n0".to_owned()],
        };
        let drawings = [
            chart("", &[]),
            chart("", &[(0.0, String::new())]),
            bar("", 0.0, 0.0, 0.0),
            bar("", 9.0, 9.0, 1.0),
            ring(&[], ""),
            ring(&[sector], ""),
            call_map(&[]),
            call_map(&[MapArrow::default()]),
        ];
        for drawing in drawings.map(|drawing| drawing.to_string()) {
            assert!(
                drawing.contains("<svg") && !drawing.contains("NaN") && !drawing.contains("inf"),
                "{drawing}"
            );
        }
    }
}
