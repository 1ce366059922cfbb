//! Notices when the database stops accepting the *login*, the user name and password that this host has
//! for it, so that `status` can warn about it.
//!
//! Aegis forgets the secrets in its *vault* when it restarts, so the host exports them before a stop. The
//! export needs a login. If an operator changed the password without updating the host's login, the
//! export would fail, and the next reboot would erase the secrets.
//!
//! The login is checked only while the running process has secrets to export. `Carry`, the host's stored
//! record of the secrets and their export, shows whether it has any.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use aegis_updates_host_database::aegis::VAULT_MODEL;
use aegis_updates_host_os::MutexExt as _;
use aegis_updates_model::data::carry::Carry;
use tokio::time::{Instant, timeout};

use crate::protection::site::Site;

/// The time between two checks of a login that works. Each costs one request.
const CHECK_INTERVAL: Duration = Duration::from_secs(15);
const CHECK_TIMEOUT: Duration = Duration::from_secs(10);

/// The result of the last check of the login, and the time of the next one.
#[derive(Default)]
pub(super) struct LoginWatch {
    next_check: Mutex<Option<Instant>>,
    is_refused: Arc<AtomicBool>,
}

impl LoginWatch {
    pub(super) fn is_refused(&self) -> bool {
        self.is_refused.load(Ordering::Relaxed)
    }

    /// Starts a check if one is due. It runs in the background, so that a hung database does not delay
    /// the caller. A check that fails or times out leaves the last result in place.
    ///
    /// If the host is configured not to export secrets, has none to export, or `carry` is `None`, this
    /// only clears `is_refused`. The caller passes `None` during a planned restart, which tests the login
    /// itself, and for a database whose data cannot be counted.
    pub(super) fn refresh(&self, site: &Site, carry: Option<&Carry>) {
        if !site.carries_secrets || !carry.is_some_and(needs_export) {
            self.is_refused.store(false, Ordering::Relaxed);
            return;
        }
        let now = Instant::now();
        let mut next_check = self.next_check.locked();
        // A refused login is checked at each call, so that `status` soon confirms its repair.
        if !self.is_refused() && next_check.is_some_and(|at| now < at) {
            return;
        }
        *next_check = Some(now + CHECK_INTERVAL);
        let adapter = site.adapter.clone();
        let is_refused = self.is_refused.clone();
        tokio::spawn(async move {
            let check = async { adapter.as_aegis()?.refuses_login().await };
            if let Ok(Ok(result)) = timeout(CHECK_TIMEOUT, check).await {
                is_refused.store(result, Ordering::Relaxed);
            }
        });
    }
}

/// Whether the running database process (the `holder`) has secrets that a restart would erase. The host
/// learns of secrets from the vault's files (`has_stored_secrets`) or, if there is no data directory, by
/// counting the records in memory (`volatile`). `keeps_secrets` is true if this version and its settings
/// keep secrets across a restart, so that no export is needed.
fn needs_export(carry: &Carry) -> bool {
    let has_secrets = carry
        .holder()
        .is_some_and(|it| it.has_stored_secrets() || it.volatile().contains(VAULT_MODEL));
    has_secrets && !carry.keeps_secrets()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn login_matters_only_for_secrets_that_a_restart_forgets() {
        for (written, volatile, keeps_secrets, expected) in [
            (Some(2), "keys", false, true),
            (None, "vault", false, true),
            (None, "keys", false, false),
            (Some(2), "keys", true, false),
        ] {
            let run = json!({ "id": [1, 1], "started_unix_ms": 1 });
            let holder = json!({ "run": run, "written_unix_ms": written, "volatile": [volatile] });
            let carry = json!({ "holder": holder, "keeps_secrets": keeps_secrets });
            let carry: Carry = serde_json::from_value(carry).unwrap();
            assert_eq!(needs_export(&carry), expected, "{carry:?}");
        }
    }
}
