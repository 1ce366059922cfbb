//! Raises the cluster version, which determines the commands and stored formats that members may
//! use.
//!
//! Only an operator raises it, and only once every member is known to support the new version,
//! because a daemon that does not would exit. It is never lowered, because data written at the new
//! version remains.

use std::collections::BTreeMap;

use aegis_updates_model::base::ids::NodeName;
use aegis_updates_model::base::version;
use serde::{Deserialize, Serialize};

use crate::journal::fact::Fact;
use crate::state_machine::apply::Context;
use crate::state_machine::commands::{Apply, Proposer};
use crate::state_machine::refusal::{Refusal, UnsupportedMember};
use crate::state_machine::state::{Reply, State};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RaiseVersion {
    /// The target version. Defaults to the newest that any member supports.
    pub to: Option<version::Cluster>,
    /// The versions that each daemon supports, for the members that the leader saw within the last
    /// `HEALTH_AGE_MAX`.
    pub supported: BTreeMap<NodeName, version::Supported>,
}

impl Apply for RaiseVersion {
    fn proposer(&self) -> Proposer<'_> {
        Proposer::Client
    }

    fn apply(&self, state: &mut State, context: &mut Context<'_>) -> Result<Reply, Refusal> {
        let Self { to, supported } = self;
        let current = state.head.version;
        if *to == Some(current) {
            return Ok(Reply::Unchanged);
        }
        // A joining member may not be in the state yet, so its supported versions are unknown.
        if state.head.membership.is_changing() {
            return Err(Refusal::MembershipChanging);
        }
        let newest = supported.values().map(|range| range.newest).max();
        let requested = to.or(newest).unwrap_or(current);
        if requested < current {
            return Err(Refusal::ClusterVersion {
                asked: requested,
                current,
            });
        }
        let as_unsupported = |node: &NodeName| {
            let supports = supported.get(node).copied();
            let is_supported = supports.is_some_and(|range| range.includes(requested));
            (!is_supported).then(|| UnsupportedMember {
                node: node.clone(),
                supports,
            })
        };
        let members: Vec<_> = state.nodes.keys().filter_map(as_unsupported).collect();
        if !members.is_empty() {
            let version = requested;
            return Err(Refusal::VersionUnsupported { version, members });
        }
        if requested == current {
            return Ok(Reply::Unchanged);
        }
        state.head.version = requested;
        context.facts.push(Fact::VersionRaised {
            from: current,
            to: requested,
        });
        Ok(Reply::Done)
    }
}

#[cfg(test)]
mod tests {
    use aegis_updates_model::access::principal::Principal;
    use aegis_updates_model::base::ids::MemberId;
    use aegis_updates_model::base::version::{Cluster, Supported};

    use super::*;
    use crate::state_machine::commands::{Change, FormCluster, Settings};
    use crate::state_machine::submission::Position;

    /// Runs `action` with the context of an arbitrary log entry. Returns its result and the journal
    /// events that it recorded.
    fn with_context<T>(action: impl FnOnce(&mut Context<'_>) -> T) -> (T, Vec<Fact>) {
        let actor = Principal::Member {
            member: MemberId(1),
        };
        let mut context = Context {
            position: Position {
                index: 9,
                term: 1,
                leader: MemberId(1),
            },
            actor: &actor,
            reason: None,
            facts: Vec::new(),
        };
        let result = action(&mut context);
        (result, context.facts)
    }

    /// Returns a cluster with two nodes, `a` and `b`.
    fn two_node_cluster() -> State {
        let mut state = State::default();
        let form_command = FormCluster {
            cluster: "c".to_owned(),
            node: "a".parse().unwrap(),
            member: MemberId(1),
            address: String::new(),
            api: String::new(),
            peer: String::new(),
            zone: None,
            key: None,
            observe_only: false,
            settings: Settings {
                quorum_loss_grace_ms: 1,
                voters_max: 3,
                ..Settings::default()
            },
            token: None,
            version: None,
        };
        with_context(|context| form_command.apply(&mut state, context))
            .0
            .unwrap();
        let mut other = state.nodes.values().next().unwrap().clone();
        other.name = "b".parse().unwrap();
        state.nodes.insert(other);
        state
    }

    /// Builds `RaiseVersion::supported` from pairs of a node name and its newest supported version.
    fn supports(newest: &[(&str, u32)]) -> BTreeMap<NodeName, Supported> {
        let to_entry = |(name, newest): &(&str, u32)| {
            let supported = Supported {
                oldest: Cluster(1),
                newest: Cluster(*newest),
            };
            (name.parse().unwrap(), supported)
        };
        newest.iter().map(to_entry).collect()
    }

    fn apply_raise(
        state: &mut State,
        to: Option<u32>,
        newest: &[(&str, u32)],
    ) -> (Result<Reply, Refusal>, Vec<Fact>) {
        let raise = RaiseVersion {
            to: to.map(Cluster),
            supported: supports(newest),
        };
        with_context(|context| raise.apply(state, context))
    }

    #[test]
    fn raise_requires_support_from_every_member() {
        // In each case, a member has not reported or does not support the target version.
        for (to, newest) in [
            (None, &[("a", 2)][..]),
            (Some(2), &[("a", 2)]),
            (None, &[("a", 2), ("b", 1)]),
            (Some(2), &[("a", 2), ("b", 1)]),
            (Some(3), &[("a", 2), ("b", 2)]),
            (Some(2), &[]),
            (None, &[]),
        ] {
            let mut state = two_node_cluster();
            let (result, facts) = apply_raise(&mut state, to, newest);
            let refused = matches!(result, Err(Refusal::VersionUnsupported { .. }));
            assert!(refused, "{to:?} {newest:?}: {result:?}");
            assert_eq!((state.head.version, facts), (Cluster(1), Vec::new()));
        }
        // The raise succeeds once both support it. Repeating it needs no reports.
        let mut state = two_node_cluster();
        let (result, _) = apply_raise(&mut state, Some(2), &[("a", 2), ("b", 3)]);
        assert_eq!((result, state.head.version), (Ok(Reply::Done), Cluster(2)));
        let repeated = apply_raise(&mut state, Some(2), &[]);
        assert_eq!(repeated, (Ok(Reply::Unchanged), Vec::new()));
    }

    #[test]
    fn raise_defaults_to_newest_version_and_never_lowers() {
        let mut state = two_node_cluster();
        let all = [("a", 3), ("b", 3)];
        let (result, facts) = apply_raise(&mut state, None, &all);
        assert_eq!(result, Ok(Reply::Done));
        let (from, to) = (Cluster(1), Cluster(3));
        assert_eq!(facts, [Fact::VersionRaised { from, to }]);
        assert_eq!(apply_raise(&mut state, None, &all).0, Ok(Reply::Unchanged));
        let (requested, current) = (Cluster(2), Cluster(3));
        let lower = apply_raise(&mut state, Some(2), &all).0;
        assert_eq!(
            lower,
            Err(Refusal::ClusterVersion {
                asked: requested,
                current
            })
        );
    }

    #[test]
    fn raise_is_rejected_during_membership_change() {
        let mut state = two_node_cluster();
        let member = MemberId(3);
        state.head.membership.open_change = Some(Change::Add { member });
        let result = apply_raise(&mut state, None, &[("a", 2), ("b", 2)]).0;
        assert_eq!(result, Err(Refusal::MembershipChanging));
    }
}
