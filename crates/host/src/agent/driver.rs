//! The event loop around the pure host state machine (`advance`), which decides each step of this
//! host's update.
//!
//! The driver feeds the state machine the replicated state, health probes and the results of
//! effects (local operations, such as stopping the database). It then performs the returned actions
//! in order:
//!
//! - persisting the ledger, the host's durable record of its progress
//! - running or cancelling an effect
//! - asking the leader for a permit, a short lease to drain or restart the database
//! - sending a progress report
//!
//! It also sends health samples to the leader, updates the readiness endpoint and keeps the process
//! manager running.

use std::collections::VecDeque;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use aegis_updates_host_managers::INSPECTION_MAX;
use aegis_updates_host_os::{BootClock, files, since_boot_ms, step_span};
use aegis_updates_model::fleet::intent::{Permit, PermitKind};
use aegis_updates_model::fleet::observation::{Observation, Report};
use aegis_updates_model::statements::Verdict;
use aegis_updates_node::host_machine::{
    Action, Effect, EffectDone, EffectOutput, Failure, FailureKind, HealthProbe, Host, Input,
    advance,
};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep_until, timeout};
use tokio_util::sync::CancellationToken;
use tracing::Instrument as _;

use crate::agent::effects::HostEffects;
use crate::agent::monitors;
use crate::availability::readiness::{ReadinessSwitch, State};
use crate::cluster_link::{ClusterLink, ProposalError};

/// How often the state machine gets a tick during an update. Timeouts and probes have their own
/// timers.
const TICK: Duration = Duration::from_millis(200);
/// The probe interval outside an update. It matches the rate at which the leader needs samples.
const IDLE_PROBE_INTERVAL: Duration = Duration::from_secs(1);
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// How often the request that tells the database to drain is repeated. Some databases undo a drain
/// automatically: the Aegis database does so with its next heartbeat, within five seconds.
const DRAIN_RENEWAL_INTERVAL: Duration = Duration::from_secs(2);
/// A health probe inspects the database's process, and then sends the database a request. This is the time
/// allowed for the inspection. `start_probe` abandons a probe after this time plus the request's own
/// timeout, so that a hung probe cannot block the next one.
const PROBE_TIMEOUT: Duration = Duration::from_millis(INSPECTION_MAX.0);
/// How long `request_permit` waits for `HostEffects::before_drain`, which prepares the process manager for
/// the restart, before it asks for a drain permit. This is half of the permit's lease.
const PREPARE_WAIT: Duration = Duration::from_secs(2);
/// How long an update's final report waits for `HostEffects::after_update`. Several nodes on this machine
/// may have been started from one file, the *shared binary*, which the daemon replaces after their updates.
/// That call waits for a replacement that is due, because an operator may start the shared binary as soon
/// as the plan has ended.
const SHARED_BINARY_WAIT: Duration = Duration::from_secs(8);
/// Reports queue up only while another is being sent. The state machine repeats a dropped one.
const REPORT_QUEUE_CAPACITY: usize = 16;

/// The host state machine and the interfaces through which it acts.
pub struct Driver {
    pub host: Host,
    pub effects: Arc<dyn HostEffects>,
    pub link: Arc<dyn ClusterLink>,
    /// Sets the state that the readiness endpoint reports to the load balancer.
    pub readiness: ReadinessSwitch,
    pub clock: BootClock,
}

/// A message from a background task to the loop.
pub(super) enum DriverEvent {
    Input(Input),
    /// Asks the loop to signal this channel once it has handled, and so persisted, all earlier inputs.
    Flush(oneshot::Sender<()>),
    /// The result of a health probe, or `None` if it timed out.
    Probed(Option<HealthProbe>),
}

/// The loop's record of its background tasks and their latest results.
struct Background {
    events: mpsc::UnboundedSender<DriverEvent>,
    reports: mpsc::Sender<Observation>,
    /// A health probe is running. Only one runs at a time.
    probing: bool,
    /// A read of the database's counters of SQL statements is running. Only one runs at a time.
    reading_statements: bool,
    /// When the latest probe started.
    probed_at: Option<Instant>,
    last_sample: Option<(Instant, SampleKey)>,
    /// When the drain request was last repeated.
    drain_renewed_at: Option<Instant>,
    /// The ID of the running effect, and the token that cancels it.
    running_effect: Option<(u64, CancellationToken)>,
    latest_probe: Option<HealthProbe>,
    /// Whether the state machine allows client traffic.
    ready: bool,
}

/// The values of a health sample that must not wait for `SAMPLE_INTERVAL`. If one changes, a new sample is
/// sent to the leader immediately.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct SampleKey {
    term: u64,
    healthy: bool,
    drained: bool,
    ready: bool,
    /// Whether the database is the primary of its replication group, and whether it is caught up.
    replication: Option<(bool, bool)>,
}

impl Driver {
    /// Runs until `stop` changes. An effect that is still running is left to finish, or to be
    /// killed by the next daemon.
    ///
    /// Fails if the ledger cannot be written, because the host must not act without recording it.
    pub async fn run(mut self, mut stop: watch::Receiver<bool>) -> Result<(), files::Error> {
        let (events, mut event_receiver) = mpsc::unbounded_channel();
        let (reports, report_queue) = mpsc::channel(REPORT_QUEUE_CAPACITY);
        let report_task = tokio::spawn(send_reports(
            self.effects.clone(),
            self.link.clone(),
            report_queue,
            events.clone(),
        ));
        // The monitors are background tasks, one of which keeps the built-in supervisor running. They must
        // end as soon as this future is dropped. During a host shutdown that monitor would otherwise spawn
        // a new supervisor, which would start the database again.
        let _monitors = monitors::spawn(&self.effects, &events);
        let mut background = Background {
            events,
            reports,
            probing: false,
            reading_statements: false,
            probed_at: None,
            last_sample: None,
            drain_renewed_at: None,
            running_effect: None,
            latest_probe: None,
            ready: self.host.ledger.rotation.ready,
        };
        let mut changes = self.link.changes();
        let mut ticks = interval(TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        self.step(&mut background, Input::Restarted).await?;
        // Handle an event as it arrives. Every other wakeup leads to a `poll`.
        let result = loop {
            tokio::select! {
                _ = stop.changed() => break Ok(()),
                _ = ticks.tick(), if self.is_updating() => {}
                () = self.readiness.polled(), if self.is_updating() => {}
                () = at(self.next_deadline(&background)) => {}
                _ = changes.changed() => {}
                Some(events) = event_receiver.recv() => {
                    if let Err(error) = self.handle_event(&mut background, events).await {
                        break Err(error);
                    }
                    continue;
                }
            }
            if let Err(error) = self.poll(&mut background).await {
                break Err(error);
            }
        };
        report_task.abort();
        result
    }

    /// Feeds the current cluster state and time to the state machine, which reacts only to changes.
    /// Then starts any probe, sample or drain renewal that is due.
    async fn poll(&mut self, background: &mut Background) -> Result<(), files::Error> {
        let contact_age_ms = u64::try_from(self.link.contact_age().as_millis()).unwrap_or(u64::MAX);
        // The time of the last contact with the cluster.
        let at_ms = since_boot_ms().saturating_sub(contact_age_ms);
        // An update normally waits for the load balancer to notice that the node has left or rejoined the
        // rotation. The host skips each such wait that the plan marks as optional and that this host does
        // not need. The state machine must get that list before the cluster state, because a permit in that
        // state may begin the drain.
        if self.is_updating() {
            let (mut waits, needless) = (self.link.optional_waits(), self.effects.needless_waits());
            waits.retain(|it| needless.contains(it));
            self.step(background, Input::SkippedWaits(waits)).await?;
        }
        // `applied` is this member's replica of the cluster state. It must be delivered before
        // `Input::Contact`, because the state machine takes the state that it has as current at the time of
        // that contact.
        if let Some(applied) = self.link.applied() {
            // The generation increases each time the leader gives this node a new desired state. Drop the
            // cached status of the process manager then, so that the new work starts from a fresh one.
            if applied.generation > self.host.ledger.newest_generation {
                self.effects.invalidate_cache();
            }
            self.step(background, Input::AppliedState(applied)).await?;
        }
        self.step(background, Input::Contact { at_ms }).await?;
        if self.is_updating() {
            let acknowledgement = self.readiness.acknowledgement();
            self.step(background, Input::Balancers(acknowledgement))
                .await?;
        }
        self.step(background, Input::Tick).await?;
        if !background.probing && is_due(background.probed_at, self.probe_interval()) {
            self.start_probe(background);
        }
        self.send_sample(background);
        if self.host.ledger.rotation.drained
            && is_due(background.drain_renewed_at, DRAIN_RENEWAL_INTERVAL)
        {
            self.renew_drain(background);
        }
        Ok(())
    }

    /// Returns the next time at which a probe, a sample or a state machine timeout is due.
    fn next_deadline(&self, background: &Background) -> Option<Instant> {
        let probe_deadline = if background.probing {
            None
        } else {
            background.probed_at.map(|at| at + self.probe_interval())
        };
        let now_ms = since_boot_ms();
        let machine_deadline = self.host.next_wakeup_ms(now_ms);
        let machine_deadline =
            machine_deadline.map(|due| Instant::now() + Duration::from_millis(due - now_ms));
        // Samples continue during a slow probe, or the leader would consider this host unreachable.
        let sample_deadline = background.last_sample.map(|(at, _)| at + SAMPLE_INTERVAL);
        [probe_deadline, machine_deadline, sample_deadline]
            .into_iter()
            .flatten()
            .min()
    }

    /// Returns the probe interval. During an update, the plan sets it.
    fn probe_interval(&self) -> Duration {
        if self.is_updating() {
            // `probe_timing` returns the interval and the timeout.
            self.host.probe_timing().0.as_duration()
        } else {
            IDLE_PROBE_INTERVAL
        }
    }

    /// Whether the host is working on a desired state, and has no final result (*answer*) for it yet.
    fn is_updating(&self) -> bool {
        let work = self.host.ledger.work.as_ref();
        work.is_some_and(|work| !work.is_answered())
    }

    /// Records the result of a background task, and passes it to the state machine if it is an input.
    async fn handle_event(
        &mut self,
        background: &mut Background,
        event: DriverEvent,
    ) -> Result<(), files::Error> {
        let input = match event {
            DriverEvent::Probed(probe) => {
                background.probing = false;
                let Some(probe) = probe else {
                    return Ok(());
                };
                if let Some(protector) = self.effects.protector() {
                    // The protector runs the data checks. Its `standby` component uses the probes to detect
                    // that the database is down, and is therefore missing the writes that its peers
                    // replicate.
                    protector.standby.note_probe(&probe);
                }
                let previous = background.latest_probe.replace(probe.clone());
                self.update_readiness(background);
                self.send_sample(background);
                if let Some(why) = &probe.process_error {
                    // The probe could not inspect the database's process. Log the reason if it is new. The
                    // state machine does not receive this probe, because it must not act on a failed
                    // inspection.
                    if previous.is_none_or(|previous| previous.process_error != probe.process_error)
                    {
                        tracing::warn!(why, "failed to inspect the database process");
                    }
                    return Ok(());
                }
                Input::HealthProbe(probe)
            }
            DriverEvent::Flush(done) => {
                let _ = done.send(());
                return Ok(());
            }
            DriverEvent::Input(input) => {
                background.reading_statements &= !matches!(input, Input::Statements { .. });
                if let Input::EffectDone(done) = &input
                    && background
                        .running_effect
                        .as_ref()
                        .is_some_and(|(id, _)| *id == done.id)
                {
                    background.running_effect = None;
                }
                input
            }
        };
        self.step(background, input).await
    }

    /// Passes one input to the state machine and performs the resulting actions in order.
    async fn step(
        &mut self,
        background: &mut Background,
        input: Input,
    ) -> Result<(), files::Error> {
        let mut actions: VecDeque<Action> = advance(&mut self.host, input, self.clock.now()).into();
        // The data checks (`protector`) run outside the state machine, so pass them three facts from it:
        // whether the restart is still progressing (if not, waiting clients are refused), whether the node
        // is failing, and the data losses that the ledger records.
        if let Some(protector) = self.effects.protector() {
            protector
                .fence
                .note_progress(self.host.is_restart_progressing(self.clock.now().ms));
            protector.note_failing(self.host.is_failing());
            protector.note_losses(&self.host.ledger);
        }
        while let Some(action) = actions.pop_front() {
            self.perform(background, action).await?;
        }
        self.read_statements(background);
        Ok(())
    }

    async fn perform(
        &mut self,
        background: &mut Background,
        action: Action,
    ) -> Result<(), files::Error> {
        match action {
            Action::Persist => self.effects.persist_ledger(&self.host.ledger).await?,
            Action::SetReady(ready) => {
                background.ready = ready;
                self.update_readiness(background);
            }
            Action::HealthProbe => self.start_probe(background),
            // A full queue drops the report. It is repeated until it appears in the replicated
            // state.
            Action::Propose(observation) => drop(background.reports.try_send(observation)),
            Action::RequestPermit(permit) => self.request_permit(background, permit),
            Action::Run {
                id,
                effect: requested_effect,
            } => self.start_effect(background, id, requested_effect),
            Action::Cancel { id } => cancel(background, id),
        }
        Ok(())
    }

    /// Sets the node ready if the state machine allows traffic and the database responds as
    /// healthy.
    ///
    /// Failing to find the database's process does not make the node unready. The cause could be
    /// the same on every host, and would then take all healthy databases out of rotation.
    fn update_readiness(&self, background: &Background) {
        let newest = background.latest_probe.as_ref();
        // A probe that found the process and still has an error went to a port on which that process
        // does not listen. Its result does not describe this database, so it is ignored.
        let is_usable =
            |probe: &&HealthProbe| probe.process_error.is_none() || probe.process.is_none();
        let reports_healthy = newest.filter(is_usable).map(|probe| probe.reports_healthy);
        let (state, reason) = match (background.ready, reports_healthy) {
            (true, Some(true)) => (State::Ready, "the database is healthy"),
            (true, Some(false)) => (State::Drained, "the database is not healthy"),
            // There is no usable probe, as after a daemon restart, so keep the previous state.
            (true, None) => return,
            (false, _) => (State::Drained, "the node is being updated"),
        };
        let previous = self.readiness.current();
        if (previous.state, previous.reason.as_str()) != (state, reason) {
            self.readiness.set(state, reason);
        }
    }

    /// Starts a health probe in the background, unless one is already running.
    fn start_probe(&self, background: &mut Background) {
        if background.probing {
            return;
        }
        background.probing = true;
        background.probed_at = Some(Instant::now());
        let (_, probe_timeout) = self.host.probe_timing();
        let (effects, events) = (self.effects.clone(), background.events.clone());
        let drained = self.host.ledger.rotation.drained;
        tokio::spawn(async move {
            let time_limit = PROBE_TIMEOUT.saturating_add(probe_timeout.as_duration());
            let probe = timeout(time_limit, effects.probe(drained, probe_timeout)).await;
            if probe.is_err() {
                tracing::warn!("database probe timed out");
            }
            // Sending fails only if the loop has ended.
            let _ = events.send(DriverEvent::Probed(probe.ok()));
        });
    }

    /// Sends a health sample to the leader every second. Sends one immediately if there is a new
    /// leader, which has no samples yet, or if a value used by the safety checks has changed.
    fn send_sample(&self, background: &mut Background) {
        let Some(probe) = background.latest_probe.clone() else {
            return;
        };
        let probe = self.host.memory.flag_crash_loop(probe);
        let key = SampleKey {
            term: self.link.term(),
            healthy: probe.database.healthy,
            drained: probe.database.drained,
            ready: self.readiness.current().state == State::Ready,
            replication: probe
                .replication
                .as_ref()
                .map(|it| (it.is_leader, it.caught_up.is_ok())),
        };
        let recent = background
            .last_sample
            .as_ref()
            .filter(|(at, recent)| at.elapsed() < SAMPLE_INTERVAL && *recent == key);
        if recent.is_some() {
            return;
        }
        background.last_sample = Some((Instant::now(), key));
        let (effects, link) = (self.effects.clone(), self.link.clone());
        let (ledger, switch) = (self.host.ledger.clone(), self.readiness.clone());
        tokio::spawn(async move {
            let sample = effects.sample(&ledger, &probe, &switch).await;
            link.send_sample(sample).await;
        });
    }

    /// Reads the database's counters of SQL statements in the background, if the state machine wants them.
    /// The state machine uses the counters to notice that more statements fail on a new release.
    fn read_statements(&self, background: &mut Background) {
        let at_ms = self.clock.now().ms;
        if background.reading_statements || !self.host.wants_statements(at_ms) {
            return;
        }
        background.reading_statements = true;
        let (effects, events) = (self.effects.clone(), background.events.clone());
        let may_log_in = self.host.judges_statements();
        tokio::spawn(async move {
            let reading = effects.statements(may_log_in).await;
            let _ = events.send(DriverEvent::Input(Input::Statements { at_ms, reading }));
        });
    }

    fn renew_drain(&self, background: &mut Background) {
        background.drain_renewed_at = Some(Instant::now());
        let effects = self.effects.clone();
        tokio::spawn(async move {
            if let Err(error) = effects.renew_drain().await {
                tracing::debug!(%error, "failed to renew the drain");
            }
        });
    }

    /// Asks the leader for a permit in the background, and tells the state machine if it is not
    /// granted.
    fn request_permit(&self, background: &Background, permit: Permit) {
        let (link, events) = (self.link.clone(), background.events.clone());
        let effects = self.effects.clone();
        tokio::spawn(async move {
            if permit.kind == PermitKind::Drain {
                // Prepare the process manager for the restart while the node still serves. The preparation
                // is a separate task, so it continues after the timeout, and the drain then waits for it.
                let prepared = tokio::spawn(async move { effects.before_drain().await });
                let _ = timeout(PREPARE_WAIT, prepared).await;
            }
            let reason = match link.request_permit(permit.clone()).await {
                Err(error @ (ProposalError::Refused { .. } | ProposalError::NotWritten(_))) => {
                    error.to_string()
                }
                // If the permit was granted, it appears in the applied state or expires unused.
                Ok(()) | Err(ProposalError::OutcomeUnknown) => return,
            };
            tracing::info!(reason, "permit not granted");
            let _ = events.send(DriverEvent::Input(Input::PermitRefused { permit, reason }));
        });
    }

    /// Runs an effect in the background and sends its result to the loop. A panic is reported as a
    /// permanent failure.
    fn start_effect(&self, background: &mut Background, id: u64, act: Effect) {
        tracing::info!(id, act = act.name(), "acting");
        let (effects, events) = (self.effects.clone(), background.events.clone());
        let name = act.name();
        let cancellation = CancellationToken::new();
        background.running_effect = Some((id, cancellation.clone()));
        let plan = self.host.ledger.work.as_ref().map(|it| it.intent.plan);
        let span = tracing::info_span!(
            "update",
            plan = plan.map(display),
            node = self.link.node().map(display)
        );
        let effect = step_span(name, async move {
            let run = effects.run(&act, &cancellation);
            if act.is_interruptible() {
                cancellation.run_until_cancelled(run).await
            } else {
                Some(run.await)
            }
        });
        let effect_task = tokio::spawn(effect.instrument(span));
        tokio::spawn(async move {
            let result = match effect_task.await {
                Ok(Some(result)) => result,
                Err(error) if error.is_panic() => Err(Failure {
                    is_own: true,
                    ..Failure::new(FailureKind::Permanent, error.to_string())
                }),
                Ok(None) | Err(_) => Err(Failure::cancelled()),
            };
            log_outcome(id, name, &result);
            let _ = events.send(DriverEvent::Input(Input::EffectDone(EffectDone {
                id,
                result,
            })));
        });
    }
}

fn log_outcome(id: u64, act: &str, result: &Result<EffectOutput, Failure>) {
    match result {
        Ok(_) => tracing::info!(id, act, "action completed"),
        Err(failure) => {
            tracing::warn!(id, act, kind = ?failure.kind, detail = failure.detail, "action failed");
        }
    }
}

/// Cancels the running effect if it has this ID.
fn cancel(background: &mut Background, id: u64) {
    if let Some((_, cancellation)) = background
        .running_effect
        .take_if(|(running, _)| *running == id)
    {
        cancellation.cancel();
    }
}

/// Sleeps until `due`, or forever if it is `None`.
async fn at(due: Option<Instant>) {
    match due {
        Some(due) => sleep_until(due).await,
        None => pending().await,
    }
}

fn is_due(last: Option<Instant>, period: Duration) -> bool {
    last.is_none_or(|last| last.elapsed() >= period)
}

/// Sends reports one at a time, so that they reach the Raft log in order, and tells the state machine of
/// each rejection. Two kinds of report need a local step before they are sent.
async fn send_reports(
    effects: Arc<dyn HostEffects>,
    link: Arc<dyn ClusterLink>,
    mut report_queue: mpsc::Receiver<Observation>,
    events: mpsc::UnboundedSender<DriverEvent>,
) {
    // The final report of a restart first waits for `after_update` (see `SHARED_BINARY_WAIT`). The state
    // machine repeats a report until the log has it. `last_awaited` holds the sequence number of the report
    // that has waited, so that its repeats do not wait again.
    let mut last_awaited = None;
    while let Some(observation) = report_queue.recv().await {
        let sequence = observation.sequence;
        if matches!(
            observation.report,
            Report::Finished {
                used_restart_permit: true,
                ..
            }
        ) && last_awaited.replace(sequence) != Some(sequence)
        {
            let _ = timeout(SHARED_BINARY_WAIT, effects.after_update()).await;
        }
        // `Verdict::Rose` means that more SQL statements fail on the new release than before. The
        // writes that peers replicate may then have failed too, so record that possible loss before the
        // report is sent. After a crash the state machine repeats the report, so the record cannot be
        // skipped.
        if matches!(&observation.report, Report::Statements(it) if it.verdict == Verdict::Rose)
            && let Some(protector) = effects.protector()
            && let Err(why) = protector.standby.note_failing_statements().await
        {
            tracing::warn!(%why, "cannot record that replicated writes may be missing");
        }
        match link.send_report(observation).await {
            Err(refusal @ ProposalError::Refused { .. }) => {
                tracing::warn!(sequence, %refusal, "the cluster rejected a report from this host");
                let _ = events.send(DriverEvent::Input(Input::ReportRefused { sequence }));
            }
            Ok(()) | Err(ProposalError::NotWritten(_) | ProposalError::OutcomeUnknown) => {}
        }
    }
}
