//! Caches the record count of Aegis's graph data, because counting the graph means downloading all
//! of it.
//!
//! Aegis rewrites the graph's file at each change, and at no other time. A count therefore stays valid
//! while the database's process and the file stay the same.

use std::fs;
use std::sync::Mutex;
use std::time::SystemTime;

use aegis_updates_host_database::aegis::{GRAPH, Survey};
use aegis_updates_host_os::{MutexExt as _, ProcessIdentity};
use aegis_updates_model::data::reading::{Items, Reading};

use crate::protection::session::Session;

/// Identifies one state of the graph.
#[derive(Clone, Copy, PartialEq)]
pub(super) struct GraphVersion {
    process: ProcessIdentity,
    file_bytes: u64,
    file_modified: SystemTime,
}

/// The graph's cached record counts (`Items`), and the `GraphVersion` at which they were taken.
#[derive(Default)]
pub(in crate::protection) struct GraphCache(Mutex<Option<(GraphVersion, Items)>>);

impl GraphCache {
    /// Returns the cached count, if it was taken at this version of the graph.
    pub(super) fn get(&self, version: GraphVersion) -> Option<Items> {
        let last = self.0.locked();
        let (counted_version, items) = last.as_ref()?;
        (*counted_version == version).then(|| items.clone())
    }

    /// Caches the graph's count from `reading`, a count of the whole database. The caller must have read
    /// `version` before it counted. Otherwise a change during the count would go unnoticed. If `version`
    /// is `None`, the cache is emptied.
    ///
    /// `survey` describes the data files. If it shows that Aegis cannot write the graph's file, the cache
    /// is emptied, because the graph could then change while its version stays the same.
    pub(super) fn update(&self, version: Option<GraphVersion>, reading: &Reading, survey: &Survey) {
        let entry = match (version, reading.items(GRAPH.name)) {
            (Some(version), Some(items)) if survey.is_graph_writable() => {
                Some((version, items.clone()))
            }
            _ => None,
        };
        *self.0.locked() = entry;
    }
}

impl Session<'_> {
    /// Returns the graph's current version. Returns `None` if the database is not running, or if the
    /// file is missing or hidden by the daemon's sandbox.
    pub(super) fn graph_version(&self) -> Option<GraphVersion> {
        let file = fs::metadata(self.state.location()?.path.join(GRAPH.file())).ok()?;
        Some(GraphVersion {
            process: self.running_process()?,
            file_bytes: file.len(),
            file_modified: file.modified().ok()?,
        })
    }
}
