//! Implements `node leave`, which deletes the daemon's state from this host. The database keeps
//! running. The configuration file is kept, so that the host can join again.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::{fmt, fs, io};

use aegis_updates_host::installation::marker;
use aegis_updates_host::process::hand_back::{self, Step};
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

/// Removes the data directory, the control socket, staged releases and the ownership marker.
///
/// Fails if the daemon is running. Most of its file operations block.
pub async fn leave(config: &Config, path: &Path) -> anyhow::Result<Departure> {
    let dirs = DataDirectory::of(config);
    let (identity, _lock) = Identity::lock_stopped(&dirs, &config.node.name)?;
    let install = config.database.install();
    // This error's message already includes its cause.
    let steps = hand_back::run(
        service(&config.database),
        config.database.ecosystem(path),
        &install,
    )
    .await;
    let steps = steps.map_err(anyhow::Error::msg)?;
    // Delete the staged release and the unused release directories.
    binary::discard(&install).await?;
    // The empty set and 0 mean that no directory is protected and no spare ones are kept.
    binary::archive::release_dirs::prune(&install, &BTreeSet::new(), 0)?;
    let binary_path = install.swap_path();
    marker::release(binary_path, &identity.cluster)?;
    for path in [&dirs.data_dir, &config.node.control_socket] {
        let removed = if path.is_dir() {
            fs::remove_dir_all(path)
        } else {
            fs::remove_file(path)
        };
        match removed {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                return Err(io_context("remove", path)(error).into());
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
