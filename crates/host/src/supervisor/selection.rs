//! Finds the database binary that the built-in supervisor starts.
//!
//! Normally that is the installed file. A file that was put there outside a plan has passed no data
//! checks, and may be unable to read the data. In that case, or if the file is missing, the supervisor
//! falls back to its saved copy of the binary that last opened the data, or starts nothing.
//!
//! The function `choose` in the `node` crate makes that choice from the *allowlist*. The daemon writes that
//! list, which holds the SHA-256 digests of the binaries that the supervisor may start without being asked,
//! as after a crash or a reboot.

use std::path::PathBuf;

use aegis_updates_host_os::{DigestCache, files, start_lock};
use aegis_updates_model::base::digest::Digest;
use aegis_updates_node::automatic_start::{Choice, choose};
use anyhow::{anyhow, bail};

use super::allowlist::read_allowlist;
use super::data_guard;
use super::settings::SupervisorSettings;

const ACCEPT_ADVICE: &str =
    "If the installed binary is not older, accept it with `aegis-updates node accept NODE`";

pub(super) struct AllowedBinary {
    pub path: PathBuf,
    pub digest: Digest,
    /// Why a saved binary runs in place of the installed one.
    pub fallback_reason: Option<String>,
}

/// Returns the binary to start, or an error that tells the operator what to do. Blocking.
///
/// - `expected` is the digest of the binary that the daemon last asked the supervisor to start.
/// - `is_requested` is true if the daemon asked for this very start. Only `expected` may then run.
/// - `last_started` is the digest of the binary that last opened the data.
pub(super) fn select(
    settings: &SupervisorSettings,
    digests: &DigestCache,
    expected: Option<Digest>,
    is_requested: bool,
    last_started: Option<Digest>,
) -> anyhow::Result<AllowedBinary> {
    // Start nothing if the data is missing, as on an unmounted disk. The database would start empty.
    if let Some(why) = data_guard::missing_data(settings) {
        bail!(why);
    }
    let allowed = read_allowlist(&settings.data_dir).map_err(|error| {
        anyhow!(
            "{error}: {}; start the daemon to recreate the file",
            error.source
        )
    })?;
    let path = settings.install_path.clone();
    let hashed = digests.hash_path(&path);
    let installed = hashed.as_ref().ok().copied();
    let is_expected = installed.is_some() && installed == expected;
    let choice = if is_expected {
        // The daemon has asked for this binary, so it may run even if the allowlist lacks it.
        Choice::Installed
    } else if is_requested {
        // The daemon has asked for another binary, so nothing starts.
        Choice::Wait
    } else if let Some(allowed) = allowed {
        // The daemon sets the start lock while it copies or restores the data. `choose` then picks no saved
        // binary, which could start on partly restored files.
        let is_locked = start_lock::is_locked(&settings.install());
        choose(installed, is_locked, &allowed, last_started)
    } else {
        // There is no allowlist until a daemon has seen a healthy database.
        Choice::Installed
    };
    // Return the installed binary if it was chosen. Otherwise explain why it cannot run.
    let why = match hashed {
        Ok(digest) if choice == Choice::Installed => {
            return Ok(AllowedBinary {
                path,
                digest,
                fallback_reason: None,
            });
        }
        Ok(digest) => format!(
            "{} (SHA-256 {digest}) was not installed by a plan",
            path.display()
        ),
        Err(error) => files::describe(error),
    };
    let Choice::Saved(digest) = choice else {
        bail!("{why}; install the correct binary. {ACCEPT_ADVICE}");
    };
    fall_back(settings, digests, digest, &why)
}

/// Returns the saved binary with this digest, if one of its stored files is intact. `why` explains why the
/// installed binary cannot run.
fn fall_back(
    settings: &SupervisorSettings,
    digests: &DigestCache,
    digest: Digest,
    why: &str,
) -> anyhow::Result<AllowedBinary> {
    let name = digest.short();
    let is_intact = |path: &PathBuf| digests.hash_path(path).ok() == Some(digest);
    let Some(path) = settings.stored_paths(&digest).into_iter().find(is_intact) else {
        bail!(
            "{why}; install the binary that last opened the data ({name}), because an older one can lose it. {ACCEPT_ADVICE}"
        );
    };
    let reason = format!("{why}; running the last good binary ({name}) instead. {ACCEPT_ADVICE}");
    Ok(AllowedBinary {
        path,
        digest,
        fallback_reason: Some(reason),
    })
}
