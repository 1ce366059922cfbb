//! The `Staging` step: run the preflight checks, report the rollback target, and download and
//! verify the new binary.
//!
//! Staging does not disrupt the database, so it needs no permit from the leader.

use super::action::Effect;
use super::input::{Failure, FailureKind, HealthProbe};
use super::ledger::Work;
use super::turn::{Flow, Turn};
use crate::base::digest::Digest;
use crate::base::duration::Millis;
use crate::base::failure::Class;
use crate::fleet::intent::Goal;
use crate::fleet::observation::{Answer, Report};
use crate::plans::deadlines::InFlight;
use crate::plans::progress::Step;
use crate::plans::spec::Binary;

/// How long to wait for the installed binary's digest, which takes time to compute after the daemon
/// starts.
const INSTALLED_WAIT: Millis = Millis(30_000);
/// The retry delay doubles from one second up to this limit. An origin that restarts is retried
/// soon, and one that is down is not polled every second by every host.
const BACKOFF_MAX: Millis = Millis(60_000);

/// `Work::part` after the preflight checks.
const PREFLIGHT: u8 = 1;
/// `Work::part` after the binary is stored and verified.
const LIES: u8 = 2;

impl Turn<'_> {
    pub fn staging(&mut self, work: &Work, probe: &HealthProbe) -> Flow {
        let Goal::Stage {
            target,
            url,
            allow_drift,
            back_up_data,
        } = &work.intent.goal
        else {
            return Flow::Wait;
        };
        match work.part {
            0 => self.preflight(work, probe, target, *allow_drift),
            part if part < LIES => self.fetch(work, target, url.as_ref(), *back_up_data),
            LIES => self
                .rehearse(work)
                .unwrap_or_else(|| self.put_back_for(Answer::Staged)),
            _ => self.put_back_for(Answer::Staged),
        }
    }

    /// Checks that the node can be updated and rolled back, and reports its rollback target.
    /// Failing here keeps such problems from surfacing after the node is drained.
    fn preflight(
        &mut self,
        work: &Work,
        probe: &HealthProbe,
        target: &Binary,
        allow_drift: bool,
    ) -> Flow {
        // Use a probe from after the plan started. An operator may have just edited the database's
        // unit and started the plan for that reason.
        if probe.at_ms < work.since_ms {
            self.ask_probe();
            return Flow::Wait;
        }
        let seen = &probe.database;
        if seen.installed.is_none() && self.elapsed(work.since_ms) < INSTALLED_WAIT.0 {
            self.ask_probe();
            return Flow::Wait;
        }
        if seen.digest.is_some() && seen.digest != seen.installed && !allow_drift {
            let name =
                |digest: Option<Digest>| digest.map_or("no file".to_owned(), |it| it.short());
            let detail = format!(
                "drift: {} is installed but {} is running; run `aegis-updates node accept {}` to accept the \
                 installed binary, or add `--allow-drift` to replace it",
                name(seen.installed),
                name(seen.digest),
                self.ledger.node
            );
            return self.fail(Step::Staging, Class::StagingFailed, detail);
        }
        // Do not restart a database that an operator stopped. A rollback is exempt, because a plan
        // may have caused the stop.
        let goes_back = matches!(work.intent.goal, Goal::Stage { url: None, .. });
        let forward = work.intent.restart || !goes_back;
        if probe.managed.is_held && probe.process.is_none() && forward {
            let detail = format!(
                "the database was stopped through {}; start it there, or exclude this node from the plan",
                probe.managed.name
            );
            return self.fail(Step::Staging, Class::StagingFailed, detail);
        }
        if let Some(drift) = probe.managed.drift.as_ref().filter(|_| !allow_drift) {
            let detail = format!("{drift}; fix this or add `--allow-drift`");
            return self.fail(Step::Staging, Class::StagingFailed, detail);
        }
        let Some(rollback_target) = probe.healthy_binary().or_else(|| self.ledger.good.clone())
        else {
            let detail = format!(
                "no binary to roll back to: {} and has never been seen healthy",
                probe.describe()
            );
            return self.fail(Step::Staging, Class::StagingFailed, detail);
        };
        self.report(Report::Preflight { rollback_target });
        self.choose_next_part(work, probe, target)
    }

    /// Decides, after the preflight checks, whether the target still has to be fetched.
    fn choose_next_part(&mut self, work: &Work, probe: &HealthProbe, target: &Binary) -> Flow {
        let seen = &probe.database;
        let restarts = work.intent.restart || !probe.serves(target);
        if let Some(detail) = self.unaccepted_loss(work, restarts) {
            return self.fail(Step::Staging, Class::StagingFailed, detail);
        }
        if work.intent.restart {
            self.change(|work| work.part = LIES);
            return Flow::Again;
        }
        if probe.serves(target) {
            return self.put_back_for(Answer::AlreadyThere);
        }
        if seen.healthy && seen.digest == Some(target.digest) {
            let detail = format!(
                "the node already runs this binary, but {}",
                probe.describe()
            );
            return self.fail(Step::Staging, Class::VersionMismatch, detail);
        }
        self.change(|work| work.part = PREFLIGHT);
        Flow::Again
    }

    /// Downloads the target, or checks the saved copy if there is no URL. Transient failures are
    /// retried until the staging timeout.
    fn fetch(
        &mut self,
        work: &Work,
        target: &Binary,
        url: Option<&String>,
        back_up_data: bool,
    ) -> Flow {
        let deadlines = &work.intent.deadlines;
        let left = deadlines
            .staging
            .0
            .saturating_sub(self.elapsed(work.since_ms));
        if let Some(failure) = &work.failure {
            let passing = matches!(failure.kind, FailureKind::Passing | FailureKind::TimedOut);
            if !passing || work.tries > deadlines.staging_retries || left == 0 {
                return self.fail_act(Step::Staging, Class::StagingFailed, failure);
            }
            self.memory.retry_at_ms = self.now.ms.saturating_add(self.backoff_ms(work));
            self.change(|work| work.failure = None);
            return Flow::Again;
        }
        if left == 0 {
            let failure = Failure::new(FailureKind::TimedOut, "staging timed out");
            return self.fail_act(Step::Staging, Class::StagingFailed, &failure);
        }
        let timeout = Millis(left);
        let probe = self.memory.probe.as_ref();
        let running = probe.and_then(|probe| probe.database.version.clone());
        self.run_for_work(match url {
            Some(url) => Effect::Stage {
                target: target.clone(),
                running,
                url: url.clone(),
                back_up_data,
                delegates: deadlines.in_flight == InFlight::Delegate,
                hooks: work.hooks(),
                timeout,
            },
            None => Effect::CheckBackup {
                digest: target.digest,
                restore: work.intent.restore.clone(),
            },
        })
    }

    /// Returns the exponential backoff plus up to 25% jitter, so that hosts that failed together do
    /// not retry together. The jitter is a hash of the node, generation and attempt, which keeps
    /// the machine deterministic.
    fn backoff_ms(&self, work: &Work) -> u64 {
        let doubled = 1_000_u64
            .checked_shl(work.tries.saturating_sub(1).min(16))
            .unwrap_or(BACKOFF_MAX.0)
            .min(BACKOFF_MAX.0);
        let seed = format!(
            "{} {} {}",
            self.ledger.node, work.intent.generation, work.tries
        );
        let draw = Digest::of(seed.as_bytes());
        let draw = u64::from(draw.as_bytes().first().copied().unwrap_or(0));
        doubled + doubled / 4 * draw / 255
    }
}
