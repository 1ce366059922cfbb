//! Makes a command print exactly one document with `-o json` or `-o yaml`.
//!
//! Between `begin` and `finish`, standard output is held back. `finish` prints the command's last
//! document, or builds one from its text, and adds the outcome. A command that streams lines prints
//! them at once, and gets a final line only if it fails.

use std::sync::{Mutex, MutexGuard, PoisonError};

use serde_json::{Map, Value, json};

use super::term;
use crate::exit_code::Exit;
use crate::globals::Format;

static REPORT: Mutex<Option<Report>> = Mutex::new(None);

#[derive(Default)]
struct Report {
    format: Format,
    document: Map<String, Value>,
    /// Text that the command would have printed with `-o table`.
    text: Vec<String>,
    /// The fields of the command's first error, as in an API error response.
    error: Option<Value>,
    /// Whether the command created or cancelled a plan, if it has recorded that.
    changed: Option<bool>,
    last_note: String,
    has_streamed: bool,
}

fn lock() -> MutexGuard<'static, Option<Report>> {
    REPORT.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Applies `change` to the report, and returns whether one is being collected.
fn update(change: impl FnOnce(&mut Report)) -> bool {
    lock().as_mut().map(change).is_some()
}

/// Starts to collect output, if `format` is one for programs.
pub fn begin(format: Format) {
    if matches!(format, Format::Json | Format::Yaml) {
        lock().get_or_insert_with(|| Report {
            format,
            ..Report::default()
        });
    }
}

/// Makes `document` the command's result. Returns `false` if the caller has to print it.
pub(crate) fn hold_document(document: &Value) -> bool {
    update(|report| report.document = document.as_object().cloned().unwrap_or_default())
}

pub(super) fn hold_text(text: &str) -> bool {
    update(|report| report.text.push(text.to_owned()))
}

pub(super) fn record_stream() {
    update(|report| report.has_streamed = true);
}

pub(super) fn record_note(text: &str) {
    update(|report| text.clone_into(&mut report.last_note));
}

/// Adds the field `changed`. Once it is true, it stays true.
pub(crate) fn record_changed(changed: bool) {
    update(|report| report.changed = report.changed.max(Some(changed)));
}

/// Records an object with the field `error`, and optionally `code`, `details` and `remedy`.
pub(crate) fn record_error(error: Value) {
    update(|report| report.error = report.error.take().or(Some(error)));
}

/// Prints the collected document, if there is one to print.
pub(super) fn finish(exit: Exit) {
    let Some(report) = lock().take() else {
        return;
    };
    if report.has_streamed && report.error.is_none() {
        return;
    }
    let (format, is_line) = (report.format, report.has_streamed);
    let document = report.into_document(exit);
    term::verbatim(&if is_line {
        document.to_string()
    } else {
        super::serialize(format, &document)
    });
}

impl Report {
    fn into_document(self, exit: Exit) -> Value {
        let mut document = self.document;
        if document.is_empty() && !self.text.is_empty() {
            document.insert("output".to_owned(), self.text.join("\n").into());
        }
        if exit != Exit::Reached {
            // A command without an error explains its exit code in its result or in its last note.
            let message = if document.is_empty() && !self.last_note.is_empty() {
                &self.last_note
            } else {
                exit.describe().1
            };
            let error = self.error.unwrap_or_else(|| json!({ "error": message }));
            document.extend(error.as_object().cloned().unwrap_or_default());
            document
                .entry("code")
                .or_insert_with(|| exit.describe().0.into());
        }
        if let Some(changed) = self.changed {
            document.insert("changed".to_owned(), changed.into());
        }
        document.insert("success".to_owned(), (exit == Exit::Reached).into());
        document.into()
    }
}
