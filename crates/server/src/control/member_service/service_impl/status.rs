//! Implements `StatusService` for `MemberService`: this member's Raft status, identity, readiness
//! and clock. Every value is local, so no leader is needed.

use std::collections::BTreeSet;

use aegis_updates_api::member::{Identity, RaftStatus};
use aegis_updates_cluster::advice::restores;
use aegis_updates_model::base::address::host_of;
use aegis_updates_model::base::ids::{MemberId, NodeName};
use aegis_updates_model::base::limits::{HEALTH_AGE_MAX, ISOLATED_AFTER};
use aegis_updates_raft::view::Role;

use crate::control::certificate_expiry::Expiries;
use crate::control::clock;
use crate::control::member_service::MemberService;
use crate::control::replica::millis;
use crate::control::service::{Readiness, StatusService};

impl StatusService for MemberService {
    fn consensus(&self) -> RaftStatus {
        let view = self.replica.consensus();
        // Raft keeps reporting the last leader after contact is lost, so hide it while this member
        // is isolated.
        let has_contact = self.replica.commit_age() < ISOLATED_AFTER.as_duration();
        let ids = |ids: BTreeSet<u64>| ids.into_iter().map(MemberId).collect();
        let state = self.replica.state();
        let callers = self.replica.member().removed_callers().into_iter();
        // A call is remembered for some seconds, during which its host can have joined again.
        let has_rejoined = |member: u64, address: &str| {
            let there = Vec::from_iter(
                state
                    .nodes
                    .values()
                    .filter(|it| host_of(&it.peer) == address),
            );
            there.iter().any(|it| {
                it.member.0 > member && (there.len() == 1 || !view.nodes.contains_key(&it.member.0))
            })
        };
        let removed_hosts = callers
            .filter(|(member, address)| !has_rejoined(*member, &address.to_string()))
            .filter(|(member, _)| state.node_of_member(MemberId(*member)).is_none())
            .map(|(_, address)| address.to_string())
            .collect();
        let names = |members: &BTreeSet<u64>| -> Vec<NodeName> {
            let nodes = members.iter().filter_map(|id| view.nodes.get(id));
            nodes.filter_map(|node| node.name.parse().ok()).collect()
        };
        let (node, outdated) = (&self.identity.node, self.replica.is_outdated());
        let history = self.replica.member().history();
        let restored = names(&history.restored);
        let halted = match history.diverged_at {
            Some(index) => Some(restores::diverged(
                node,
                &names(&history.conflicting),
                index,
                state.head.applied,
            )),
            // An outdated member does not know the current voters.
            None if outdated || restored.is_empty() => None,
            None => restores::lost_majority(node, &names(&view.voters), &restored),
        };
        // The earlier members may still have a quorum of their own. This does not set `removed`, which
        // would take the database of every other survivor out of rotation.
        let is_leaderless = self.replica.commit_age() > HEALTH_AGE_MAX.as_duration();
        let recovered_at = self.replica.member().recovered_at();
        let recovered_at = recovered_at.filter(|_| is_leaderless);
        let recovery = recovered_at.map(|address| restores::removed_by_recovery(node, &address));
        let halted = recovery.or(halted);
        let voters: Vec<u64> = view.voters.iter().copied().collect();
        RaftStatus {
            leader: view.leader.filter(|_| has_contact).map(MemberId),
            term: view.term,
            role: role_name(view.role).to_owned(),
            voters: ids(view.voters),
            learners: ids(view.learners),
            quorum_ack_age_ms: view.quorum_ack_age.map(millis),
            applied: view.last_applied.unwrap_or(0),
            changing: view.membership_changing,
            lost: self.replica.member().unreachable_reason(&voters),
            outdated,
            diverged: history.diverged_at.is_some(),
            restored,
            halted,
            removed: self.replica.is_removed(),
            removed_hosts,
        }
    }

    fn identity(&self) -> Identity {
        // The certificate authority may have been rotated since the daemon started.
        let issuer = self.key_store.issuer();
        Identity {
            ca_fingerprint: issuer.unwrap_or(self.identity.ca_fingerprint),
            ..self.identity.clone()
        }
    }

    fn certificate_expiries(&self) -> Expiries {
        self.key_store.expiries()
    }

    fn readiness(&self) -> Readiness {
        let view = self.replica.consensus();
        Readiness {
            database_ready: self.local_host.database_ready(),
            alive: view.running,
            member_ready: view.running && view.leader.is_some(),
        }
    }

    fn failed_receivers(&self) -> Vec<&'static str> {
        let failures = self.notification_failures.current(self.wall_ms());
        failures.into_iter().map(|(name, _)| name).collect()
    }

    fn wall_ms(&self) -> u64 {
        clock::wall_ms(&self.replica.clock().now())
    }
}

const fn role_name(role: Role) -> &'static str {
    match role {
        Role::Learner => "learner",
        Role::Follower => "follower",
        Role::Candidate => "candidate",
        Role::Leader => "leader",
        Role::Stopped => "stopped",
    }
}
