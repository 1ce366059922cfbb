//! The files with which the daemon gives orders to the listener.
//!
//! A hold's `Terms` say whose connections the firewall rules keep from the database: those of `Everyone` (the
//! default), of everyone `Except` the stop command of the database's systemd unit, of the `Peers` only, or
//! of `Nobody`.
//!
//! | File | Meaning |
//! |---|---|
//! | `lease` | Touched every second. If it expires, the listener replays and exits |
//! | `release` | The replay may start. Without it, the listener is held |
//! | `standby` | The listener stays after the replay, in case the database crashes. Without it, it exits |
//! | `given-up` | The restart makes no progress, so clients are refused |
//! | `terms` | The hold's `Terms`, unless they are the default |
//! | `terms-in-effect` | The listener's confirmation: the terms that its rules follow |
//!
//! The listener reads its order through `Lease`, which also accounts for a dead daemon.

use std::fs;
use std::time::SystemTime;

use aegis_updates_host_os::files::{self, Error, io_context};
use aegis_updates_model::data::error::DataError;
use aegis_updates_node::data::fence::{Order, Terms};

use super::{Control, failed};

impl Control {
    /// Begins a hold, in which the listener stores writes and does not replay them. Renews the lease,
    /// sets the terms that keep everyone from the database, and removes the `release` file.
    pub(crate) fn hold(&self) -> Result<(), DataError> {
        self.renew_lease()?;
        self.set_terms(&Terms::Everyone)?;
        files::remove_durably(&self.directory.join("release")).map_err(failed)
    }

    /// Asks the listener to change who is kept from the database.
    pub(crate) fn set_terms(&self, terms: &Terms) -> Result<(), DataError> {
        self.write_terms("terms", terms).map_err(failed)
    }

    pub(crate) fn terms(&self) -> Terms {
        self.read_terms("terms")
    }

    /// Tells the daemon that the rules now follow `terms`.
    pub(in crate::helper::listener) fn confirm_terms(&self, terms: &Terms) -> Result<(), Error> {
        self.write_terms("terms-in-effect", terms)
    }

    pub(crate) fn terms_in_effect(&self) -> Terms {
        self.read_terms("terms-in-effect")
    }

    /// Reads the terms that `write_terms` has stored in the symbolic link `name`. A missing link means the
    /// default, `Everyone`. An unreadable link counts as `Nobody`, so that the listener does not keep
    /// clients out by mistake, and the daemon does not wrongly assume that they were kept out.
    fn read_terms(&self, name: &str) -> Terms {
        match fs::read_link(self.directory.join(name)) {
            Ok(text) => serde_json::from_str(&text.to_string_lossy()).unwrap_or(Terms::Nobody),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Terms::default(),
            Err(_) => Terms::Nobody,
        }
    }

    /// Stores the terms as the target of a symbolic link. A short link needs no free block, so this
    /// works on a full disk.
    fn write_terms(&self, name: &str, terms: &Terms) -> Result<(), Error> {
        if *terms == Terms::default() {
            return self.remove(name);
        }
        let path = self.directory.join(name);
        let temporary = path.with_extension("new");
        let _ = fs::remove_file(&temporary);
        std::os::unix::fs::symlink(serde_json::json!(terms).to_string(), &temporary)
            .and_then(|()| fs::rename(&temporary, &path))
            .map_err(io_context("write", &path))
    }

    /// Sets whether the restart has stopped making progress, in which case the listener refuses waiting
    /// clients. An error is ignored, because the listener refuses them anyway once the longest allowed
    /// wait is over.
    pub(crate) fn set_given_up(&self, has_given_up: bool) {
        let _ = self.set_file("given-up", has_given_up && self.directory.exists());
    }

    pub(in crate::helper::listener) fn has_given_up(&self) -> bool {
        self.exists("given-up")
    }

    /// Allows the listener to start the replay.
    pub(crate) fn release(&self) -> Result<(), DataError> {
        self.touch("release").map_err(failed)
    }

    /// Sets whether the listener stays after the replay, and renews its lease.
    pub(crate) fn set_wanted(&self, is_wanted: bool) -> Result<(), DataError> {
        self.renew_lease()?;
        self.set_file("standby", is_wanted).map_err(failed)
    }

    fn renew_lease(&self) -> Result<(), DataError> {
        self.touch("lease").map_err(failed)
    }

    /// Returns the time of the lease's last renewal, which the listener watches for changes.
    pub(in crate::helper::listener) fn last_renewal(&self) -> Option<SystemTime> {
        let lease = fs::metadata(self.directory.join("lease")).ok()?;
        lease.modified().ok()
    }

    pub(crate) fn last_renewal_unix_ms(&self) -> Option<u64> {
        let since_epoch = self.last_renewal()?.duration_since(SystemTime::UNIX_EPOCH);
        since_epoch.ok()?.as_millis().try_into().ok()
    }

    /// Whether the daemon has allowed the replay.
    pub(crate) fn is_released(&self) -> bool {
        self.exists("release")
    }

    /// Returns what the daemon's files ask of the listener.
    pub(in crate::helper::listener) fn order(&self) -> Order {
        if !self.is_released() {
            Order::Restart(self.terms())
        } else if self.exists("standby") {
            Order::Stay
        } else {
            Order::Leave
        }
    }
}
