//! The event loop around the pure host state machine (`advance`), which decides each step of this
//! host's update.
//!
//! `poll` and `handle_event` feed the state machine its inputs, and `step` performs the actions that it
//! returns, in order. The loop itself waits only for the ledger to be written. All other I/O runs in
//! background tasks, which send their results back as `DriverEvent`s:
//!
//! | Module | Background tasks |
//! |---|---|
//! | `health` | Probe the database, and pass the result on to the load balancers and the leader |
//! | `proposals` | Ask the leader for permits, and send it progress reports |
//! | `running_effect` | Run one effect, such as stopping the database |

mod health;
mod proposals;
mod running_effect;

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use aegis_updates_host_os::{BootClock, files, since_boot_ms};
use aegis_updates_model::fleet::observation::Observation;
use aegis_updates_node::host_machine::{Action, HealthProbe, Host, Input, advance};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep_until};

use self::health::Health;
use self::proposals::send_reports;
use self::running_effect::RunningEffect;
use crate::agent::effects::HostEffects;
use crate::agent::monitors;
use crate::availability::readiness::ReadinessSwitch;
use crate::cluster_link::ClusterLink;

/// How often the state machine gets a tick during an update. Timeouts and probes have their own
/// timers.
const TICK: Duration = Duration::from_millis(200);
/// How often the request that tells the database to drain is repeated. Some databases undo a drain
/// automatically: the Aegis database does so with its next heartbeat, within five seconds.
const DRAIN_RENEWAL_INTERVAL: Duration = Duration::from_secs(2);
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
    health: Health,
    /// A read of the database's counters of SQL statements is running. Only one runs at a time.
    reading_statements: bool,
    /// When the drain request was last repeated.
    drain_renewed_at: Option<Instant>,
    running_effect: Option<RunningEffect>,
    /// Whether the state machine allows client traffic.
    ready: bool,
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
        // The monitors end as soon as this future is dropped. During a host shutdown, one of them would
        // otherwise spawn a new supervisor, which would start the database again.
        let _monitors = monitors::spawn(&self.effects, &events);
        let mut background = Background {
            events,
            reports,
            health: Health::default(),
            reading_statements: false,
            drain_renewed_at: None,
            running_effect: None,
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
                () = sleep_until_due(self.next_deadline(&background)) => {}
                _ = changes.changed() => {}
                Some(event) = event_receiver.recv() => {
                    if let Err(error) = self.handle_event(&mut background, event).await {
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

    /// Updates the state machine, and then starts any probe, sample or drain renewal that is due.
    async fn poll(&mut self, background: &mut Background) -> Result<(), files::Error> {
        self.feed_current_state(background).await?;
        self.start_probe_if_due(background);
        self.send_sample_if_due(background);
        self.renew_drain_if_due(background);
        Ok(())
    }

    /// Feeds the cluster's state, the balancers' state and the time to the state machine, which reacts only
    /// to changes. The order of the inputs matters.
    async fn feed_current_state(
        &mut self,
        background: &mut Background,
    ) -> Result<(), files::Error> {
        let contact_age_ms = u64::try_from(self.link.contact_age().as_millis()).unwrap_or(u64::MAX);
        let last_contact_ms = since_boot_ms().saturating_sub(contact_age_ms);
        // The state machine must know which waits for load balancers to skip before it gets the cluster
        // state, because a permit in that state may begin the drain.
        if self.is_updating() {
            let mut skipped = self.link.optional_waits();
            let needless = self.effects.needless_waits();
            skipped.retain(|it| needless.contains(it));
            self.step(background, Input::SkippedWaits(skipped)).await?;
        }
        if let Some(applied) = self.link.applied() {
            // Work on a new intent must not start from a cached status of the process manager.
            let has_new_intent = applied.generation > self.host.ledger.newest_generation;
            if has_new_intent {
                self.effects.invalidate_cache();
            }
            self.step(background, Input::AppliedState(applied)).await?;
        }
        // This comes after the cluster state, because the state machine takes the state that it has as
        // current at the time of the contact.
        let contact = Input::Contact {
            at_ms: last_contact_ms,
        };
        self.step(background, contact).await?;
        if self.is_updating() {
            let balancers = Input::Balancers(self.readiness.acknowledgement());
            self.step(background, balancers).await?;
        }
        self.step(background, Input::Tick).await
    }

    /// Returns the next time at which a probe, a sample or a state machine timeout is due.
    fn next_deadline(&self, background: &Background) -> Option<Instant> {
        let probe_deadline = background.health.next_probe(self.probe_interval());
        let now_ms = since_boot_ms();
        let wakeup_ms = self.host.next_wakeup_ms(now_ms);
        let machine_deadline =
            wakeup_ms.map(|due_ms| Instant::now() + Duration::from_millis(due_ms - now_ms));
        [
            probe_deadline,
            machine_deadline,
            background.health.next_sample(),
        ]
        .into_iter()
        .flatten()
        .min()
    }

    /// Whether the host is working on an intent, and has no final result for it yet.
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
        match event {
            DriverEvent::Probed(probe) => {
                if let Some(input) = self.finish_probe(background, probe) {
                    self.step(background, input).await?;
                }
            }
            DriverEvent::Flush(done) => {
                let _ = done.send(());
            }
            DriverEvent::Input(input) => {
                background.note_finished_task(&input);
                self.step(background, input).await?;
            }
        }
        Ok(())
    }

    /// Passes one input to the state machine and performs the resulting actions in order.
    async fn step(
        &mut self,
        background: &mut Background,
        input: Input,
    ) -> Result<(), files::Error> {
        let actions = advance(&mut self.host, input, self.clock.now());
        self.inform_protector();
        for action in actions {
            self.perform(background, action).await?;
        }
        self.read_statements_if_due(background);
        Ok(())
    }

    /// Passes the protector, which runs outside the state machine, the facts that it needs from it.
    fn inform_protector(&self) {
        let Some(protector) = self.effects.protector() else {
            return;
        };
        // The fence makes clients wait only while the restart is progressing, and refuses them otherwise.
        let is_progressing = self.host.is_restart_progressing(self.clock.now().ms);
        protector.fence.note_progress(is_progressing);
        protector.note_failing(self.host.is_failing());
        protector.note_losses(&self.host.ledger);
        protector.backups.note_work(&self.host.ledger);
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
            Action::Run { id, effect } => self.start_effect(background, id, effect),
            Action::Cancel { id } => background.cancel_effect(id),
        }
        Ok(())
    }

    /// Reads the database's counters of SQL statements in the background, if the state machine wants them.
    /// The state machine uses the counters to notice that more statements fail on a new release.
    fn read_statements_if_due(&self, background: &mut Background) {
        let at_ms = self.clock.now().ms;
        if background.reading_statements || !self.host.wants_statements(at_ms) {
            return;
        }
        background.reading_statements = true;
        let effects = self.effects.clone();
        let events = background.events.clone();
        let may_log_in = self.host.judges_statements();
        tokio::spawn(async move {
            let reading = effects.statements(may_log_in).await;
            let _ = events.send(DriverEvent::Input(Input::Statements { at_ms, reading }));
        });
    }

    fn renew_drain_if_due(&self, background: &mut Background) {
        let is_drained = self.host.ledger.rotation.drained;
        if !is_drained || !is_due(background.drain_renewed_at, DRAIN_RENEWAL_INTERVAL) {
            return;
        }
        background.drain_renewed_at = Some(Instant::now());
        let effects = self.effects.clone();
        tokio::spawn(async move {
            if let Err(error) = effects.renew_drain().await {
                tracing::debug!(%error, "failed to renew the drain");
            }
        });
    }
}

impl Background {
    /// If `input` is the result of a task that runs one at a time, records that the task has ended.
    fn note_finished_task(&mut self, input: &Input) {
        match input {
            Input::Statements { .. } => self.reading_statements = false,
            Input::EffectDone(done) => drop(self.take_effect(done.id)),
            _ => {}
        }
    }
}

/// Sleeps until `due`, or forever if it is `None`.
async fn sleep_until_due(due: Option<Instant>) {
    match due {
        Some(due) => sleep_until(due).await,
        None => pending().await,
    }
}

fn is_due(last: Option<Instant>, period: Duration) -> bool {
    last.is_none_or(|last| last.elapsed() >= period)
}
