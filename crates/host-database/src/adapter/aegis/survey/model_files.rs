//! Inspects a model's files without knowing their format. Nothing here waits or fails, because a file
//! may belong to a model that the running binary does not have.

use std::collections::BTreeSet;
use std::io::Read;
use std::path::Path;

use aegis_updates_model::data::other_files::Content;
use serde::{Deserialize, Serialize};

use super::EMPTY_FILE_BYTES_MAX;
use super::settled::is_writable;
use crate::copies::DataDir;

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct ModelFiles {
    /// The paths that have content, or that cannot be read.
    pub filled: BTreeSet<String>,
    pub first_bytes: BTreeSet<u8>,
    pub is_read_only: bool,
}

impl ModelFiles {
    /// Blocking.
    pub(crate) fn read(data: &DataDir, paths: &[String]) -> Self {
        let mut files = Self::default();
        for name in paths {
            let path = Path::new(name);
            let is_empty = match data.inspect(path) {
                Ok(None) => continue,
                Ok(Some(it)) if it.is_dir() => data.list(path).is_ok_and(|it| it.is_empty()),
                Ok(Some(it)) if it.is_file() => read_start(data, path).is_some_and(|start| {
                    files.first_bytes.extend(start.first());
                    it.len() <= EMPTY_FILE_BYTES_MAX && Content::of(&start).is_empty()
                }),
                _ => false,
            };
            files.filled.extend((!is_empty).then(|| name.clone()));
            files.is_read_only |= !is_writable(data, name);
        }
        files
    }
}

fn read_start(data: &DataDir, path: &Path) -> Option<Vec<u8>> {
    let (file, mut start) = (data.open_file(path).ok()?, Vec::new());
    file.take(EMPTY_FILE_BYTES_MAX)
        .read_to_end(&mut start)
        .ok()?;
    Some(start)
}
