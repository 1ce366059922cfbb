//! Simulates the runbooks for a dead host and a lost quorum: `cluster remove`, `cluster join` of a
//! former member, and `cluster recover`. Each function returns false if its change does not commit.

use std::mem::swap;

use aegis_updates_cluster::state_machine::commands::{
    Change, Command, OpenMembership, RecoverCluster,
};
use aegis_updates_model::access::principal::Principal;
use aegis_updates_model::base::ids::MemberId;

use super::log::{Entry, Payload};
use super::{Event, World, bootstrap};

const ATTEMPTS_MAX: usize = 30;
const ATTEMPT_MS: u64 = 2_000;

impl World {
    /// Repeats `attempt` on the leader until `is_done`.
    fn repeat(
        &mut self,
        attempt: impl Fn(&mut Self, MemberId),
        is_done: impl Fn(&Self) -> bool,
    ) -> bool {
        (0..ATTEMPTS_MAX).any(|_| {
            if let Some(leader) = self.log.leader.filter(|it| self.leads(*it)) {
                attempt(self, leader);
            }
            self.run_until(ATTEMPT_MS, &is_done)
        })
    }

    fn set_voters(&mut self, voters: &[MemberId]) -> bool {
        let append = |world: &mut Self, leader| {
            let payload = Payload::Membership {
                voters: voters.to_vec(),
                members: voters.to_vec(),
                joint: false,
            };
            let entry = Entry {
                term: world.log.term,
                leader,
                appended_ms: world.now,
                payload,
                proposal_id: None,
            };
            world.log.append(entry, world.now);
        };
        self.repeat(append, |it| {
            it.oracle.state.head.membership.voters.iter().eq(voters)
        })
    }

    pub fn remove_member(&mut self, id: MemberId) -> bool {
        let change = Change::Remove {
            node: self.member(id).name.clone(),
            reachable: false,
        };
        let command = Command::from(OpenMembership { change });
        self.repeat(
            |world, _| {
                world.submit("dead host", command.clone());
            },
            |it| it.member(id).removed,
        )
    }

    /// Makes `survivor` the only voter. The other hosts must be off.
    pub fn recover_from(&mut self, survivor: MemberId) -> bool {
        self.crash_daemon(survivor, self.now + ATTEMPT_MS);
        self.log.voters = [survivor].into();
        self.log.mark_stored(survivor, self.log.len());
        let incarnation = |it: &Self| {
            it.oracle
                .state
                .head
                .cluster
                .as_ref()
                .map_or(0, |it| it.incarnation)
        };
        let command = RecoverCluster {
            node: self.member(survivor).name.clone(),
            incarnation: incarnation(self) + 1,
        };
        let propose = |world: &mut Self, member| {
            world.append(
                member,
                Principal::Member { member },
                None,
                command.clone().into(),
            );
        };
        self.set_voters(&[survivor])
            && self.repeat(propose, |it| incarnation(it) == command.incarnation)
    }

    /// Joins the host of a removed member under its old name, and boots it.
    pub fn rejoin(&mut self, former: MemberId) -> bool {
        let (number, name) = (self.members.len(), self.member(former).name.clone());
        let mut member = bootstrap::member(number, self.config.initial_binary);
        let (id, old) = (member.id, self.member_mut(former));
        // The former member keeps an unused name and an empty host.
        swap(&mut member.name, &mut old.name);
        swap(&mut member.host, &mut old.host);
        member.agent.disk = old.agent.disk.clone().reset_for_new_member();
        (member.boot_count, member.off_until_ms) = (old.boot_count, Some(u64::MAX));
        self.members.push(member);
        self.truth.host(id).starts = self.truth.host(former).starts.clone();
        let join = |world: &mut Self, leader| {
            for (actor, command) in world.join_commands(number, name.clone()) {
                world.append(leader, actor, None, command);
            }
        };
        if !self.repeat(join, |it| it.oracle.state.nodes.contains_key(&name)) {
            return false;
        }
        self.repair_host(id);
        self.schedule(self.now, Event::DaemonStep(id));
        self.schedule(self.now, Event::Sample(id));
        let voters = Vec::from_iter(self.log.voters.iter().copied().chain([id]));
        self.set_voters(&voters)
    }
}
