//! Lets a former member join its cluster again, after it was removed or its store was restored from
//! an older copy.
//!
//! The old Raft store is deleted, and the ledger is reset. The database, its supervisor and the
//! binaries are not touched.

use std::time::Duration;

use aegis_updates_host::{LedgerError, LedgerFile};
use aegis_updates_host_os::{ExecutorLock, LockError, files};
use aegis_updates_model::access::secret::JoinTicket;
use aegis_updates_model::base::ids::{MemberId, NodeName};
use aegis_updates_node::host_machine::Ledger;
use aegis_updates_raft::pki::Credentials;
use aegis_updates_raft::view::Participation;
use tokio::sync::watch;
use tokio::time::sleep;

use super::damage::RUNBOOK;
use super::data_directory::DataDirectory;
use super::identity::Identity;
use super::own_files::OwnDirectory;
use super::{bootstrap, stored_format};
use crate::config::Config;
use crate::migration;

/// How often the rejoin instructions are logged. The log may be rotated before an operator reads
/// it.
const LOG_INTERVAL: Duration = Duration::from_secs(600);

/// The state that an earlier membership left on this host.
pub(crate) struct FormerMember {
    identity: Identity,
    /// Keeps a daemon from running on this host.
    _lock: ExecutorLock,
}

#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// This host's daemon, or an action that it started, still holds the daemon's lock file.
    #[error("stop the daemon on this host before rejoining; the database will keep running ({0})")]
    DaemonRunning(LockError),
    #[error("{0}")]
    Ledger(LedgerError),
    #[error("{0}: {cause}", cause = .0.source)]
    Store(files::Error),
    #[error("{0}")]
    Format(migration::Error),
}

impl FormerMember {
    /// Returns `None` if this host has never been a member. Fails if it belongs to a different
    /// cluster than the join token.
    pub(crate) fn find(
        config: &Config,
        ticket: &JoinTicket,
        dirs: &DataDirectory,
    ) -> Result<Option<Self>, bootstrap::Error> {
        let loaded = Identity::load(&dirs.data_dir, &config.node.name);
        let Some(identity) = loaded.map_err(bootstrap::Error::Identity)? else {
            return Ok(None);
        };
        // The token is from the same cluster if it names the CA that this host already trusts.
        let credentials = Credentials::load(&dirs.tls).map_err(bootstrap::Error::Credentials)?;
        let ca_digest = credentials.map(|stored| bootstrap::fingerprint(&stored.authority_pem));
        if ca_digest.transpose()? != Some(ticket.ca_fingerprint) {
            return Err(member_error(&identity, config));
        }
        stored_format::prepare_files(config)
            .map_err(|error| bootstrap::Error::Former(Error::Format(error)))?;
        let lock = ExecutorLock::try_acquire(&dirs.executor_lock());
        let held_lock =
            lock.map_err(|error| bootstrap::Error::Former(Error::DaemonRunning(error)))?;
        Ok(Some(Self {
            identity,
            _lock: held_lock,
        }))
    }

    /// Returns the error for a host that the cluster has not removed yet.
    pub(crate) fn already_member_error(&self, config: &Config) -> bootstrap::Error {
        member_error(&self.identity, config)
    }

    /// Resets the ledger and deletes the old Raft store, after the cluster has admitted this host
    /// as `member`. Idempotent.
    pub(crate) fn clear_state(self, member: MemberId, dirs: &DataDirectory) -> Result<(), Error> {
        // An earlier attempt already completed, and the store may now hold the new member's data.
        if self.identity.member == member {
            return Ok(());
        }
        let file = LedgerFile::new(&dirs.ledger, &dirs.supervisor);
        let ledger = file.load(&self.identity.node).map_err(Error::Ledger)?;
        let saved = file.save(&ledger.reset_for_new_member());
        saved.map_err(Error::Store)?;
        let store = OwnDirectory::root(&dirs.data_dir).join("raft");
        store.remove(&[]).map(drop).map_err(Error::Store)
    }
}

/// The ledger of a host whose identity and Raft store were set aside. It must be reset, or the host
/// would reject the instructions for its new membership as outdated.
pub(crate) struct KeptLedger {
    file: LedgerFile,
    ledger: Ledger,
    /// Keeps a daemon from running on this host.
    _lock: ExecutorLock,
}

impl KeptLedger {
    /// Returns `None` if there is nothing to reset.
    pub(crate) fn find(config: &Config, dirs: &DataDirectory) -> Result<Option<Self>, Error> {
        stored_format::prepare_files(config).map_err(Error::Format)?;
        let file = LedgerFile::new(&dirs.ledger, &dirs.supervisor);
        let ledger = file.load(&config.node.name).map_err(Error::Ledger)?;
        if ledger == Ledger::new(config.node.name.clone()) {
            return Ok(None);
        }
        let lock =
            ExecutorLock::try_acquire(&dirs.executor_lock()).map_err(Error::DaemonRunning)?;
        Ok(Some(Self {
            file,
            ledger,
            _lock: lock,
        }))
    }

    pub(crate) fn reset(self) -> Result<(), Error> {
        self.file
            .save(&self.ledger.reset_for_new_member())
            .map_err(Error::Store)
    }
}

/// Periodically logs how to rejoin while this member's store is outdated. Meanwhile, the host agent
/// behaves as it does without a quorum.
pub(crate) async fn log_rejoin_instructions(
    mut participation: watch::Receiver<Participation>,
    node: NodeName,
    config_flag: String,
) {
    let is_outdated = |current: &Participation| *current == Participation::Outdated;
    while participation.wait_for(is_outdated).await.is_ok() {
        tracing::error!(
            "this member was restored from an older copy and no longer takes part in Raft; the other \
             members have the missing entries. To rejoin, run `aegis-updates cluster remove {node}` \
             and `aegis-updates cluster join-token` on another member. Then stop this daemon, run \
             `aegis-updates cluster join --join-token-file FILE{config_flag}` here, and start the daemon again. If \
             there is no quorum, follow `aegis-updates status` on an intact member instead. If \
             nothing was restored, raft/db/*.log in node.data_dir was truncated: see {RUNBOOK}"
        );
        sleep(LOG_INTERVAL).await;
    }
}

fn member_error(identity: &Identity, config: &Config) -> bootstrap::Error {
    bootstrap::Error::Member {
        cluster: identity.cluster.clone(),
        node: identity.node.clone(),
        data_dir: config.node.data_dir.clone(),
    }
}
