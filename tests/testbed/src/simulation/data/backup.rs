//! Models the copy of a running database for `node backup`.

use std::collections::BTreeSet;
use std::path::PathBuf;

use aegis_updates_model::data::{CopyId, CopyInfo, CopyKind, DataError, Reading};
use aegis_updates_node::data::fence::Terms;
use aegis_updates_node::data::host::{DataHost as _, Sampling};
use aegis_updates_node::data::procedure::backup::{BackupHost, Due};

use super::database::{CORRUPT, Directory, File, STORED_MODELS};
use super::host::{ModelHost, SavedCopy};

/// How clients disturb the copies, and what the product has asked for.
#[derive(Debug, Clone, Default)]
pub struct Backups {
    /// The chance of a client's write before each file, and of a faulty copy of it.
    pub busy_percent: u64,
    /// The models whose newest copy is of a file that a slower request has overwritten with older records.
    pub stale: BTreeSet<&'static str>,
    /// How often files were copied while clients could write.
    pub open_copies: usize,
    /// The value of `open_copies` when clients first had to wait.
    pub fenced_after: Option<usize>,
}

impl ModelHost<'_> {
    /// Returns the torn files. The copy's `acknowledged` has the secrets, as an unpacked archive does.
    fn copy_due(&mut self, id: &CopyId, due: &Due) -> Result<Vec<PathBuf>, DataError> {
        self.allocate()?;
        let earlier = self.host.data.copies.get(id);
        let mut files = earlier.map_or_else(Directory::new, |it| it.files.clone());
        let mut torn = Vec::new();
        for model in STORED_MODELS {
            let is_due = match due {
                Due::Everything => true,
                Due::Files(paths) => paths.contains(&model.into()),
                Due::Models(models) => models.contains(model),
            };
            if is_due {
                let file = self.copy_file(model);
                torn.extend((file.format == CORRUPT).then(|| model.into()));
                files.insert(model, file);
            }
        }
        let copy = SavedCopy {
            info: CopyInfo {
                id: id.clone(),
                kind: CopyKind::Archive,
                binary: None,
                created_unix_ms: self.now_ms,
                bytes: 0,
            },
            files,
            acknowledged: self.host.data.memory.clone(),
        };
        self.host.data.copies.insert(id.clone(), copy);
        Ok(torn)
    }

    /// Only a torn file is noticed. One that was copied between its truncation and its rewrite is not.
    fn copy_file(&mut self, model: &'static str) -> File {
        let busy_percent = self.host.data.backups.busy_percent;
        if self.random.percent(busy_percent) {
            self.serve_client();
        }
        let data = &mut self.host.data;
        let mut file = data.files[model].clone();
        data.backups.stale.remove(model);
        if data.fence.is_none() && self.random.percent(busy_percent) {
            match self.random.between(0, 3) {
                0 => file.rows.clear(),
                // The next write repairs a stale file.
                1 if !data.step.written.contains(model) => {
                    file.rows.pop_first();
                    data.backups.stale.insert(model);
                }
                _ => file.format = CORRUPT,
            }
        }
        file
    }
}

impl BackupHost for ModelHost<'_> {
    async fn copy_live(&mut self, id: &CopyId, due: &Due) -> Result<Vec<PathBuf>, DataError> {
        self.host.data.backups.open_copies += 1;
        self.copy_due(id, due)
    }

    async fn copy_fenced(
        &mut self,
        id: &CopyId,
        due: &Due,
    ) -> Result<Option<(Vec<PathBuf>, Reading)>, DataError> {
        if !self.config.can_refuse_clients {
            return Ok(None);
        }
        let backups = &mut self.host.data.backups;
        backups.fenced_after.get_or_insert(backups.open_copies);
        self.host.data.set_terms(Some(Terms::Everyone));
        let torn = self.copy_due(id, due);
        let reading = self.count(Sampling::Once).await;
        self.host.data.set_terms(None);
        Ok(Some((torn?, reading?)))
    }
}
