//! Remembers which logins a server has refused, so that this host never gets itself banned.
//!
//! From 0.3.1, the tenth failed login bans an address from every route, including `/health`. A
//! successful login does not reset that count. The daemon, its helpers, `doctor` and `adopt` have
//! the same address, so they share one record in a file.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Mutex;

use aegis_updates_host_os::{MutexExt as _, json_file, proc};
use aegis_updates_model::base::digest::Digest;
use serde::{Deserialize, Serialize};

use crate::adapter::aegis::Credentials;

/// After this many failures, no login is sent. The rest are left to other clients on this host.
const FAILURES_MAX: u32 = 8;

/// A reason to send a refused login once more.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub enum Retry {
    Plan,
    /// An operator runs `doctor` or `adopt`.
    Test,
    /// The credentials file or the server's password has changed.
    Change,
}

impl Retry {
    /// Repeated plans must leave attempts for `doctor`, and both for a corrected file.
    const fn failures_max(self) -> u32 {
        match self {
            Self::Plan => 4,
            Self::Test => 6,
            Self::Change => FAILURES_MAX,
        }
    }
}

/// The logins that one server has refused. The default is kept only in memory.
#[derive(Debug, Default)]
pub struct Refusals {
    /// The record's file, and the port of the local server that it describes.
    shared: Option<(PathBuf, u16)>,
    /// The record, unless the file holds it.
    unsaved: Mutex<Option<Record>>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
struct Record {
    /// The inodes of the server's listening sockets, which identify one run of it.
    sockets: Vec<u64>,
    failures: u32,
    refused: BTreeSet<[u8; 4]>,
}

impl Refusals {
    pub fn shared(file: PathBuf, port: u16) -> Self {
        Self {
            shared: Some((file, port)),
            unsaved: Mutex::default(),
        }
    }

    /// Whether this login may be sent.
    pub fn allows(&self, login: &Credentials) -> bool {
        self.update(|it| it.failures < FAILURES_MAX && !it.refused.contains(&key(login)))
    }

    pub fn add(&self, login: &Credentials) {
        self.update(|record| {
            record.failures = record.failures.saturating_add(1);
            record.refused.insert(key(login));
        });
    }

    /// Allows a refused login again, unless too many have failed for this kind of retry.
    pub fn retry(&self, login: &Credentials, reason: Retry) {
        self.update(|it| it.failures < reason.failures_max() && it.refused.remove(&key(login)));
    }

    /// Applies `change` to the record of the server's current run. Blocks briefly.
    fn update<T>(&self, change: impl FnOnce(&mut Record) -> T) -> T {
        let mut unsaved = self.unsaved.locked();
        let Some((file, port)) = &self.shared else {
            return change(unsaved.get_or_insert_default());
        };
        let sockets = || proc::listening_inodes(*port).ok();
        let stored = || json_file::read(file).ok().flatten();
        // A failure to list the sockets is no evidence of a restart (R2).
        let is_current = |record: &Record| sockets().is_none_or(|now| record.sockets == now);
        *unsaved = unsaved.take().filter(is_current);
        let before = unsaved.clone().or_else(|| stored().filter(is_current));
        let before = before.unwrap_or_default();
        let mut record = before.clone();
        let result = change(&mut record);
        if record != before || unsaved.is_some() {
            record.sockets = sockets().unwrap_or(before.sockets);
            *unsaved = json_file::write(file, &record).is_err().then_some(record);
        }
        result
    }
}

/// Tells a few logins apart without storing their passwords.
fn key(login: &Credentials) -> [u8; 4] {
    let digest = Digest::of(format!("{}\n{}", login.username, login.password).as_bytes());
    std::array::from_fn(|index| digest.as_bytes()[index])
}
