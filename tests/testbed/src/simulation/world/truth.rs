//! What really happened, in virtual real time, seen by nobody in the world: which database served when, who
//! stopped it, which act ran. The invariants that the log cannot judge rest on it.

use std::collections::BTreeMap;

use aegis_updates_core::base::digest::Digest;
use aegis_updates_core::base::duration::Millis;
use aegis_updates_core::base::ids::{Generation, MemberId};
use aegis_updates_core::host_machine::{Phase, Work};

use super::member::Member;
use crate::rules::{i07, i08};
use crate::simulation::invariants::programs;
use crate::simulation::invariants::programs::Verdict;

#[derive(Debug, Clone, Default)]
pub struct Seen {
    /// At the host's last look its database was healthy.
    pub healthy_at_last_look: bool,
    /// And it was at the last look before the act that now runs was begun: that one the act rests on.
    pub healthy_when_told: bool,
    /// Its daemon took it from traffic, and it has not served since.
    pub down_by_plan: bool,
    down_since_ms: u64,
    /// When its database was last stopped by us, and when its peers last heard it.
    pub stopped_ms: u64,
    pub heard_ms: u64,
    /// When it last took clients.
    pub served_ms: u64,
    /// Since when it could know that its drain is over.
    pub overdue_ms: Option<u64>,
    /// What its checks said last, and of which generation.
    pub checked: Option<(Generation, Verdict)>,
    /// In this generation a hook failed, and its database has looked healthy ever since.
    pub hook_failed: Option<Generation>,
    /// When it last asked for leave to restart its database, and when clients last came back.
    pub asked_ms: u64,
    pub ready_ms: u64,
    /// The newest generation that it answered.
    pub answered: Generation,
    /// The newest of which it knew the answer, and for how long that was to serve before. Somebody may ask for more time
    /// before anybody hears the answer.
    decided: Generation,
    pub soak: Millis,
    /// Every start by us: when, and of what.
    pub starts: Vec<(u64, Digest)>,
    pub newest_acting: Generation,
    pub swaps: BTreeMap<(Generation, Digest), u32>,
    pub stops: BTreeMap<Generation, u32>,
}

#[derive(Debug, Default)]
pub struct Truth {
    pub hosts: BTreeMap<MemberId, Seen>,
    /// Those down by plan when the most ever were.
    pub down_most: Vec<MemberId>,
    pub wrong: Vec<(&'static str, String)>,
    /// When the voters last had a quorum, and for how long they had none, and until when.
    quorum_ms: u64,
    gaps: Vec<(u64, u64)>,
}

/// Two beats further apart than this had no quorum between them.
const BEAT_MAX_MS: u64 = 150;
/// A loss is judged by the next entries, a few ticks later at most.
const LATELY_MS: u64 = 10_000;

impl Truth {
    pub fn host(&mut self, id: MemberId) -> &mut Seen {
        self.hosts.entry(id).or_default()
    }

    /// The voters have a quorum now. Gives the longest time without one that ended lately.
    pub fn quorum(&mut self, now_ms: u64) -> u64 {
        if now_ms - self.quorum_ms > BEAT_MAX_MS {
            self.gaps.push((now_ms - self.quorum_ms, now_ms));
        }
        self.quorum_ms = now_ms;
        let lately = self
            .gaps
            .iter()
            .filter(|(_, end_ms)| now_ms - end_ms <= LATELY_MS);
        lately.map(|(gap_ms, _)| *gap_ms).max().unwrap_or(0)
    }

    pub fn looked(&mut self, id: MemberId, healthy: bool) {
        let host = self.host(id);
        host.healthy_at_last_look = healthy;
        host.hook_failed.take_if(|_| !healthy);
    }

    /// When this host's database was last stopped by us, and when its peers last heard it.
    pub fn stopped_and_heard_ms(&self, id: MemberId) -> (u64, u64) {
        let seen = self.hosts.get(&id);
        seen.map_or((0, 0), |seen| (seen.stopped_ms, seen.heard_ms))
    }

    /// A daemon changed whether its database takes traffic.
    pub fn traffic(&mut self, id: MemberId, members: &[Member], now_ms: u64, away: bool) {
        let member = members.iter().find(|member| member.id == id);
        let work = member.and_then(|member| member.agent.disk.work.as_ref());
        // What has ended is told later where nobody heard it before the host went down.
        let has_ended = work.is_some_and(|work| work.is_answered());
        let host = self.host(id);
        if !away && !has_ended {
            host.ready_ms = now_ms;
        }
        let served = host.healthy_at_last_look;
        self.turned(id, members, now_ms, (away, served));
    }

    pub fn decided(&mut self, id: MemberId, work: &Work) {
        let (host, intent) = (self.host(id), &work.intent);
        if std::mem::replace(&mut host.decided, intent.generation) == intent.generation {
            return;
        }
        host.soak = intent.deadlines.soak;
        let checked = host.checked.filter(|(of, _)| *of == intent.generation);
        if let Phase::Answered { answer, .. } = &work.phase {
            let judged = programs::answered(answer, checked.map(|(_, verdict)| verdict));
            self.judged("checks", id, judged);
        }
    }

    pub fn asked(&mut self, id: MemberId, now_ms: u64) {
        self.host(id).asked_ms = now_ms;
    }

    /// The act that its daemon runs did.
    pub fn traffic_by_act(&mut self, id: MemberId, members: &[Member], now_ms: u64, away: bool) {
        let served = self.host(id).healthy_when_told;
        self.turned(id, members, now_ms, (away, served));
    }

    fn turned(
        &mut self,
        id: MemberId,
        members: &[Member],
        now_ms: u64,
        (away, served): (bool, bool),
    ) {
        let seen = self.host(id);
        if away && served && !seen.down_by_plan {
            (seen.down_by_plan, seen.down_since_ms) = (true, now_ms);
        }
        let returned =
            |member: &Member| member.id == id && member.host.ready && !member.host.drained;
        let untouched = seen.stopped_ms < seen.down_since_ms;
        if !away && untouched && members.iter().any(returned) {
            // Whatever ails it now, the plan has let go of it and never stopped it.
            seen.down_by_plan = false;
        }
        self.beat(members, now_ms);
    }

    /// Looks at every database: one that serves is no longer down by anybody's plan.
    pub fn beat(&mut self, members: &[Member], now_ms: u64) {
        for member in members {
            let seen = self.hosts.entry(member.id).or_default();
            if member.host.is_heard(now_ms) {
                seen.heard_ms = now_ms;
            }
            if member.host.serves(now_ms) {
                (seen.down_by_plan, seen.served_ms) = (false, now_ms);
            }
        }
        if self.down_by_plan().count() > self.down_most.len() {
            self.down_most = self.down_by_plan().collect();
        }
    }

    pub fn down_by_plan(&self) -> impl Iterator<Item = MemberId> {
        self.hosts
            .iter()
            .filter(|(_, seen)| seen.down_by_plan)
            .map(|(id, _)| *id)
    }

    /// An operator took a host's place in the budget away on their own word.
    pub fn written_off(&mut self, id: MemberId) {
        self.host(id).down_by_plan = false;
    }

    pub fn act_starts(&mut self, id: MemberId, generation: Generation, running: Option<u64>) {
        let seen = self.host(id);
        seen.healthy_when_told = seen.healthy_at_last_look;
        let judged = i07::acts(generation, seen.newest_acting, running);
        seen.newest_acting = seen.newest_acting.max(generation);
        if let Err(detail) = judged {
            self.wrong.push(("I7", format!("member {id}: {detail}")));
        }
    }

    /// A rename with effect.
    pub fn swapped(&mut self, id: MemberId, generation: Generation, to: Digest, alone: bool) {
        let times = self.host(id).swaps.entry((generation, to)).or_default();
        *times += 1;
        let judged = i08::once("swap", *times, 1, alone);
        self.judged("I8", id, judged);
    }

    /// A stop of a living process, with effect.
    pub fn stopped(
        &mut self,
        id: MemberId,
        now_ms: u64,
        generation: Generation,
        allowed: u32,
        alone: bool,
    ) {
        self.host(id).stopped_ms = now_ms;
        let judged = programs::stopped(self.host(id).hook_failed == Some(generation));
        self.judged("hooks", id, judged);
        let times = self.host(id).stops.entry(generation).or_default();
        *times += 1;
        let judged = i08::once("stop", *times, allowed, alone);
        self.judged("I8", id, judged);
    }

    pub fn judged(&mut self, invariant: &'static str, id: MemberId, judged: Result<(), String>) {
        if let Err(detail) = judged {
            self.wrong
                .push((invariant, format!("member {id}: {detail}")));
        }
    }

    pub fn started(&mut self, id: MemberId, now_ms: u64, what: Digest) {
        self.host(id).starts.push((now_ms, what));
    }
}
