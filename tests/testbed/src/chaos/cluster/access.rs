//! What a client of the chaos cluster needs: addresses, a token, and the databases' real versions.

use std::collections::BTreeMap;

use aegis_updates_cluster::state_machine::commands::CreateToken;
use aegis_updates_model::access::principal::Role;
use aegis_updates_model::access::secret::Secret;
use aegis_updates_model::access::token::Permission;

use super::{Cluster, Error, NodeName};

const TOKEN_TTL_MS: u64 = 30 * 86_400_000;

impl Cluster {
    /// Returns the URL of each member's HTTP API. A restart keeps it, and a partition does not block it.
    pub fn urls(&self) -> BTreeMap<NodeName, String> {
        self.hosts
            .values()
            .filter_map(|it| Some((it.name.clone(), format!("http://{}", it.api?))))
            .collect()
    }

    /// Returns an administrator's token for the HTTP API.
    pub fn token(&self) -> &str {
        &self.token
    }

    /// Returns the version that each database runs, or `None` while it is stopped. This asks no daemon.
    pub fn versions(&self) -> BTreeMap<NodeName, Option<String>> {
        self.harness.fleet.with(|hosts| {
            let processes = hosts
                .all
                .iter()
                .map(|(name, it)| (name.clone(), it.host.model.running.as_ref()));
            processes
                .map(|(name, process)| (name, process.map(|it| it.version.clone())))
                .collect()
        })
    }

    pub(super) async fn create_token(&self) -> Result<(), Error> {
        let create = CreateToken {
            id: "admin".to_owned(),
            hash: Secret::from(self.token()).hash(),
            grants: Permission::Role(Role::Admin),
            ttl_ms: TOKEN_TTL_MS,
            key: None,
        };
        self.submit(create.into()).await.map(drop)
    }
}
