//! Implements `cluster recover`, which makes this host the only voter after a majority of the
//! members is permanently lost.
//!
//! A recovery increments the cluster's incarnation number, which distinguishes the recovered
//! cluster from the old one, and issues this member a certificate for the new incarnation. Every
//! step can be repeated, and `member.json` is written last, so an interrupted recovery can be run
//! again.

use std::net::{TcpStream, ToSocketAddrs as _};
use std::time::Duration;

use aegis_updates_host_os::ExecutorLock;
use aegis_updates_model::base::address::host_of;
use aegis_updates_raft::fatal::Fatal;
use aegis_updates_raft::pki::{Authority, Credentials, Request};
use aegis_updates_raft::store::{Presence, Store};
use anyhow::Context as _;

use super::bootstrap::wall_now;
use super::data_directory::DataDirectory;
use super::identity::Identity;
use super::stored_format;
use crate::config::Config;

/// A host that is powered off never responds, so connection attempts need a timeout.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// The stopped member from which the cluster is recovered.
pub struct Survivor {
    /// The identity after recovery, with the next incarnation number.
    next_identity: Identity,
    dirs: DataDirectory,
    authority: Authority,
    credentials: Credentials,
    /// `None` if an interrupted attempt has already recovered the store.
    store: Option<Store>,
    /// The host name or IP address for this member's new certificate.
    host: String,
    /// Keeps a daemon from running on this host.
    _lock: ExecutorLock,
}

impl Survivor {
    /// Checks that this host can recover the cluster, and opens its Raft store. Changes nothing,
    /// apart from migrating a data directory that an older release wrote. Blocking.
    pub fn find(config: &Config) -> anyhow::Result<Self> {
        // This error's message already includes its cause.
        stored_format::prepare(config).map_err(anyhow::Error::msg)?;
        let dirs = DataDirectory::of(config);
        let (identity, held_lock) = Identity::lock_stopped(&dirs, &config.node.name)?;
        let credentials = Credentials::load(&dirs.tls)?;
        let credentials = credentials.context("this member's certificate is missing")?;
        // During a CA rotation there can be two CAs, and this host may not trust the new one yet.
        let mut authorities = Authority::load(&dirs.tls)?.into_iter();
        let authority = authorities.find(|authorities| credentials.trusts(authorities)).context(
            "this host was never a voter, so it does not have the CA key; recover from a host that was a voter",
        )?;
        let next = Identity {
            incarnation: identity.incarnation + 1,
            recovered: true,
            ..identity.clone()
        };
        let open_store = |identity: &Identity| {
            let fatal = Fatal::new(|reason| tracing::error!(reason, "the Raft store failed"));
            Store::open(&dirs.raft, identity.store(), Presence::MustExist, fatal)
        };
        let store = match open_store(&identity) {
            Ok(store) => Some(store),
            // An interrupted attempt has already moved the store to the next incarnation.
            Err(_) if open_store(&next).is_ok() => None,
            Err(error) => return Err(error.into()),
        };
        Ok(Self {
            next_identity: next,
            authority,
            credentials,
            store,
            host: host_of(&config.listen.members_address()),
            _lock: held_lock,
            dirs,
        })
    }

    pub fn cluster(&self) -> &str {
        &self.next_identity.cluster
    }

    /// Whether the members' histories differ. Such members form no quorum, even if reachable.
    pub fn is_diverged(&self) -> bool {
        self.store.as_ref().is_some_and(Store::is_diverged)
    }

    /// Returns the other reachable voters if they form a majority with this host, and otherwise an
    /// empty list. With such a majority, recovery is unnecessary and would create a second cluster.
    /// Blocking.
    pub fn reachable_majority(&self) -> Vec<String> {
        let membership = self
            .store
            .as_ref()
            .and_then(|store| store.newest_membership().ok());
        let membership = membership.unwrap_or_default();
        let voters = membership.voter_ids();
        let others = voters
            .iter()
            .filter(|id| **id != self.next_identity.member.0);
        let nodes = others.filter_map(|id| membership.nodes.get(id));
        let is_listening = |address: &str| {
            let socket_address = address
                .to_socket_addrs()
                .ok()
                .and_then(|mut resolved| resolved.next());
            socket_address.is_some_and(|socket_address| {
                TcpStream::connect_timeout(&socket_address, CONNECT_TIMEOUT).is_ok()
            })
        };
        let reachable = nodes.filter(|node| is_listening(&node.peer_addr));
        let reachable: Vec<String> = reachable.map(|node| node.name.clone()).collect();
        // The `+ 1` counts this host.
        if (reachable.len() + 1) * 2 > voters.len() && !reachable.is_empty() {
            reachable
        } else {
            Vec::new()
        }
    }

    /// Returns the term and index of the last log entry, by which an operator compares surviving
    /// hosts.
    pub fn last_entry(&self) -> Option<(u64, u64)> {
        self.store.as_ref()?.last_term_and_index()
    }

    /// Performs the recovery, which cannot be undone. Blocking.
    pub fn recover(self) -> anyhow::Result<()> {
        if let Some(store) = self.store {
            store.recover()?;
        }
        let tls = &self.dirs.tls;
        let request = Request::for_existing_key(&self.credentials)?;
        let (cluster_name, member) = (
            self.next_identity.store().certificate_cluster_name(),
            self.next_identity.member.0,
        );
        let certificate_pem = self.authority.issue(
            &request.csr_pem,
            &cluster_name,
            member,
            &[self.host],
            wall_now(),
        )?;
        let credentials = Credentials {
            certificate_pem,
            ..self.credentials
        };
        credentials.save(tls)?;
        Ok(self.next_identity.save(&self.dirs.data_dir)?)
    }
}
