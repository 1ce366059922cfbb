//! `cluster recover`: after a majority of the members was lost for good, the cluster goes on from this host alone. Every
//! step may be repeated; the file that says who this host is comes last.

use std::net::{TcpStream, ToSocketAddrs as _};
use std::time::Duration;

use aegis_updates_core::base::address::host_of;
use aegis_updates_host::lock::ExecutorLock;
use aegis_updates_raft::fatal::Fatal;
use aegis_updates_raft::pki::{self, Authority, Credentials, Request};
use aegis_updates_raft::store::{Presence, Store};

use super::data_directory::DataDirectory;
use super::form::wall_now;
use super::identity::Identity;
use super::stored_format;
use crate::config::Config;

/// A host that is off says nothing.
const ANSWER_MAX: Duration = Duration::from_secs(2);

pub struct Survivor {
    next: Identity,
    places: DataDirectory,
    authority: Authority,
    credentials: Credentials,
    /// `None`: an earlier try got as far as this.
    store: Option<Store>,
    host: String,
    /// No daemon runs here while it is held.
    _alone: ExecutorLock,
}

impl Survivor {
    /// Changes nothing, apart from migrating a data directory in stored format 1. Blocking.
    pub fn find(config: &Config) -> Result<Self, String> {
        stored_format::prepare(config).map_err(|error| error.to_string())?;
        let places = DataDirectory::of(config);
        let known = Identity::load(&places.data_dir, &config.node.name);
        let Some(identity) = known.map_err(|error| error.to_string())? else {
            let path = places.data_dir.display();
            return Err(format!(
                "this host is not a member of a cluster (no member identity in {path})"
            ));
        };
        let lock = ExecutorLock::take(&places.executor_lock());
        let alone = lock.map_err(|error| {
            format!("stop the daemon on this host first; the database will keep running ({error})")
        })?;
        let failed = |error: pki::Error| error.to_string();
        let credentials = Credentials::load(&places.tls).map_err(failed)?;
        let credentials = credentials.ok_or("this member's certificate is missing")?;
        // While a CA is being replaced there may be two, and one of them may not be trusted here yet.
        let mut held = Authority::load(&places.tls).map_err(failed)?.into_iter();
        let authority = held.find(|held| credentials.trusts(held)).ok_or(
            "this host was never a voter, so it does not have the CA key; recover from a host that was a voter",
        )?;
        let next = Identity {
            incarnation: identity.incarnation + 1,
            recovered: true,
            ..identity.clone()
        };
        let open = |identity: &Identity| {
            let fatal = Fatal::new(|reason| tracing::error!(reason, "the Raft store failed"));
            Store::open(&places.raft, identity.store(), Presence::MustExist, fatal)
        };
        let store = match open(&identity) {
            Ok(store) => Some(store),
            Err(_) if open(&next).is_ok() => None,
            Err(error) => return Err(error.to_string()),
        };
        Ok(Self {
            next,
            authority,
            credentials,
            store,
            host: host_of(&config.listen.members_address()),
            _alone: alone,
            places,
        })
    }

    pub fn cluster(&self) -> &str {
        &self.next.cluster
    }

    /// Members that listen, where they and this one would be a majority: then nothing is lost, and going on alone would make
    /// a second cluster. Blocking.
    pub fn others(&self) -> Vec<String> {
        let membership = self
            .store
            .as_ref()
            .and_then(|store| store.newest_membership().ok());
        let membership = membership.unwrap_or_default();
        let voters = membership.voter_ids();
        let others = voters.iter().filter(|id| **id != self.next.member.0);
        let nodes = others.filter_map(|id| membership.nodes.get(id));
        let listens = |address: &str| {
            let found = address
                .to_socket_addrs()
                .ok()
                .and_then(|mut all| all.next());
            found.is_some_and(|found| TcpStream::connect_timeout(&found, ANSWER_MAX).is_ok())
        };
        let there = nodes.filter(|node| listens(&node.peer_addr));
        let there: Vec<String> = there.map(|node| node.name.clone()).collect();
        match (there.len() + 1) * 2 > voters.len() && !there.is_empty() {
            true => there,
            false => Vec::new(),
        }
    }

    /// The newest entry that this host holds, by which survivors are compared.
    pub fn newest(&self) -> Option<(u64, u64)> {
        self.store.as_ref()?.newest()
    }

    /// There is no way back from here. Blocking.
    pub fn go_on(self) -> Result<(), String> {
        if let Some(store) = self.store {
            store.recover().map_err(|error| error.to_string())?;
        }
        let tls = &self.places.tls;
        let failed = |error: pki::Error| error.to_string();
        let request = Request::again(&self.credentials).map_err(failed)?;
        let (group, member) = (self.next.store().group(), self.next.member.0);
        let certificate_pem = self
            .authority
            .issue(&request.csr_pem, &group, member, &[self.host], wall_now())
            .map_err(failed)?;
        let credentials = Credentials {
            certificate_pem,
            ..self.credentials
        };
        credentials.save(tls).map_err(failed)?;
        let saved = self.next.save(&self.places.data_dir);
        saved.map_err(|error| error.to_string())
    }
}
