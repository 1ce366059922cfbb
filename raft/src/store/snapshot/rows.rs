//! Reads and writes a Raft snapshot file as a plain list of rows. Only tests, mainly the fuzz
//! tests, use this module.

use std::fs::File;
use std::io;
use std::path::Path;

use super::super::columns::{JOURNAL, STATE};
use super::super::state::AppliedRow;
use super::format::{Reader, Writer, is_readable};
use crate::application::Column;

/// A row's column, key and value.
pub type Row = (Column, Vec<u8>, Vec<u8>);

/// Writes a snapshot file with these rows and an empty header.
pub fn write(path: &Path, rows: &[Row]) -> io::Result<()> {
    let mut writer = Writer::new(File::create(path)?, &AppliedRow::default())?;
    for (column, key, value) in rows {
        let column = match column {
            Column::Application => STATE,
            Column::Journal => JOURNAL,
        };
        writer.write_row(column, key, value)?;
    }
    writer.finish().map(|_| ())
}

/// Returns the file's rows, or `None` if a receiver would reject it as malformed.
pub fn read(path: &Path) -> io::Result<Option<Vec<Row>>> {
    if !is_readable(path)? {
        return Ok(None);
    }
    let mut reader = Reader::open(path)?;
    let mut rows = Vec::new();
    while let Some(row) = reader.next_row()? {
        let column = match row.column {
            JOURNAL => Column::Journal,
            _ => Column::Application,
        };
        rows.push((column, row.key, row.value));
    }
    Ok(Some(rows))
}
