//! Prints rows as aligned columns for people, or as JSON for programs.

use std::io::{self, Write};

use callboard_util::human;
use serde::Serialize;
use serde_json::Value;

/// The maximum width of a cell. Longer text is truncated; JSON output has the whole text.
const MAX_CELL_WIDTH: usize = 60;

/// Prints `rows` under `titles`, each column as wide as its widest cell.
pub fn print(out: &mut impl Write, titles: &[&str], rows: &[Vec<String>]) -> io::Result<()> {
    print_with_max_width(out, titles, rows, MAX_CELL_WIDTH)
}

/// Prints a table like [`print()`], with a custom maximum cell width.
pub fn print_with_max_width(
    out: &mut impl Write,
    titles: &[&str],
    rows: &[Vec<String>],
    max_width: usize,
) -> io::Result<()> {
    let rows: Vec<Vec<String>> = rows
        .iter()
        .map(|row| row.iter().map(|cell| fit(cell, max_width)).collect())
        .collect();

    let width = |column: usize| {
        let cells = rows
            .iter()
            .filter_map(|row| row.get(column))
            .map(|cell| cell.chars().count());
        cells
            .chain(titles.get(column).map(|title| title.chars().count()))
            .max()
            .unwrap_or(0)
    };
    let widths: Vec<_> = (0..titles.len()).map(width).collect();

    let mut write_line = |cells: &mut dyn Iterator<Item = &str>| {
        let padded: Vec<_> = cells
            .zip(&widths)
            .map(|(cell, width)| format!("{cell:width$}"))
            .collect();
        writeln!(out, "{}", padded.join("  ").trim_end())
    };
    write_line(&mut titles.iter().copied())?;
    for row in &rows {
        write_line(&mut row.iter().map(String::as_str))?;
    }
    Ok(())
}

/// Prints a table like [`print()`], or `None.` if there are no rows.
pub fn print_or_none<R: Into<Vec<String>>>(
    out: &mut impl Write,
    titles: &[&str],
    rows: impl Iterator<Item = R>,
) -> io::Result<()> {
    let rows: Vec<Vec<String>> = rows.map(Into::into).collect();
    if rows.is_empty() {
        writeln!(out, "None.")
    } else {
        print(out, titles, &rows)
    }
}

/// Prints the output of `--json`, and returns the exit code 0.
pub fn print_json(response: &impl Serialize, out: &mut impl Write) -> anyhow::Result<u8> {
    writeln!(out, "{}", serde_json::to_string_pretty(response)?)?;
    Ok(0)
}

/// Formats an optional value as a cell, which is empty for `None`.
pub fn optional(value: Option<impl ToString>) -> String {
    value.map(|value| value.to_string()).unwrap_or_default()
}

/// Formats a JSON value as a cell: strings without quotes, lists with commas, everything else as
/// JSON.
pub fn cell(value: Option<&Value>) -> String {
    match value {
        None | Some(Value::Null) => String::new(),
        Some(Value::String(text)) => text.clone(),
        Some(Value::Array(values)) => values
            .iter()
            .map(|value| cell(Some(value)))
            .collect::<Vec<_>>()
            .join(", "),
        Some(value @ (Value::Bool(_) | Value::Number(_) | Value::Object(_))) => value.to_string(),
    }
}

/// Replaces control characters with spaces.
///
/// Ids and names come from API clients, which must not be able to control the operator's terminal.
pub fn printable(text: &str) -> String {
    text.replace(human::is_unprintable, " ")
}

fn fit(cell: &str, max_width: usize) -> String {
    human::ellipsize(&printable(cell), max_width)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_as_wide_as_their_widest_cell() {
        let mut out = Vec::new();
        print(
            &mut out,
            &["ID", "N"],
            &[
                vec!["long-name".into(), "1".into()],
                vec!["x".into(), "22".into()],
            ],
        )
        .unwrap();
        assert_eq!(
            String::from_utf8(out).unwrap(),
            "ID         N\nlong-name  1\nx          22\n"
        );
    }

    #[test]
    fn a_cell_has_a_list_with_commas_and_nothing_for_a_missing_value() {
        assert_eq!(cell(Some(&serde_json::json!([3, "x"]))), "3, x");
        assert_eq!(cell(None), "");
    }

    #[test]
    fn control_characters_are_not_printed() {
        assert_eq!(fit("a\x1b[2J", MAX_CELL_WIDTH), "a [2J");
        assert_eq!(fit("a\u{202e}b\u{2066}ü", MAX_CELL_WIDTH), "a b ü");
        assert_eq!(
            fit(&"y".repeat(100), MAX_CELL_WIDTH).chars().count(),
            MAX_CELL_WIDTH + 1
        );
    }
}
