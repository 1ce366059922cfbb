//! Implements `node leave`, which deletes the daemon's state from this host. The database keeps
//! running. The configuration file is kept, so that the host can join again.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::{fmt, fs, io};

use aegis_updates_host::installation::marker;
use aegis_updates_host::process::hand_back::{self, Step};
use aegis_updates_host::process::lock::ExecutorLock;
use aegis_updates_host::process::relocation::Relocation;
use aegis_updates_host::storage::files;
use aegis_updates_host::storage::files::io_context;
use aegis_updates_host::{binary, copies};

use super::data_directory::DataDirectory;
use super::identity::Identity;
use crate::config::Config;
use crate::config::database::{Database, Manager};

/// What `leave` has removed, and what remains on the host.
#[derive(Debug)]
#[non_exhaustive]
pub struct Departure {
    data_dir: PathBuf,
    binary: PathBuf,
    steps: Vec<Step>,
    copies: Result<Vec<PathBuf>, files::Error>,
}

/// Removes the data directory, the control socket, staged releases and the ownership marker (the
/// file that names the managing cluster).
///
/// Fails if the daemon is running. Most of its file operations block.
pub async fn leave(config: &Config) -> Result<Departure, String> {
    let dirs = DataDirectory::of(config);
    let describe = |error: files::Error| format!("{error}: {}", error.source);
    let loaded = Identity::load(&dirs.data_dir, &config.node.name);
    let Some(identity) = loaded.map_err(|error| error.to_string())? else {
        return Err(format!(
            "this host is not a member of a cluster (no member identity in {})",
            dirs.data_dir.display()
        ));
    };
    // A running daemon holds this lock, and holding it here keeps one from starting.
    let lock = ExecutorLock::try_acquire(&dirs.executor_lock());
    let _lock = lock.map_err(|error| {
        format!("stop the daemon on this host first; the database will keep running ({error})")
    })?;
    let install = config.database.install();
    let steps = hand_back::run(service(&config.database), &install).await;
    let steps = steps.map_err(|error| error.to_string())?;
    // Delete the staged release and the unused release directories.
    let discarded = binary::discard(&install).await;
    discarded.map_err(|error| error.to_string())?;
    // The empty set and 0 mean that no directory is protected and no spare ones are kept.
    let pruned = binary::archive::release_dirs::prune(&install, &BTreeSet::new(), 0);
    pruned.map_err(|error| error.to_string())?;
    let binary_path = install.swap_path();
    marker::release(binary_path, &identity.cluster).map_err(|error| error.to_string())?;
    for path in [&dirs.data_dir, &config.node.control_socket] {
        let removed = if path.is_dir() {
            fs::remove_dir_all(path)
        } else {
            fs::remove_file(path)
        };
        match removed {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                return Err(describe(io_context("remove", path)(error)));
            }
            _ => {}
        }
    }
    let data = config.database.data();
    Ok(Departure {
        data_dir: dirs.data_dir,
        binary: binary_path.into(),
        steps,
        copies: data.as_deref().map_or(Ok(Vec::new()), copies::store_paths),
    })
}

fn service(database: &Database) -> Option<Relocation> {
    let unit = database.unit.clone()?;
    match database.manager? {
        Manager::Systemd => Some(Relocation::Systemd { unit }),
        Manager::Pm2 => Some(Relocation::Pm2 {
            name: unit,
            home: database.pm2_home.clone()?,
        }),
        _ => None,
    }
}

impl fmt::Display for Departure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (data_dir, binary) = (self.data_dir.display(), self.binary.display());
        write!(
            f,
            "Removed {data_dir} and the ownership marker next to {binary}. The database was not stopped."
        )?;
        if let Err(error) = &self.copies {
            let cause = &error.source;
            write!(
                f,
                "\nAny data copies were kept, but could not be listed ({error}: {cause})."
            )?;
        }
        for path in self.copies.iter().flatten().map(|path| path.display()) {
            write!(
                f,
                "\nKept the data copies in {path}. They can hold records that the database no longer has."
            )?;
        }
        if !self.steps.is_empty() {
            write!(f, "\n\nTo manage the database by hand again:")?;
        }
        let mut steps = (1..).zip(&self.steps);
        steps.try_for_each(|(number, step)| write!(f, "\n{number}. {step}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn departure_reports_that_copies_could_not_be_listed() {
        let not_a_directory = tempfile::NamedTempFile::new().unwrap();
        let departure = Departure {
            data_dir: PathBuf::new(),
            binary: PathBuf::new(),
            steps: Vec::new(),
            copies: copies::store_paths(not_a_directory.path()),
        };
        let text = departure.to_string();
        assert!(text.contains("not be listed (failed to list /"), "{text}");
    }
}
