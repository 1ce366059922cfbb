//! The newest note on disk, as far as the disk allows. One that is full or hangs keeps nobody from looking after
//! the database: the note is tried again until it is there.

use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::timeout;

use super::note::Note;
use crate::files;

/// A sync on a busy disk; whoever waits for a stop or a start must not wait for one that hangs.
const PATIENCE: Duration = Duration::from_secs(2);
const RETRY: Duration = Duration::from_secs(1);

pub struct Notebook {
    /// Numbered, to tell when each was tried.
    newest: watch::Sender<(u64, Note)>,
    tried: watch::Receiver<u64>,
}

impl Notebook {
    /// Writes what is so now, and goes on with what follows.
    pub fn open(data_dir: &Path, note: Note) -> Self {
        let (newest, todo) = watch::channel((0, note));
        let (done, tried) = watch::channel(0);
        tokio::spawn(keep(Note::path(data_dir), todo, done));
        Self { newest, tried }
    }

    /// On disk when it returns, unless the disk is full or slow.
    pub async fn write(&mut self, note: Note) {
        let number = self.newest.borrow().0 + 1;
        self.newest.send_replace((number, note));
        let tried = self.tried.wait_for(|tried| *tried >= number);
        if timeout(PATIENCE, tried).await.is_err() {
            tracing::warn!(
                "writing the supervisor state is slow; continuing without waiting for it"
            );
        }
    }
}

/// One after the other, so that a write that hangs is not followed by another on the same file.
async fn keep(path: PathBuf, mut todo: watch::Receiver<(u64, Note)>, tried: watch::Sender<u64>) {
    let mut failed = false;
    loop {
        let (number, note) = todo.borrow_and_update().clone();
        let to = path.clone();
        let written = files::off_runtime(move || note.write(&to)).await;
        tried.send_replace(number);
        match &written {
            Err(error) if !failed => tracing::error!(
                %error,
                source = %error.source,
                "failed to write the supervisor state; keeping it in memory until a write succeeds"
            ),
            Ok(()) if failed => tracing::info!("writing the supervisor state succeeded again"),
            _ => {}
        }
        failed = written.is_err();
        let next = match failed {
            true => timeout(RETRY, todo.changed()).await.unwrap_or(Ok(())),
            false => todo.changed().await,
        };
        if next.is_err() {
            return;
        }
    }
}
