//! Prints what the API answered: as a table for people, or whole for programs.

pub(crate) mod confirm;
pub mod records;
pub mod term;

use aegis_updates_api::Success;
use comfy_table::{Table, presets};
use serde::Serialize;
use serde_json::Value;

use self::term::note;
use super::args::Format;
use crate::commands::status::{WIDTH, wrapped};

/// A heading, and what stands below it.
pub type Column<T> = (&'static str, fn(&T) -> String);

/// Columns by heading and field, as in `"LEADS" leads`; a field that is not shown as it is names who shows it.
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

/// What a terminal has left beside the headings.
pub const FIELD_WIDTH: usize = 78;
/// Between two columns.
const GAP: usize = 2;
/// Sentences in fewer columns are harder to read than a long line.
const LAST_COLUMN_MIN: usize = 18;

/// A list of rows. `-o name` prints the first column.
pub fn rows<T>(format: Format, whole: &impl Serialize, list: &[T], columns: &[Column<T>]) {
    match format {
        Format::Json | Format::Yaml => document(format, whole),
        Format::Name => list.iter().for_each(|row| name(row, columns)),
        Format::Table => line(&table(list, columns)),
    }
}

/// The last column gets what the others leave of a terminal's width, in as many lines as that takes.
fn table<T>(list: &[T], columns: &[Column<T>]) -> String {
    let Some(((_, last), others)) = columns.split_last() else {
        return String::new();
    };
    let width = |(heading, cell): &Column<T>| {
        let cells = list.iter().map(|row| cell(row).chars().count());
        cells.fold(heading.len(), usize::max) + GAP
    };
    let taken = others.iter().map(width).sum::<usize>() + GAP;
    let left = WIDTH.saturating_sub(taken).max(LAST_COLUMN_MIN);
    let mut table = plain();
    table.set_header(columns.iter().map(|(heading, _)| *heading));
    for row in list {
        let text = last(row);
        let lines: Vec<_> = text
            .lines()
            .flat_map(|line| wrapped(line, left, ""))
            .collect();
        let cells = others.iter().map(|(_, cell)| cell(row));
        table.add_row(cells.chain([lines.join("\n")]));
    }
    table.to_string()
}

/// One thing. `-o name` prints the first field.
pub fn fields<T>(format: Format, whole: &impl Serialize, one: &T, columns: &[Column<T>]) {
    match format {
        Format::Json | Format::Yaml => document(format, whole),
        Format::Name => name(one, columns),
        Format::Table => {
            let mut table = plain();
            for (heading, cell) in columns {
                let text = cell(one);
                if text != "-" {
                    let lines = text.lines().flat_map(|line| wrapped(line, FIELD_WIDTH, ""));
                    table.add_row([(*heading).to_owned(), lines.collect::<Vec<_>>().join("\n")]);
                }
            }
            line(&table.to_string());
        }
    }
}

fn plain() -> Table {
    let mut table = Table::new();
    table.load_preset(presets::NOTHING);
    table
}

fn name<T>(row: &T, columns: &[Column<T>]) {
    line(
        &columns
            .first()
            .map_or_else(String::new, |(_, cell)| cell(row)),
    );
}

pub fn value(whole: &impl Serialize) -> Value {
    serde_json::to_value(whole).unwrap_or_default()
}

/// As the API sent it.
pub fn document(format: Format, whole: &impl Serialize) {
    let whole = Success::new(whole);
    // An answer was read from JSON, so it can be written again.
    let text = match format {
        Format::Yaml => serde_yaml_ng::to_string(&whole).unwrap_or_default(),
        _ => serde_json::to_string_pretty(&whole).unwrap_or_default(),
    };
    line(text.trim_end());
}

/// Data, without the blanks that a table leaves at the ends of its lines.
pub fn line(text: &str) {
    let trimmed: Vec<_> = text.lines().map(str::trim_end).collect();
    term::data(&trimmed.join("\n"));
}

/// What a person reads in one field.
pub fn cell(value: &impl Serialize) -> String {
    word(&serde_json::to_value(value).unwrap_or_default())
}

fn word(value: &Value) -> String {
    match value {
        Value::Null => "-".to_owned(),
        Value::String(text) => text.clone(),
        Value::Bool(yes) => if *yes { "yes" } else { "no" }.to_owned(),
        Value::Array(list) => list.iter().map(word).collect::<Vec<_>>().join(", "),
        other => other.to_string(),
    }
}

/// As `2GiB` is written, to one decimal.
pub fn size(bytes: &Option<u64>) -> String {
    let Some(bytes) = *bytes else {
        return "-".to_owned();
    };
    let units = ["KiB", "MiB", "GiB", "TiB"];
    let mut value = bytes as f64;
    let mut shown = format!("{bytes} B");
    for unit in units {
        if value < 1_024.0 {
            break;
        }
        value /= 1_024.0;
        shown = format!("{value:.1} {unit}");
    }
    shown
}

/// Data of a member that heard no leader is shown, and said to be old.
pub fn note_age(stale_ms: Option<u64>) {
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
    fn a_sentence_in_a_table_stays_within_a_terminal() {
        let columns: &[Column<(String, String)>] = columns![(String, String): "NAME" 0, "WHY" 1,];
        let shown = table(&[("n".repeat(40), "word ".repeat(50))], columns);
        assert_eq!(shown.matches("word").count(), 50);
        assert!(shown.lines().all(|line| line.len() <= WIDTH), "{shown}");
    }
}
