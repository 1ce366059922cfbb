//! Prints API responses in the format that `--output` selects: a table, JSON, YAML or names only.

pub(crate) mod activation;
pub(crate) mod plan;
pub mod records;
pub mod report;
pub mod status;
pub mod term;
pub(crate) mod wrap;

use aegis_updates_api::Success;
use comfy_table::{Table, presets};
use serde::Serialize;
use serde_json::Value;

use self::term::note;
use crate::globals::Format;
use crate::output::wrap::{WIDTH, wrapped};

/// A column's heading, and the function that renders its cell for a row.
pub type Column<T> = (&'static str, fn(&T) -> String);

/// Builds a slice of `Column`s from a row type and pairs of heading and field, such as
/// `columns![Member: "NAME" name, "DISK" free_bytes as size,]`. A field is formatted with `cell`,
/// unless `as` names another function.
macro_rules! columns {
    (@cell $value:expr) => { $crate::output::cell(&$value) };
    (@cell $value:expr, $shown:path) => { $shown(&$value) };
    ($row:ty: $($heading:literal $($field:tt).+ $(as $shown:path)?,)*) => {
        &[$((
            $heading,
            |row: &$row| columns!(@cell row.$($field).+ $(, $shown)?),
        )),*]
    };
}

pub(crate) use columns;

/// Width available for a value in `print_fields`, next to the field names.
pub(crate) const FIELD_WIDTH: usize = 78;
/// Spaces between two columns.
const GAP: usize = 2;
/// Minimum width of the last column. Narrower text is harder to read than an overlong line.
const LAST_COLUMN_MIN: usize = 18;

/// Prints `list` as a table, or `response` as JSON or YAML. `-o name` prints the first column.
pub(crate) fn print_rows<T>(
    format: Format,
    response: &impl Serialize,
    list: &[T],
    columns: &[Column<T>],
) {
    match format {
        Format::Json | Format::Yaml => print_document(format, response),
        Format::Name => list.iter().for_each(|row| print_name(row, columns)),
        Format::Table => line(&table(list, columns)),
    }
}

/// Renders a table. The last column is wrapped to the width that the other columns leave.
fn table<T>(list: &[T], columns: &[Column<T>]) -> String {
    let Some(((_, last_cell), other_columns)) = columns.split_last() else {
        return String::new();
    };
    let column_width = |(heading, cell): &Column<T>| {
        let cells = list.iter().map(|row| cell(row).chars().count());
        cells.fold(heading.len(), usize::max) + GAP
    };
    let used_width = other_columns.iter().map(column_width).sum::<usize>() + GAP;
    let last_width = WIDTH.saturating_sub(used_width).max(LAST_COLUMN_MIN);
    let mut table = borderless_table();
    table.set_header(columns.iter().map(|(heading, _)| *heading));
    for row in list {
        let text = last_cell(row);
        let lines: Vec<_> = text
            .lines()
            .flat_map(|line| wrapped(line, last_width, ""))
            .collect();
        let cells = other_columns.iter().map(|(_, cell)| cell(row));
        table.add_row(cells.chain([lines.join("\n")]));
    }
    table.to_string()
}

/// Prints one object with a line per non-null field, or `response` as JSON or YAML. `-o name`
/// prints the first field.
pub(crate) fn print_fields<T>(
    format: Format,
    response: &impl Serialize,
    item: &T,
    columns: &[Column<T>],
) {
    match format {
        Format::Json | Format::Yaml => print_document(format, response),
        Format::Name => print_name(item, columns),
        Format::Table => {
            let mut table = borderless_table();
            for (heading, cell) in columns {
                let text = cell(item);
                // `cell` renders null as `-`.
                if text != "-" {
                    let lines = text.lines().flat_map(|line| wrapped(line, FIELD_WIDTH, ""));
                    table.add_row([(*heading).to_owned(), lines.collect::<Vec<_>>().join("\n")]);
                }
            }
            line(&table.to_string());
        }
    }
}

fn borderless_table() -> Table {
    let mut table = Table::new();
    table.load_style(presets::NOTHING);
    table
}

fn print_name<T>(row: &T, columns: &[Column<T>]) {
    line(
        &columns
            .first()
            .map_or_else(String::new, |(_, cell)| cell(row)),
    );
}

/// Converts a response to a JSON value.
pub(crate) fn value(response: &impl Serialize) -> Value {
    serde_json::to_value(response).unwrap_or_default()
}

/// Prints a response as JSON or YAML, in the API's success envelope.
pub(crate) fn print_document(format: Format, response: &impl Serialize) {
    let document = value(&Success::new(response));
    if !report::hold_document(&document) {
        term::verbatim(&serialize(format, &document));
    }
}

/// Like `print_document`, but prints nothing in the formats for humans.
pub fn print_for_programs(format: Format, response: &impl Serialize) {
    if matches!(format, Format::Json | Format::Yaml) {
        print_document(format, response);
    }
}

fn serialize(format: Format, document: &Value) -> String {
    // Serializing a JSON value cannot fail.
    let text = match format {
        Format::Yaml => serde_yaml_ng::to_string(document).unwrap_or_default(),
        _ => serde_json::to_string_pretty(document).unwrap_or_default(),
    };
    text.trim_end().to_owned()
}

/// Prints text to stdout without the trailing spaces that tables leave on each line.
pub(crate) fn line(text: &str) {
    let trimmed: Vec<_> = text.lines().map(str::trim_end).collect();
    term::data(&trimmed.join("\n"));
}

/// Formats a value for a table cell: null as `-`, a boolean as `yes` or `no`, and a list with
/// commas.
pub(crate) fn cell(value: &impl Serialize) -> String {
    format_value(&serde_json::to_value(value).unwrap_or_default())
}

fn format_value(value: &Value) -> String {
    match value {
        Value::Null => "-".to_owned(),
        Value::String(text) => text.clone(),
        Value::Bool(yes) => if *yes { "yes" } else { "no" }.to_owned(),
        Value::Array(list) => list.iter().map(format_value).collect::<Vec<_>>().join(", "),
        other => other.to_string(),
    }
}

/// Formats a byte count in binary units with one decimal, such as `2.0 GiB`.
pub fn size(bytes: &Option<u64>) -> String {
    let Some(bytes) = *bytes else {
        return "-".to_owned();
    };
    let units = ["KiB", "MiB", "GiB", "TiB"];
    let mut value = bytes as f64;
    let mut text = format!("{bytes} B");
    for unit in units {
        if value < 1_024.0 {
            break;
        }
        value /= 1_024.0;
        text = format!("{value:.1} {unit}");
    }
    text
}

/// Warns that a response may be stale. A member sets `stale_ms` if it responds from its local
/// state, which by default happens only if no leader is reachable.
pub(crate) fn warn_if_stale(stale_ms: Option<u64>) {
    if let Some(age) = stale_ms {
        note!(
            "warning: no leader is reachable; showing this member's local state, which is {:.1} s old",
            age as f64 / 1_000.0
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_column_wraps_to_terminal_width() {
        let columns: &[Column<(String, String)>] = columns![(String, String): "NAME" 0, "WHY" 1,];
        let text = table(&[("n".repeat(40), "word ".repeat(50))], columns);
        assert_eq!(text.matches("word").count(), 50);
        assert!(text.lines().all(|line| line.len() <= WIDTH), "{text}");
    }
}
