//! The query parameters of the client's methods. Each `encode` returns the text to append to the
//! path.

use aegis_updates_model::base::ids::PlanId;
use url::form_urlencoded::Serializer;

use crate::journal::JournalCursor;

/// Selects a page of plans.
#[derive(Debug, Default)]
pub struct PlanQuery {
    pub limit: Option<usize>,
    /// The name of a `PlanStatus`. The server validates it.
    pub status: Option<String>,
    pub cursor: Option<PlanId>,
}

/// Selects a page of journal records.
#[derive(Debug)]
pub struct JournalQuery {
    /// The names and values of the filters, the order and the limit.
    pub params: Vec<(&'static str, String)>,
    pub cursor: Option<JournalCursor>,
}

/// Selects the last lines of a database log.
#[derive(Debug)]
pub struct LogQuery {
    pub limit: usize,
}

/// The options of an upload.
#[derive(Debug)]
pub struct UploadQuery {
    /// The version to record for the file in the cluster state.
    pub version: Option<String>,
}

impl PlanQuery {
    pub(super) fn encode(&self) -> String {
        encode_present(&[
            ("limit", self.limit.map(|limit| limit.to_string())),
            ("status", self.status.clone()),
            ("cursor", self.cursor.map(|cursor| cursor.to_string())),
        ])
    }
}

impl JournalQuery {
    pub(super) fn encode(&self) -> String {
        let mut query = Serializer::new(String::new());
        for (name, value) in &self.params {
            query.append_pair(name, value);
        }
        if let Some(cursor) = self.cursor {
            query.append_pair("cursor", &cursor.to_string());
        }
        format!("?{}", query.finish())
    }
}

impl LogQuery {
    pub(super) fn encode(&self) -> String {
        format!("?limit={}", self.limit)
    }
}

impl UploadQuery {
    pub(super) fn encode(&self) -> String {
        encode_present(&[("version", self.version.clone())])
    }
}

/// Encodes the parameters that have a value. Returns an empty string if none has.
fn encode_present(params: &[(&str, Option<String>)]) -> String {
    let mut query = Serializer::new(String::new());
    for (name, value) in params {
        if let Some(value) = value {
            query.append_pair(name, value);
        }
    }
    let query = query.finish();
    if query.is_empty() {
        query
    } else {
        format!("?{query}")
    }
}
