//! A host that was a member of the cluster and joins it anew: it was removed, or its store is an older copy of itself.
//! Its old member's store goes; the database, its supervisor and the binaries stay as they are.

use std::time::Duration;
use std::{fmt, fs, io};

use aegis_updates_core::access::secret::JoinTicket;
use aegis_updates_core::base::ids::{MemberId, NodeName};
use aegis_updates_host::files::at;
use aegis_updates_host::ledger_file::LedgerFile;
use aegis_updates_host::lock::ExecutorLock;
use aegis_updates_host::{files, ledger_file, lock};
use aegis_updates_raft::pki::Credentials;
use aegis_updates_raft::view::Participation;
use tokio::sync::watch;
use tokio::time::sleep;

use super::data_directory::DataDirectory;
use super::identity::Identity;
use super::{form, stored_format};
use crate::config::Config;
use crate::migration;

/// A log is read when something is wrong, and may have been rotated since.
const SAY_AGAIN: Duration = Duration::from_secs(600);

pub struct Former {
    identity: Identity,
    /// No daemon runs here while it is held.
    _alone: ExecutorLock,
}

#[derive(Debug)]
pub enum Error {
    /// The daemon of this host runs, or an action that it began.
    Runs(lock::Error),
    Ledger(ledger_file::Error),
    Store(files::Error),
    Format(migration::Error),
}

impl Former {
    /// `None`: this host was never a member. A member of another cluster than the ticket's stays what it is.
    pub fn find(
        config: &Config,
        ticket: &JoinTicket,
        places: &DataDirectory,
    ) -> Result<Option<Self>, form::Error> {
        let known = Identity::load(&places.data_dir, &config.node.name);
        let Some(identity) = known.map_err(form::Error::Identity)? else {
            return Ok(None);
        };
        let credentials = Credentials::load(&places.tls).map_err(form::Error::Credentials)?;
        let authority = credentials.map(|own| form::fingerprint(&own.authority_pem));
        if authority.transpose()? != Some(ticket.ca_fingerprint) {
            return Err(refusal(&identity, config));
        }
        stored_format::prepare(config)
            .map_err(|error| form::Error::Former(Error::Format(error)))?;
        let lock = ExecutorLock::take(&places.executor_lock());
        let alone = lock.map_err(|error| form::Error::Former(Error::Runs(error)))?;
        Ok(Some(Self {
            identity,
            _alone: alone,
        }))
    }

    /// The cluster has not removed it.
    pub fn refusal(&self, config: &Config) -> form::Error {
        refusal(&self.identity, config)
    }

    /// Once the cluster has admitted this host as `member`. May be repeated.
    pub fn forget(self, member: MemberId, places: &DataDirectory) -> Result<(), Error> {
        // An earlier try got as far as this, and the store may have grown since.
        if self.identity.member == member {
            return Ok(());
        }
        let file = LedgerFile::new(&places.ledger, &places.supervisor);
        let ledger = file.load(&self.identity.node).map_err(Error::Ledger)?;
        let saved = file.save(&ledger.of_new_member());
        saved.map_err(Error::Store)?;
        match fs::remove_dir_all(&places.raft) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                Err(Error::Store(at("remove", &places.raft)(error)))
            }
            _ => Ok(()),
        }
    }
}

/// Says again and again what a person has to do about a store that is an older copy of itself; the host's own work
/// goes on as without quorum.
pub async fn name_the_way_out(mut participation: watch::Receiver<Participation>, node: NodeName) {
    let outdated = |now: &Participation| *now == Participation::Outdated;
    while participation.wait_for(outdated).await.is_ok() {
        tracing::error!(
            "this member was restored from an older copy and no longer takes part in Raft; the other \
             members have the missing entries. To rejoin, run `aegis-updates cluster remove {node}` \
             and `aegis-updates cluster join-token` on another member. Then stop this daemon, run \
             `aegis-updates cluster join --join-token-file FILE` here, and start the daemon again"
        );
        sleep(SAY_AGAIN).await;
    }
}

fn refusal(identity: &Identity, config: &Config) -> form::Error {
    form::Error::Member {
        cluster: identity.cluster.clone(),
        node: identity.node.clone(),
        data_dir: config.node.data_dir.clone(),
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Runs(error) => write!(
                f,
                "stop the daemon on this host before rejoining; the database will keep running ({error})"
            ),
            Self::Ledger(error) => error.fmt(f),
            Self::Format(error) => error.fmt(f),
            Self::Store(error) => write!(f, "{error}: {}", error.source),
        }
    }
}

impl std::error::Error for Error {}
