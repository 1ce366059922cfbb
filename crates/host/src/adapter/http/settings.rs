//! The `[database.http]` table of the host's configuration, and its validation.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use super::{Counter, Endpoint};
use crate::adapter::Error;

/// The `[database.http]` table: the endpoints that the generic HTTP adapter calls.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Settings {
    pub health: Endpoint,
    /// Reports the version. Defaults to `health`.
    pub version: Option<Endpoint>,
    /// A JSON Pointer (RFC 6901) to the version in that response.
    #[serde(default = "default_pointer")]
    pub version_pointer: String,
    /// Succeeds if the database has rejoined its replication group and has caught up.
    pub caught_up: Option<Endpoint>,
    /// Its condition holds if the database is the leader of that group.
    pub leader: Option<Endpoint>,
    /// Asks the leader to hand over. `{successor}` in the URL or body names a caught-up peer.
    pub transfer_leadership: Option<Endpoint>,
    /// A JSON Pointer to the value for `{successor}` in a peer's `leader` response. Defaults to the
    /// peer's node name.
    pub member_id_pointer: Option<String>,
    pub drain: Option<Endpoint>,
    pub undrain: Option<Endpoint>,
    /// If unset, the database is expected to flush when it stops.
    pub flush: Option<Endpoint>,
    /// Must succeed before the node's update starts.
    pub safe_to_stop: Option<Endpoint>,
    /// Asks the database to preserve client sessions for its next process. Used by `--in-flight
    /// delegate`.
    pub delegate: Option<Endpoint>,
    /// Asks the database to make a backup, for `--snapshot`. It must respond only when the backup
    /// is complete, with its name, if any, in `id` or `backup.id`.
    pub backup: Option<Endpoint>,
    /// A PEM file with a client certificate and its private key.
    pub client_certificate: Option<PathBuf>,
    /// The arguments used to test that a new binary can run on this host.
    #[serde(default = "default_probe")]
    pub probe_arguments: Vec<String>,
    /// How to count each data model. Without it, data is not checked.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub inventory: BTreeMap<String, Counter>,
}

fn default_pointer() -> String {
    "/version".to_owned()
}

fn default_probe() -> Vec<String> {
    vec!["--help".to_owned()]
}

impl Settings {
    /// Returns every configured endpoint.
    pub fn endpoints_mut(&mut self) -> impl Iterator<Item = &mut Endpoint> {
        let optional = [
            &mut self.version,
            &mut self.caught_up,
            &mut self.leader,
            &mut self.transfer_leadership,
            &mut self.drain,
            &mut self.undrain,
            &mut self.flush,
            &mut self.safe_to_stop,
            &mut self.delegate,
            &mut self.backup,
        ];
        optional.into_iter().flatten().chain([&mut self.health])
    }

    pub(super) fn validate(&self) -> Result<(), Error> {
        let is_pointer = |text: &String| text.starts_with('/');
        let rules = [
            (
                is_pointer(&self.version_pointer),
                "version_pointer",
                "must start with a slash, such as `/version`",
            ),
            (
                self.member_id_pointer.iter().all(is_pointer),
                "member_id_pointer",
                "must start with a slash",
            ),
            (
                self.leader.iter().all(|leader| leader.condition.is_some()),
                "leader",
                "needs a `condition`, because an error status does not prove that the database is a follower",
            ),
            (
                self.leader.is_none() || self.caught_up.is_some(),
                "leader",
                "needs `caught_up` to be set too",
            ),
            (
                self.transfer_leadership.is_none() || self.leader.is_some(),
                "transfer_leadership",
                "needs `leader` to be set too",
            ),
        ];
        if let Some((_, setting, why)) = rules.into_iter().find(|(holds, ..)| !holds) {
            return Err(Error::BadSetting {
                setting,
                why: why.to_owned(),
            });
        }
        self.clone()
            .endpoints_mut()
            .try_for_each(|endpoint| endpoint.validate())?;
        self.inventory
            .iter()
            .try_for_each(|(model, counter)| counter.validate(model))
    }
}
