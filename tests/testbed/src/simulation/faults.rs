//! Fault injection for the deterministic cluster simulation (`World`): the kinds of fault, when
//! they occur and how they end. Each one is counted for coverage. Random faults occur only in the
//! fault phase, which lasts until `faults_end_ms`.

use std::collections::BTreeSet;

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::MemberId;

use super::world::member::Daemon;
use super::world::{Event, World};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    DaemonCrash,
    DaemonFreeze,
    LeaderFreeze,
    DatabaseCrash,
    DatabaseUnhealthy,
    HostReboot,
    /// A host loses power for a long time or permanently.
    HostGone,
    Partition,
    /// Messages between one host and some of the others are dropped in one direction.
    OneWayCut,
    /// A follower stops applying committed entries.
    MemberLags,
    SlowCommits,
    SlowDisk,
    /// The server that hosts the releases is unreachable.
    OriginDown,
    LeaderReplaced,
    /// The daemons of enough voters to break the quorum are frozen.
    QuorumFrozen,
    /// The daemons of enough voters to break the quorum crash.
    QuorumKilled,
    /// The databases of a majority of the voters become unhealthy.
    DatabasesDown,
    ClockForward,
    ClockBack,
}

impl Fault {
    pub const ALL: [Self; 19] = [
        Self::DaemonCrash,
        Self::DaemonFreeze,
        Self::LeaderFreeze,
        Self::DatabaseCrash,
        Self::DatabaseUnhealthy,
        Self::HostReboot,
        Self::HostGone,
        Self::Partition,
        Self::OneWayCut,
        Self::MemberLags,
        Self::SlowCommits,
        Self::SlowDisk,
        Self::OriginDown,
        Self::LeaderReplaced,
        Self::QuorumFrozen,
        Self::QuorumKilled,
        Self::DatabasesDown,
        Self::ClockForward,
        Self::ClockBack,
    ];

    pub const fn name(self) -> &'static str {
        match self {
            Self::DaemonCrash => "daemon crash",
            Self::DaemonFreeze => "daemon freeze",
            Self::LeaderFreeze => "leader freeze",
            Self::DatabaseCrash => "database crash",
            Self::DatabaseUnhealthy => "database unhealthy",
            Self::HostReboot => "host reboot",
            Self::HostGone => "host gone",
            Self::Partition => "partition",
            Self::OneWayCut => "one-way cut",
            Self::MemberLags => "member lags",
            Self::SlowCommits => "slow commits",
            Self::SlowDisk => "slow disk",
            Self::OriginDown => "origin down",
            Self::LeaderReplaced => "leader replaced",
            Self::QuorumFrozen => "quorum frozen",
            Self::QuorumKilled => "quorum killed",
            Self::DatabasesDown => "databases down",
            Self::ClockForward => "clock forward",
            Self::ClockBack => "clock back",
        }
    }

    /// The relative probability of drawing this fault.
    const fn weight(self) -> u64 {
        match self {
            Self::DaemonCrash | Self::DaemonFreeze | Self::LeaderReplaced | Self::LeaderFreeze => {
                10
            }
            Self::Partition | Self::OneWayCut | Self::DatabaseCrash | Self::MemberLags => 6,
            Self::ClockForward | Self::ClockBack | Self::SlowCommits | Self::SlowDisk => 5,
            Self::DatabaseUnhealthy | Self::OriginDown | Self::HostReboot => 4,
            Self::QuorumFrozen | Self::QuorumKilled | Self::DatabasesDown => 2,
            Self::HostGone => 2,
        }
    }
}

const HOUR_MS: i64 = 3_600_000;

impl World {
    /// Injects one random fault and schedules the next.
    pub fn inject_random_fault(&mut self) {
        if !self.in_fault_phase() {
            return;
        }
        // Draw a fault with a probability proportional to its weight.
        let total_weight: u64 = Fault::ALL.iter().map(|fault| fault.weight()).sum();
        let mut drawn = self.random.between(0, total_weight - 1);
        let fault = Fault::ALL.into_iter().find(|fault| {
            let hit = drawn < fault.weight();
            drawn = drawn.saturating_sub(fault.weight());
            hit
        });
        if let Some(fault) = fault {
            self.inject_fault(fault);
        }
        self.schedule_next_fault();
    }

    pub fn schedule_next_fault(&mut self) {
        // The gap is 0.5 to 14 s at the normal rate of 100. A rate of 0 schedules no fault.
        let scaled_gap = self.random.between(500, 14_000) * 100;
        if let Some(gap) = scaled_gap.checked_div(self.config.fault_rate) {
            self.schedule(self.now + gap, Event::Fault);
        }
    }

    /// Injects a fault with a random victim and duration.
    pub fn inject_fault(&mut self, fault: Fault) {
        let Some(&victim) = self.random.pick(&self.member_ids()) else {
            return;
        };
        let name = self.member(victim).name.clone();
        let now = self.now;
        self.trace
            .record(now, format_args!("FAULT {} ({name})", fault.name()));
        *self.coverage.faults.entry(fault.name()).or_default() += 1;
        let short_ms = self.random.between(300, 4_000);
        let long_ms = self.random.between(1_000, 20_000);
        let duration_ms = if self.random.percent(50) {
            short_ms
        } else {
            long_ms
        };
        match fault {
            Fault::DaemonCrash => self.crash_daemon(victim, now + duration_ms),
            Fault::DaemonFreeze => self.freeze_daemon(victim, now + duration_ms),
            Fault::LeaderFreeze => {
                let leader = self.log.leader.unwrap_or(victim);
                self.freeze_daemon(leader, now + duration_ms);
            }
            Fault::DatabaseCrash => {
                if let Some(run) = self
                    .member(victim)
                    .host
                    .model
                    .running
                    .as_ref()
                    .map(|process| process.run)
                {
                    self.handle_database_exit(victim, run);
                }
            }
            Fault::DatabaseUnhealthy => self.make_unhealthy(victim, now + short_ms * 2),
            Fault::HostReboot => self.power_off(victim, now + long_ms),
            Fault::HostGone => self.lose_host(victim),
            Fault::Partition => self.partition(now + long_ms),
            Fault::OneWayCut => self.cut_one_way(victim, now + long_ms),
            Fault::MemberLags => {
                // Some lags are long enough for the node to miss a deadline for work it never saw.
                let lag = if self.random.percent(40) {
                    short_ms * 25
                } else {
                    short_ms
                };
                self.member_mut(victim).lags_until_ms = now + lag;
            }
            Fault::SlowCommits => self.slow_commits_until_ms = now + short_ms,
            Fault::SlowDisk => self.slow_disk_until_ms = now + long_ms,
            Fault::OriginDown => self.origin_down_until_ms = now + long_ms,
            Fault::LeaderReplaced => {
                self.elect(victim);
            }
            // `true` freezes the daemons and `false` kills them.
            Fault::QuorumFrozen => self.lose_majority(now + long_ms + short_ms, true),
            Fault::QuorumKilled => self.lose_majority(now + long_ms + short_ms, false),
            Fault::DatabasesDown => {
                let until = now + long_ms + short_ms;
                for member in self.random_majority() {
                    self.make_unhealthy(member, until);
                }
            }
            Fault::ClockForward => self.jump_clock(victim, 1),
            Fault::ClockBack => self.jump_clock(victim, -1),
        }
    }

    /// Moves a member's wall clock by an hour or by ten years, forward if `sign` is 1 and backward
    /// if it is -1. The total offset stays within 20 years.
    fn jump_clock(&mut self, victim: MemberId, sign: i64) {
        let jump_ms = if self.random.percent(50) {
            HOUR_MS
        } else {
            10 * 365 * 24 * HOUR_MS
        };
        let now = self.now;
        let member = self.member_mut(victim);
        let offset_ms = (member.wall_offset_ms + sign * jump_ms)
            .clamp(-20 * 365 * 24 * HOUR_MS, 20 * 365 * 24 * HOUR_MS);
        member.set_clock(now, offset_ms);
    }

    /// Kills a daemon until `until_ms`. Its running effect may survive as an orphan process. The
    /// next daemon cannot act until that has finished.
    pub fn crash_daemon(&mut self, id: MemberId, until_ms: u64) {
        if !self.member(id).has_power() || matches!(self.member(id).daemon, Daemon::Down { .. }) {
            return;
        }
        let child_survives = self.random.percent(30);
        let member = self.member_mut(id);
        member.daemon = Daemon::Down { until_ms };
        member.leader_state = None;
        member.agent.machine = None;
        match &mut member.agent.running {
            Some(running) if child_survives || running.effect_done => running.orphan = true,
            running => *running = None,
        }
        self.schedule(until_ms, Event::StartDaemon(id));
    }

    /// Suspends a daemon until `until_ms`, as SIGSTOP would.
    pub fn freeze_daemon(&mut self, id: MemberId, until_ms: u64) {
        if self.member(id).is_awake() {
            // Deferred events are rescheduled for the thaw, so it must not be later than the end of
            // the fault phase, when all faults end together.
            let until_ms = if self.in_fault_phase() {
                until_ms.min(self.config.faults_end_ms)
            } else {
                until_ms
            };
            self.member_mut(id).daemon = Daemon::Frozen { until_ms };
            self.schedule(until_ms, Event::Thaw(id));
        }
    }

    /// Sometimes schedules a power cut after a host has installed a new binary, and before it has
    /// copied its data directory. That window is too short for random faults to hit it often.
    pub fn maybe_cut_power_before_start(&mut self, id: MemberId, installed: Digest) {
        let mut release = self.config.releases.iter();
        let needs_data_copy =
            release.any(|release| release.sha256 == installed && release.back_up_data);
        if needs_data_copy && self.in_fault_phase() && self.actor_random.percent(10) {
            self.coverage
                .record_situation("reboot before the data copy");
            let delay_ms = self.actor_random.between(1, 150);
            self.schedule(self.now + delay_ms, Event::PowerCut(id));
        }
    }

    /// Makes a database unhealthy for longer than any health grace period.
    pub fn degrade_database(&mut self, id: MemberId) {
        if self.in_fault_phase() {
            self.make_unhealthy(id, self.now + 8_000);
        }
    }

    fn make_unhealthy(&mut self, id: MemberId, until_ms: u64) {
        let host = &mut self.member_mut(id).host;
        if let Some(process) = &mut host.model.running {
            host.disturbed.insert(process.digest);
            process.unhealthy_until_ms = until_ms;
        }
    }

    /// Powers a host off until `until_ms`, or permanently if that is `u64::MAX`.
    pub fn power_off(&mut self, id: MemberId, until_ms: u64) {
        if !self.member(id).has_power() {
            return;
        }
        let member = self.member_mut(id);
        member.off_until_ms = Some(until_ms);
        member.daemon = Daemon::Down { until_ms };
        member.leader_state = None;
        member.agent.machine = None;
        member.agent.running = None;
        member.host.power_off();
        if until_ms < u64::MAX {
            self.schedule(until_ms, Event::PowerOn(id));
        }
    }

    /// Powers on a host that was off permanently.
    pub fn repair_host(&mut self, id: MemberId) {
        self.member_mut(id).off_until_ms = Some(self.now);
        self.schedule(self.now, Event::PowerOn(id));
    }

    /// Powers a host off for a long time or permanently. To preserve a quorum, at most one host is
    /// lost permanently, and only with three or more voters.
    fn lose_host(&mut self, victim: MemberId) {
        let has_lost_host = self
            .members
            .iter()
            .any(|member| member.off_until_ms == Some(u64::MAX));
        if !has_lost_host && self.log.voters.len() >= 3 && self.random.percent(40) {
            self.power_off(victim, u64::MAX);
        } else {
            let until = self.now + self.random.between(15_000, 40_000);
            self.power_off(victim, until);
        }
    }

    /// Splits the members into two random groups until `until_ms`.
    fn partition(&mut self, until_ms: u64) {
        let all = self.member_ids();
        let side: BTreeSet<MemberId> = all
            .iter()
            .copied()
            .filter(|_| self.random.percent(50))
            .collect();
        self.links.split(&all, &side);
        self.schedule(until_ms, Event::Heal);
    }

    fn cut_one_way(&mut self, victim: MemberId, until_ms: u64) {
        let is_outbound = self.random.percent(50);
        for other in self.member_ids() {
            if other != victim && self.random.percent(70) {
                let (from, to) = if is_outbound {
                    (victim, other)
                } else {
                    (other, victim)
                };
                self.links.cut(from, to);
            }
        }
        self.schedule(until_ms, Event::Heal);
    }

    /// Returns just enough random voters that the others have no quorum.
    fn random_majority(&mut self) -> Vec<MemberId> {
        let mut voters: Vec<MemberId> = self.log.voters.iter().copied().collect();
        let spared = (voters.len() - 1) / 2;
        for _ in 0..spared {
            let index = self.random.between(0, voters.len() as u64 - 1) as usize;
            voters.swap_remove(index);
        }
        voters
    }

    /// Breaks the quorum until `until_ms`. Freezes the daemons if `frozen` is set, or else kills
    /// them.
    fn lose_majority(&mut self, until_ms: u64, frozen: bool) {
        for member in self.random_majority() {
            if frozen {
                self.freeze_daemon(member, until_ms);
            } else {
                self.crash_daemon(member, until_ms);
            }
        }
    }

    /// Ends the fault phase and restores everything except permanently lost hosts.
    pub fn end_faults(&mut self) {
        let now = self.now;
        self.trace.record(now, format_args!("faults end"));
        self.links.heal();
        (
            self.slow_commits_until_ms,
            self.slow_disk_until_ms,
            self.origin_down_until_ms,
        ) = (0, 0, 0);
        for id in self.member_ids() {
            if let Some(process) = &mut self.member_mut(id).host.model.running {
                process.unhealthy_until_ms = 0;
            }
            self.member_mut(id).lags_until_ms = 0;
            match (self.member(id).off_until_ms, self.member(id).daemon) {
                (Some(u64::MAX), _) | (None, Daemon::Up) => {}
                (Some(_), _) => self.power_on(id),
                (None, Daemon::Frozen { .. }) => self.thaw(id),
                (None, Daemon::Down { .. }) => self.start_daemon(id),
            }
        }
    }

    /// Resumes a frozen daemon if its freeze or the fault phase has ended.
    pub fn thaw(&mut self, id: MemberId) {
        let now = self.now;
        if let Daemon::Frozen { until_ms } = self.member(id).daemon
            && (until_ms <= now || !self.in_fault_phase())
        {
            self.member_mut(id).daemon = Daemon::Up;
            // A thawed daemon resumes its loops immediately.
            self.step_leader(id);
            self.step_agent(id);
        }
    }

    /// Boots a host, unless it is already on or is lost permanently.
    pub fn power_on(&mut self, id: MemberId) {
        let now = self.now;
        let member = self.member_mut(id);
        if member.off_until_ms.is_none_or(|until| until == u64::MAX) {
            return;
        }
        member.off_until_ms = None;
        member.boot_count += 1;
        member.booted_ms = now;
        member.crash_restarts = 0;
        self.start_database_at_boot(id);
        self.start_daemon(id);
    }
}
