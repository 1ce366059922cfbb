//! Records what actually happened on each host, in virtual time: when its database served, what
//! stopped it and which effects ran. The code under test cannot see this. It supports the
//! invariants that cannot be checked from the log.
//!
//! A generation is the per-node counter that identifies one instruction from the leader.

use std::collections::BTreeMap;

use aegis_updates_core::base::digest::Digest;
use aegis_updates_core::base::duration::Millis;
use aegis_updates_core::base::ids::{Generation, MemberId};
use aegis_updates_core::host_machine::{Phase, Work};

use super::member::Member;
use crate::rules::{i07, i08};
use crate::simulation::invariants::programs;
use crate::simulation::invariants::programs::Verdict;

/// The true history of one host.
#[derive(Debug, Clone, Default)]
pub struct Seen {
    /// The database was healthy at the host's last probe.
    pub healthy_at_last_look: bool,
    /// The database was healthy at the last probe before the current effect started, which is the
    /// probe that the effect relies on.
    pub healthy_when_told: bool,
    /// The daemon took the database out of rotation, and it has not served since.
    pub down_by_plan: bool,
    down_since_ms: u64,
    /// When the daemon last stopped the database.
    pub stopped_ms: u64,
    /// When its peers last saw the database.
    pub heard_ms: u64,
    /// When the database last served clients.
    pub served_ms: u64,
    /// Since when the host could have known that its drain expired.
    pub overdue_ms: Option<u64>,
    /// The generation and verdict of the last post-soak checks.
    pub checked: Option<(Generation, Verdict)>,
    /// The generation in which a hook failed, if every probe since then was healthy.
    pub hook_failed: Option<Generation>,
    /// When the host last requested a restart permit.
    pub asked_ms: u64,
    /// When the host last returned to rotation.
    pub ready_ms: u64,
    /// The newest generation whose result the host has reported.
    pub answered: Generation,
    /// The newest generation whose result the host has persisted.
    decided: Generation,
    /// The soak time in force when that result was persisted. An operator may extend it before the
    /// result is reported.
    pub soak: Millis,
    /// The time and binary of every database start.
    pub starts: Vec<(u64, Digest)>,
    pub newest_acting: Generation,
    pub swaps: BTreeMap<(Generation, Digest), u32>,
    pub stops: BTreeMap<Generation, u32>,
}

/// The true history of all hosts, and the violations found in it.
#[derive(Debug, Default)]
pub struct Truth {
    pub hosts: BTreeMap<MemberId, Seen>,
    /// The largest set of hosts that plans had down at the same time.
    pub down_most: Vec<MemberId>,
    /// Violations that the oracle has not collected yet, as (invariant, detail).
    pub wrong: Vec<(&'static str, String)>,
    /// When the voters last had a quorum.
    quorum_ms: u64,
    /// Periods without a quorum, as (duration, end time).
    gaps: Vec<(u64, u64)>,
}

/// A longer gap between two consensus steps with a quorum counts as a quorum loss.
const BEAT_MAX_MS: u64 = 150;
/// How long a quorum loss counts as recent. The state machine reacts to it in the next entries, at
/// most a few ticks later.
const LATELY_MS: u64 = 10_000;

impl Truth {
    pub fn host(&mut self, id: MemberId) -> &mut Seen {
        self.hosts.entry(id).or_default()
    }

    /// Records that the voters have a quorum now. Returns the longest recently ended period without
    /// one.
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

    /// Returns when the daemon last stopped this host's database, and when its peers last saw it.
    pub fn stopped_and_heard_ms(&self, id: MemberId) -> (u64, u64) {
        let seen = self.hosts.get(&id);
        seen.map_or((0, 0), |seen| (seen.stopped_ms, seen.heard_ms))
    }

    /// Records that a daemon changed its host's readiness.
    pub fn traffic(&mut self, id: MemberId, members: &[Member], now_ms: u64, away: bool) {
        let member = members.iter().find(|member| member.id == id);
        let work = member.and_then(|member| member.agent.disk.work.as_ref());
        // If the host went down before its result was delivered, it reports finished work later.
        // Becoming ready then does not start a new soak.
        let has_ended = work.is_some_and(|work| work.is_answered());
        let host = self.host(id);
        if !away && !has_ended {
            host.ready_ms = now_ms;
        }
        let served = host.healthy_at_last_look;
        self.turned(id, members, now_ms, (away, served));
    }

    /// Records a newly persisted result, and checks it against the verdict of the post-soak checks.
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

    /// Records that the running effect took the database out of rotation or returned it.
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
            // The plan released the database without stopping it, so any outage now is not the
            // plan's.
            seen.down_by_plan = false;
        }
        self.beat(members, now_ms);
    }

    /// Samples every database. One that serves no longer counts as down because of a plan.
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

    /// Stops counting a host as down, because an operator released its slot or removed it.
    pub fn written_off(&mut self, id: MemberId) {
        self.host(id).down_by_plan = false;
    }

    /// Checks I7 when an effect starts: its generation is not stale, and no other effect is
    /// running.
    pub fn act_starts(&mut self, id: MemberId, generation: Generation, running: Option<u64>) {
        let seen = self.host(id);
        seen.healthy_when_told = seen.healthy_at_last_look;
        let judged = i07::acts(generation, seen.newest_acting, running);
        seen.newest_acting = seen.newest_acting.max(generation);
        if let Err(detail) = judged {
            self.wrong.push(("I7", format!("member {id}: {detail}")));
        }
    }

    /// Records a swap that changed the installed file, and checks that it happens only once (I8).
    pub fn swapped(&mut self, id: MemberId, generation: Generation, to: Digest, alone: bool) {
        let times = self.host(id).swaps.entry((generation, to)).or_default();
        *times += 1;
        let judged = i08::once("swap", *times, 1, alone);
        self.judged("I8", id, judged);
    }

    /// Records that a running process was stopped. Checks that no hook had failed and that the stop
    /// is within the retry limit (I8).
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

    /// Records a violation if the result of a check is an error.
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
