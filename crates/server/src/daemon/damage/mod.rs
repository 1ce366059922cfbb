//! Finds damaged files for `doctor`, the daemon's startup and `cluster join`, and names the section
//! of the runbook that repairs each. The checks block and change nothing.
//!
//! Files that the daemon recreates without loss are not checked.

mod tls;

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::{fmt, fs};

use aegis_updates_host::{LedgerError, LedgerFile};
use aegis_updates_host_os::files::io_context;
use aegis_updates_host_os::installation::marker;
use aegis_updates_host_os::{DigestCache, files, json_file};
use aegis_updates_model::base::digest::Digest;
use aegis_updates_raft::store::inspect;
use serde_json::Value;

use super::data_directory::DataDirectory;
use super::error::Error;
use super::host;
use super::identity::{self, Identity, PendingJoin};
use super::own_files::OwnDirectory;
use crate::config::Config;
use crate::migration::{self, format_1};

pub(crate) const RUNBOOK: &str = "docs/runbooks/damaged-file.md";

/// A file that cannot be used, and what an operator must do about it.
#[derive(Debug)]
pub(crate) struct Damage {
    path: PathBuf,
    cause: io::Error,
    repair: Repair,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Repair {
    SetAside,
    ReplaceMembership,
    ReplaceLedger,
    /// The file may be intact, but this user cannot read it.
    GrantAccess,
    /// The file is intact, and a newer release wrote it.
    Upgrade,
}

impl Repair {
    fn invalid(self, path: PathBuf, reason: &str) -> Damage {
        Damage {
            path,
            cause: io::Error::other(reason),
            repair: self,
        }
    }

    fn unreadable(self, error: files::Error) -> Damage {
        let repair = match error.source.kind() {
            ErrorKind::PermissionDenied => Self::GrantAccess,
            _ if json_file::is_too_new(&error) => Self::Upgrade,
            _ => self,
        };
        Damage {
            path: error.path,
            cause: error.source,
            repair,
        }
    }
}

/// Returns every damaged file on this host.
pub(crate) fn find_all(config: &Config) -> Vec<Damage> {
    let dirs = DataDirectory::of(config);
    if format_1::is_needed(&dirs.data_dir) {
        return Vec::new();
    }
    let mut checks = vec![
        check_identity(config, &dirs).and_then(|identity| match identity {
            Some(_) => tls::check_member(&dirs.tls),
            None => Ok(()),
        }),
        check_store(config, &dirs),
        check_ledger(config, &dirs),
        check_marker(config),
    ];
    checks.extend(check_auxiliary_files(&dirs));
    checks.extend(list(&dirs.backups).into_iter().map(check_previous_binary));
    checks.into_iter().filter_map(Result::err).collect()
}

/// Fails if the daemon cannot run on this host's files, and logs the damage that it can run with.
pub(crate) fn check_before_start(config: &Config) -> Result<(), Error> {
    let dirs = DataDirectory::of(config);
    // An invalid marker and a missing identity or key have the exit code of a configuration error.
    let to_error = |damage: Damage| {
        let is_missing = |name: &str| damage.path.ends_with(name) && !damage.path.exists();
        let is_marker = damage.path == marker::path(config.database.install().swap_path());
        if is_marker || is_missing("member.json") || is_missing("member.key") {
            Error::Host(host::Error::Io(damage.into()))
        } else {
            Error::Files(damage.into())
        }
    };
    let Some(identity) = check_identity(config, &dirs).map_err(to_error)? else {
        return Ok(());
    };
    tls::check_member(&dirs.tls)
        .and_then(|()| tls::check_authority_keys_readable(&dirs.tls))
        .and_then(|()| check_ledger(config, &dirs))
        .and_then(|()| check_marker(config))
        .map_err(to_error)?;
    if identity.established {
        inspect::check_layout(&dirs.raft).map_err(|file| to_error(file.into()))?;
    }
    for damage in check_auxiliary_files(&dirs)
        .into_iter()
        .filter_map(Result::err)
    {
        tracing::error!("{damage}");
    }
    Ok(())
}

/// Replaces an error of the Raft store with one that names the damaged file, if there is one.
pub(crate) fn explain(config: &Config, error: Error) -> Error {
    if matches!(
        error,
        Error::Store(_) | Error::Start(_) | Error::Format(migration::Error::Store(_))
    ) && let Err(damage) = check_store(config, &DataDirectory::of(config))
    {
        return Error::Files(damage.into());
    }
    error
}

/// Checks the files that `cluster init` and `cluster join` do not replace.
pub(crate) fn check_leftovers(config: &Config) -> Result<(), files::Error> {
    let dirs = DataDirectory::of(config);
    check_identity(config, &dirs)?;
    check_marker(config)?;
    check_pending_join(&dirs)?;
    if !format_1::is_needed(&dirs.data_dir) {
        tls::check_authority_keys_readable(&dirs.tls)?;
        check_ledger(config, &dirs)?;
    }
    Ok(())
}

fn check_identity(config: &Config, dirs: &DataDirectory) -> Result<Option<Identity>, Damage> {
    let store = OwnDirectory::root(&dirs.data_dir).join("raft/db");
    match Identity::load(&dirs.data_dir, &config.node.name) {
        Ok(None) if !list(&dirs.raft.join("db")).is_empty() && !store.is_foreign() => {
            Err(Repair::ReplaceMembership.invalid(
                dirs.data_dir.join("member.json"),
                "the file is missing, but this host has a Raft store",
            ))
        }
        Ok(identity) => Ok(identity),
        Err(identity::Error::Io(error)) => Err(Repair::ReplaceMembership.unreadable(error)),
        // The configuration is wrong, which the callers report.
        Err(identity::Error::Foreign { .. }) => Ok(None),
    }
}

fn check_store(config: &Config, dirs: &DataDirectory) -> Result<(), Damage> {
    let identity = Identity::load(&dirs.data_dir, &config.node.name)
        .ok()
        .flatten();
    let has_store = |it: &Identity| it.established || dirs.raft.join("format").exists();
    let Some(identity) = identity.filter(has_store) else {
        return Ok(());
    };
    match inspect::verify(&dirs.raft)? {
        // The incarnation may differ, after an interrupted `cluster recover`.
        Some(owner) if owner.cluster != identity.cluster || owner.member != identity.member.0 => {
            let reason = format!("it does not match the Raft store, which belongs to {owner}");
            Err(Repair::ReplaceMembership.invalid(dirs.data_dir.join("member.json"), &reason))
        }
        _ => Ok(()),
    }
}

fn check_ledger(config: &Config, dirs: &DataDirectory) -> Result<(), Damage> {
    match LedgerFile::new(&dirs.ledger, &dirs.supervisor).load(&config.node.name) {
        Err(LedgerError::Io(error)) => Err(Repair::ReplaceLedger.unreadable(error)),
        _ => Ok(()),
    }
}

fn check_marker(config: &Config) -> Result<(), Damage> {
    match marker::owner(config.database.install().swap_path()) {
        Err(marker::Error::Damaged { marker }) => {
            Err(Repair::SetAside.invalid(marker, "it is not a valid ownership marker"))
        }
        _ => Ok(()),
    }
}

fn check_pending_join(dirs: &DataDirectory) -> Result<(), Damage> {
    match PendingJoin::load(&dirs.data_dir) {
        Err(identity::Error::Io(error)) => Err(Repair::SetAside.unreadable(error)),
        _ => Ok(()),
    }
}

/// Checks the files without which the daemon starts, but a later step fails.
fn check_auxiliary_files(dirs: &DataDirectory) -> Vec<Result<(), Damage>> {
    let mut documents = list(&dirs.trust.join("metadata"));
    documents.retain(|path| path.extension().is_some_and(|suffix| suffix == "json"));
    documents.extend([
        dirs.trust.join("root.json"),
        dirs.ledger.join("executor.lock.acting"),
        dirs.supervisor.join("allowed.json"),
        dirs.data_checks().join("state.json"),
        dirs.data_checks().join("carried.json"),
    ]);
    let mut checks = vec![
        check_pending_join(dirs),
        check_expected_root(dirs.trust.join("expected-root")),
        tls::check_authority_keys(&dirs.tls),
        tls::check_issuer(&dirs.tls),
    ];
    for path in documents {
        let read = json_file::read::<Value>(&path).map(drop);
        checks.push(read.map_err(|error| Repair::SetAside.unreadable(error)));
    }
    checks
}

fn check_expected_root(path: PathBuf) -> Result<(), Damage> {
    if path.exists()
        && read_text(&path, Repair::SetAside)?
            .parse::<Digest>()
            .is_err()
    {
        return Err(Repair::SetAside.invalid(path, "it does not contain a SHA-256 digest"));
    }
    Ok(())
}

fn check_previous_binary(path: PathBuf) -> Result<(), Damage> {
    let name = path.file_name().and_then(|name| name.to_str());
    let Some(expected) = name.and_then(|name| name.parse::<Digest>().ok()) else {
        return Ok(());
    };
    match DigestCache::default().hash_path(&path) {
        Ok(actual) if actual != expected => {
            Err(Repair::SetAside.invalid(path, "its SHA-256 does not match its name"))
        }
        Err(error) if !error.is_not_found() => Err(Repair::SetAside.unreadable(error)),
        _ => Ok(()),
    }
}

fn list(directory: &Path) -> Vec<PathBuf> {
    files::entries(directory).unwrap_or_default()
}

fn read_text(path: &Path, repair: Repair) -> Result<String, Damage> {
    fs::read_to_string(path).map_err(|error| repair.unreadable(io_context("read", path)(error)))
}

impl From<inspect::DamagedFile> for Damage {
    fn from(file: inspect::DamagedFile) -> Self {
        let repair = if file.is_access_denied {
            Repair::GrantAccess
        } else {
            Repair::ReplaceMembership
        };
        repair.invalid(file.path, &file.reason)
    }
}

impl From<Damage> for files::Error {
    fn from(
        Damage {
            path,
            cause,
            repair,
        }: Damage,
    ) -> Self {
        io_context("use", &path)(io::Error::other(format!("{cause}. {repair}")))
    }
}

impl fmt::Display for Damage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "cannot use {}: {}. {}",
            self.path.display(),
            self.cause,
            self.repair
        )
    }
}

impl fmt::Display for Repair {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let section = match self {
            Self::SetAside => "set-the-file-aside",
            Self::ReplaceMembership => "replace-the-membership",
            Self::ReplaceLedger => "replace-the-ledger",
            Self::GrantAccess => {
                return f.write_str("Run as the daemon's user, who must own the file");
            }
            Self::Upgrade => return f.write_str("The file is not damaged"),
        };
        write!(
            f,
            "To repair it while the database keeps running, follow {RUNBOOK}#{section}"
        )
    }
}
