//! The `[database.http]` table of the host's configuration, and its validation.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use super::condition::is_pointer;
use super::{Capacity, Counter, Endpoint, MemberPointers, MinFollowers, RestartGuard};
use crate::adapter::Error;

/// The `[database.http]` table: the endpoints that the generic HTTP adapter calls.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct HttpSettings {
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
    /// Whether an update continues after a failed transfer.
    #[serde(default)]
    pub transfer_optional: bool,
    /// Called on the other followers after a transfer, to point them at the successor.
    pub follow_leader: Option<Endpoint>,
    /// Called on the leader and every follower after a transfer, to persist their roles.
    pub save_role: Option<Endpoint>,
    /// Called on the leader to cancel a transfer that hangs.
    pub abort_transfer: Option<Endpoint>,
    /// Must succeed on a member before it is made the leader.
    pub promotable: Option<Endpoint>,
    /// Keeps a member from being made the leader if its memory limit is too low for the data.
    pub capacity: Option<Capacity>,
    /// Whether the node that led before a plan takes the leadership back when the plan ends.
    #[serde(default)]
    pub hand_back: bool,
    /// Keeps aegis-updates from restarting a crashed leader while a peer has data.
    pub restart_guard: Option<RestartGuard>,
    /// Warns if the leader refuses writes while one follower is down.
    pub min_followers: Option<MinFollowers>,
    /// Set-ups that block plans, by name. Each condition holds if the database uses that set-up.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub unsupported: BTreeMap<String, Endpoint>,
    /// A JSON Pointer to the group's ID in the `leader` response.
    pub cluster_id_pointer: Option<String>,
    /// A JSON Pointer to a value in the `leader` response that is true if the member does not vote.
    pub learner_pointer: Option<String>,
    /// Lists the members of a group that needs a majority.
    pub members: Option<Endpoint>,
    pub member_pointers: Option<MemberPointers>,
    /// Reports the oldest version that can run in the group.
    pub min_version: Option<Endpoint>,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub min_version_pointer: String,
    /// Reports the active alarms.
    pub alarm: Option<Endpoint>,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub alarm_pointer: String,
    /// A file of `NAME=value` lines for the environment of commands.
    pub environment_file: Option<PathBuf>,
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

impl HttpSettings {
    /// Returns every configured endpoint.
    pub fn endpoints_mut(&mut self) -> impl Iterator<Item = &mut Endpoint> {
        let optional = [
            &mut self.version,
            &mut self.caught_up,
            &mut self.leader,
            &mut self.transfer_leadership,
            &mut self.follow_leader,
            &mut self.save_role,
            &mut self.abort_transfer,
            &mut self.promotable,
            &mut self.members,
            &mut self.min_version,
            &mut self.alarm,
            &mut self.drain,
            &mut self.undrain,
            &mut self.flush,
            &mut self.safe_to_stop,
            &mut self.delegate,
            &mut self.backup,
        ];
        optional
            .into_iter()
            .flatten()
            .chain([&mut self.health])
            .chain(self.restart_guard.as_mut().map(|it| &mut it.empty))
            .chain(self.min_followers.as_mut().map(|it| &mut it.required))
            .chain(self.unsupported.values_mut())
    }

    fn validate_pointers(&self) -> Result<(), Error> {
        let mut pointers = vec![
            ("version_pointer", Some(&self.version_pointer)),
            ("member_id_pointer", self.member_id_pointer.as_ref()),
            ("cluster_id_pointer", self.cluster_id_pointer.as_ref()),
            ("learner_pointer", self.learner_pointer.as_ref()),
            ("min_version_pointer", Some(&self.min_version_pointer)),
            ("alarm_pointer", Some(&self.alarm_pointer)),
        ];
        if let Some(it) = &self.member_pointers {
            let all = [&it.list, &it.id, &it.address]
                .into_iter()
                .chain(&it.name)
                .chain(&it.learner);
            pointers.extend(all.map(|pointer| ("member_pointers", Some(pointer))));
        }
        if let Some(it) = &self.restart_guard {
            pointers.push(("restart_guard", Some(&it.offset_pointer)));
        }
        if let Some(it) = &self.capacity {
            let all = [&it.limit_pointer, &it.used_pointer];
            pointers.extend(all.map(|pointer| ("capacity", Some(pointer))));
        }
        if let Some(it) = &self.min_followers {
            let all = [&it.required_pointer, &it.current_pointer];
            pointers.extend(all.map(|pointer| ("min_followers", Some(pointer))));
        }
        for (setting, pointer) in pointers {
            if pointer.is_some_and(|it| !is_pointer(it)) {
                let why = "must start with a slash".to_owned();
                return Err(Error::BadSetting { setting, why });
            }
        }
        Ok(())
    }

    pub(super) fn validate(&self) -> Result<(), Error> {
        self.validate_pointers()?;
        let transfer = self.transfer_leadership.as_ref();
        let has_successor = transfer.is_some_and(Endpoint::names_successor);
        let rules = [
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
            (
                self.members.is_none()
                    || (self.member_pointers.is_some()
                        && self.member_id_pointer.is_some()
                        && self.leader.is_some()),
                "members",
                "needs `member_pointers`, `member_id_pointer` and `leader` to be set too",
            ),
            (
                self.leader.is_some()
                    || (self.cluster_id_pointer.is_none() && self.learner_pointer.is_none()),
                "leader",
                "is required with `cluster_id_pointer` or `learner_pointer`",
            ),
            (
                self.caught_up.is_some() || (self.min_version.is_none() && self.alarm.is_none()),
                "caught_up",
                "is required with `min_version` or `alarm`",
            ),
            (
                has_successor || (self.follow_leader.is_none() && self.save_role.is_none()),
                "transfer_leadership",
                "must name a successor if `follow_leader` or `save_role` is set",
            ),
            (
                self.follow_leader.is_none() || self.cluster_id_pointer.is_some(),
                "follow_leader",
                "needs `cluster_id_pointer`, because a member of another cluster would lose its data",
            ),
        ];
        let mut rules = rules.into_iter().chain(self.fixed_leader_rules());
        if let Some((_, setting, why)) = rules.find(|(holds, ..)| !holds) {
            return Err(Error::BadSetting {
                setting,
                why: why.to_owned(),
            });
        }
        self.clone()
            .endpoints_mut()
            .try_for_each(|endpoint| endpoint.validate())?;
        self.validate_inventory()
    }

    /// Returns the rules for the keys of a database without elections: whether each holds, its key
    /// and its message.
    fn fixed_leader_rules(&self) -> [(bool, &'static str, &'static str); 6] {
        let reaches_peers = |it: &Option<Endpoint>| it.iter().all(Endpoint::can_reach_peers);
        let has_successor = self
            .transfer_leadership
            .iter()
            .any(Endpoint::names_successor);
        [
            (
                has_successor
                    || (self.abort_transfer.is_none()
                        && self.promotable.is_none()
                        && self.capacity.is_none()
                        && !self.hand_back),
                "transfer_leadership",
                "must name a successor if `abort_transfer`, `promotable`, `capacity` or `hand_back` is set",
            ),
            (
                !self.hand_back
                    || (self.cluster_id_pointer.is_some()
                        && reaches_peers(&self.transfer_leadership)
                        && reaches_peers(&self.abort_transfer)),
                "hand_back",
                "needs `cluster_id_pointer`, and `{address}` or `{host}` in the commands `transfer_leadership` and `abort_transfer`",
            ),
            (
                reaches_peers(&self.promotable),
                "promotable",
                "needs `{address}` or `{host}` to reach another member",
            ),
            (
                self.leader.is_some()
                    || (self.restart_guard.is_none() && self.min_followers.is_none()),
                "leader",
                "is required with `restart_guard` or `min_followers`",
            ),
            (
                self.restart_guard.iter().all(|it| {
                    it.empty.condition.is_some()
                        && it.empty.can_reach_peers()
                        && self.health.can_reach_peers()
                }),
                "restart_guard",
                "needs a `condition` in `empty`, and `{address}` or `{host}` in the commands `empty` and `health`",
            ),
            (
                self.unsupported.values().all(|it| it.condition.is_some()),
                "unsupported",
                "needs a `condition` in each probe",
            ),
        ]
    }

    fn validate_inventory(&self) -> Result<(), Error> {
        for (model, counter) in &self.inventory {
            let invalid = |why: &str| Error::BadSetting {
                setting: "inventory",
                why: format!("has an invalid model `{model}`: {why}"),
            };
            counter
                .validate(model)
                .map_err(|why| invalid(&format!("{why:#}")))?;
            if counter.listing.is_some() {
                return Err(invalid("`listing` applies only to the `aegis` adapter"));
            }
            for url in counter.urls() {
                Endpoint::get(url.clone()).validate()?;
            }
        }
        Ok(())
    }
}
