//! A simulated intruder, which exercises invariant I23: unauthorized commands change nothing, and
//! secrets never leak. It replays commands under the wrong identity and submits URLs that contain a
//! secret. The checks are in `invariants::authorization`.

use aegis_updates_cluster::state_machine::commands::{ChangeSettings, Command};
use aegis_updates_model::access::principal::{Principal, Role};
use aegis_updates_model::plans::spec::{Release, Spec};

use super::World;
use super::log::Payload;
use crate::simulation::invariants::authorization;
use crate::simulation::invariants::authorization::SECRET;

/// The intruder picks from this many of the newest log entries.
const RECENT_ENTRIES: usize = 12;

impl World {
    pub fn intrude(&mut self) {
        if self.actor_random.percent(85) {
            self.replay_as_wrong_actor()
        } else {
            self.submit_url_with_secret()
        }
    }

    /// Replays a recent leader or host command as an administrator, or as a member that may not
    /// send it.
    fn replay_as_wrong_actor(&mut self) {
        let Some(leader) = self.log.leader.filter(|leader| self.is_awake(*leader)) else {
            return;
        };
        let recent_offsets = self.log.len().saturating_sub(RECENT_ENTRIES)..self.log.len();
        let (_, entry) = self.log.entry(
            self.actor_random
                .between(recent_offsets.start as u64, recent_offsets.end as u64 - 1)
                as usize,
        );
        let Payload::Submission(submission) = &entry.payload else {
            return;
        };
        let allowed_node = match authorization::allowed_proposer(&submission.command) {
            Some(authorization::AllowedProposer::Leader) => &self.member(leader).name,
            Some(authorization::AllowedProposer::Host(node)) => node,
            None => return,
        };
        let others = self
            .members
            .iter()
            .filter(|member| member.name != *allowed_node);
        let mut actors: Vec<Principal> = others
            .map(|member| Principal::Member { member: member.id })
            .collect();
        actors.push(Principal::Token {
            id: "mallory".to_owned(),
            role: Role::Admin,
        });
        let command = submission.command.clone();
        if let Some(actor) = self.actor_random.pick(&actors).cloned() {
            self.append(leader, actor, None, command);
        }
    }

    /// Submits a settings change or a plan whose URL has `SECRET` as its password or in its query.
    fn submit_url_with_secret(&mut self) {
        let url = if self.actor_random.percent(50) {
            format!("http://me:{SECRET}@origin/{{version}}")
        } else {
            format!("http://elsewhere/{{version}}?signature={SECRET}")
        };
        let command = if self.actor_random.percent(50) {
            Command::ChangeSettings(ChangeSettings {
                release_source: Some(url),
                ..ChangeSettings::default()
            })
        } else {
            Command::CreatePlan(Spec {
                release: Some(Release {
                    url,
                    ..self.config.releases[0].clone()
                }),
                drain_ms: None,
                nodes: None,
                strategy: self.config.strategy.clone(),
                data: Default::default(),
                kept_waits: Default::default(),
            })
        };
        self.submit("show a secret", command);
    }
}
