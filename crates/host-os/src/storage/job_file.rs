//! The files in which the daemon and its helpers exchange jobs and results.

use std::fs;
use std::io::Write as _;
use std::path::Path;

use aegis_updates_model::base::format::Versioned;
use anyhow::Result;
use serde::{Deserialize, Serialize};

use crate::storage::files::{self, io_context};

/// Wraps a job or a result, because `json_file` stores only JSON objects.
#[derive(Serialize, Deserialize)]
pub struct JobDocument<T> {
    pub content: T,
}

/// Writes a job or a result atomically. It is not synced, because no job survives a reboot.
pub fn write(path: &Path, content: impl Serialize) -> Result<(), files::Error> {
    let write = || {
        let temporary = path.with_extension("writing");
        let bytes = serde_json::to_vec(&Versioned::new(&JobDocument { content }))?;
        files::create_exclusive(&temporary, 0o600)?.write_all(&bytes)?;
        fs::rename(temporary, path)
    };
    write().map_err(io_context("write", path))
}
