//! What a host may forget with its daemon: the last look, counts of good looks, pacing. Rebuilt by looking.

use super::input::{Applied, HealthProbe};
use super::ledger::{Ledger, Phase};
use crate::base::digest::Digest;
use crate::base::duration::Millis;
use crate::base::ids::Generation;
use crate::plans::progress::Step;

/// Four looks within the age at which one may be disrupted on.
const PROBE_INTERVAL: Millis = Millis(250);
const PROBE_TIMEOUT: Millis = Millis(2_000);
/// Two crashes in so short a time are a habit, until it has stayed up for as long.
const RESTLESS: Millis = Millis(60_000);
/// As many as ever count.
const RESTARTS_KEPT: usize = 3;

/// One host's machine: what is on disk and what is not.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Host {
    pub ledger: Ledger,
    pub memory: Memory,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Memory {
    /// `Restarted` was said, and when.
    pub awake: bool,
    pub started_ms: u64,
    pub applied: Option<Applied>,
    pub probe: Option<HealthProbe>,
    /// When this machine last changed something: only a later look tells what came of it.
    pub changed_ms: u64,
    /// A look was asked for, and none has come since.
    pub probe_asked: bool,
    /// When the database was last seen to have been restarted by nobody here, and which binary; the newest last.
    pub restarts: Vec<(u64, Option<Digest>)>,
    /// How often its manager had started it again by itself, when it was first looked at after a planned start.
    pub restarts_before: Option<u64>,
    /// Looks in a row that showed what is wanted, and looks in a row that showed another version.
    pub good_probes: u32,
    pub wrong_versions: u32,
    /// Since when every look has been healthy, or unhealthy.
    pub healthy_since_ms: Option<u64>,
    pub unhealthy_since_ms: Option<u64>,
    /// Since when the database differs from what was last reported.
    pub differs_since_ms: Option<u64>,
    /// When the oldest pending report was last sent, after its sequence.
    pub sent: Option<(u64, u64)>,
    /// What this daemon verified beside the install path. What an earlier one did is read again, before a permit
    /// is asked for: a permit's lease is shorter than some disks take for some binaries.
    pub verified: Option<Digest>,
    /// The act that was asked to end early.
    pub cancelled: Option<u64>,
    /// No act is begun before this time.
    pub retry_at_ms: u64,
    /// The running binary is not copied before this time.
    pub keep_at_ms: u64,
    /// For which generation's failed work the database was started again.
    pub brought_up: Option<Generation>,
    /// When the group was last known to commit.
    pub contact_ms: Option<u64>,
}

impl Memory {
    pub fn restarted(&mut self, probe: &HealthProbe) {
        self.restarts.push((probe.at_ms, probe.database.digest));
        let surplus = self.restarts.len().saturating_sub(RESTARTS_KEPT);
        self.restarts.drain(..surplus);
    }

    /// What plans go by: a database that crashes again and again is up most of the time. What another binary did is
    /// not held against it.
    pub fn judged(&self, mut probe: HealthProbe) -> HealthProbe {
        let own = self.restarts.iter();
        let own = own.filter(|(_, digest)| *digest == probe.database.digest);
        let own: Vec<u64> = own.map(|(at_ms, _)| *at_ms).collect();
        let is_restless = match own[..] {
            [.., before, last] => {
                last.saturating_sub(before) <= RESTLESS.0
                    && probe.at_ms.saturating_sub(last) < RESTLESS.0
            }
            _ => false,
        };
        if is_restless && probe.database.healthy {
            probe.database.healthy = false;
            let why = "restarted unexpectedly twice within a minute; unhealthy until it stays up for one minute";
            probe.detail = Some(why.to_owned());
        }
        probe
    }
}

impl Host {
    /// The machine of a daemon that starts with this ledger. Say `Input::Restarted` first.
    pub fn new(ledger: Ledger) -> Self {
        Self {
            ledger,
            memory: Memory::default(),
        }
    }

    /// How often to look at the database, and how long a look may take.
    pub fn probe_pace(&self) -> (Millis, Millis) {
        let deadlines = self.ledger.work.as_ref().map(|work| &work.intent.deadlines);
        let proving = self
            .ledger
            .step()
            .is_some_and(|step| step >= Step::Verifying);
        let timeout = deadlines.map_or(PROBE_TIMEOUT, |deadlines| deadlines.health_timeout);
        match deadlines.filter(|_| proving) {
            Some(deadlines) => (deadlines.health_interval, timeout),
            None => (PROBE_INTERVAL, timeout),
        }
    }

    /// When, after `now_ms`, a wait ends by nothing but time; `None` while none does.
    pub fn due_ms(&self, now_ms: u64) -> Option<u64> {
        let retry_ms = Some(self.memory.retry_at_ms);
        let times = [retry_ms, self.wait_ends_ms()].into_iter().flatten();
        times.filter(|due_ms| *due_ms > now_ms).min()
    }

    fn wait_ends_ms(&self) -> Option<u64> {
        let work = self.ledger.work.as_ref()?;
        let Phase::At(step) = work.phase else {
            return None;
        };
        let deadlines = &work.intent.deadlines;
        let (since_ms, wait) = match (step, work.part) {
            (Step::Draining, 0) => (self.ledger.unready_ms, deadlines.drain_grace),
            (Step::Rejoining, 2..) => (work.since_ms, deadlines.ready_settle),
            (Step::Soaking, _) => {
                let healthy_since_ms = self.memory.healthy_since_ms?;
                (healthy_since_ms.max(work.since_ms), deadlines.soak)
            }
            _ => return None,
        };
        Some(since_ms.saturating_add(wait.0))
    }
}
