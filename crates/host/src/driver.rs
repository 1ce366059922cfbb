//! The event loop around the pure host state machine (`advance`).
//!
//! The driver feeds the state machine the replicated state, health probes and the results of
//! effects. It then performs the returned actions in order: persisting the ledger (the host's
//! durable record of its progress), running an effect, requesting a permit from the leader or
//! sending a report. It also sends health samples to the leader and updates the readiness endpoint.
//! All decisions are made by the state machine.

use std::collections::VecDeque;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use aegis_updates_core::fleet::intent::Permit;
use aegis_updates_core::fleet::observation::Observation;
use aegis_updates_core::host_machine::{
    Action, Done, Effect, Failure, FailureKind, Gave, HealthProbe, Host, Input, advance,
};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, sleep_until, timeout};
use tokio_util::sync::CancellationToken;

use super::boot::{self, Boot};
use super::effects::HostEffects;
use super::files;
use super::link::{Link, ProposalError};
use super::readiness::{State, Switch};

/// How often the state machine gets a tick during an update. Timeouts and probes have their own
/// timers.
const TICK: Duration = Duration::from_millis(200);
/// The probe interval outside an update. It matches the rate at which the leader needs samples.
const PROBE_IDLE: Duration = Duration::from_secs(1);
/// How often to check that the process manager is running. Without it, the database would stay down
/// after its next crash.
const TEND_EVERY: Duration = Duration::from_secs(1);
const SAMPLE_EVERY: Duration = Duration::from_secs(1);
/// How often a drain is repeated. Some databases undo it automatically: Aegis does so with its next
/// heartbeat, within five seconds.
const DRAIN_AGAIN: Duration = Duration::from_secs(2);
/// Keeps a hung probe from blocking the next one. A database that takes this long is not healthy.
const PROBE_MAX: Duration = Duration::from_secs(10);
/// Reports queue up only while another is being sent. The state machine repeats a dropped one.
const REPORTS_WAITING_MAX: usize = 16;

/// The host state machine and the interfaces through which it acts.
pub struct Driver {
    pub host: Host,
    pub effects: Arc<dyn HostEffects>,
    pub link: Arc<dyn Link>,
    pub switch: Switch,
    pub boot: Boot,
}

/// A message from a background task to the loop.
enum News {
    Input(Input),
    Probed(Option<HealthProbe>),
}

/// The loop's record of its background tasks and their latest results.
struct Background {
    news: mpsc::UnboundedSender<News>,
    reports: mpsc::Sender<Observation>,
    probing: bool,
    /// When the latest probe started.
    probed_at: Option<Instant>,
    sampled: Option<(Instant, Urgent)>,
    drained_at: Option<Instant>,
    /// The ID of the running effect, and the token that cancels it.
    act: Option<(u64, CancellationToken)>,
    newest: Option<HealthProbe>,
    ready: bool,
}

/// The parts of a health sample whose change is sent to the leader immediately.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Urgent {
    term: u64,
    healthy: bool,
    drained: bool,
    ready: bool,
}

impl Driver {
    /// Runs until `stop` changes. An effect that is still running is left to finish, or to be
    /// killed by the next daemon.
    ///
    /// Fails if the ledger cannot be written, because the host must not act without recording it.
    pub async fn run(mut self, mut stop: watch::Receiver<bool>) -> Result<(), files::Error> {
        let (news, mut arriving) = mpsc::unbounded_channel();
        let (reports, waiting) = mpsc::channel(REPORTS_WAITING_MAX);
        let reporting = tokio::spawn(report(self.link.clone(), waiting, news.clone()));
        let tending = tokio::spawn(tend(self.effects.clone(), news.clone()));
        let mut background = Background {
            news,
            reports,
            probing: false,
            probed_at: None,
            sampled: None,
            drained_at: None,
            act: None,
            newest: None,
            ready: self.host.ledger.ready,
        };
        let mut changes = self.link.changes();
        let mut ticks = interval(TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        self.tell(&mut background, Input::Restarted).await?;
        let ended = loop {
            tokio::select! {
                _ = stop.changed() => break Ok(()),
                _ = ticks.tick(), if self.in_hand() => {}
                () = at(self.due(&background)) => {}
                _ = changes.changed() => {}
                Some(news) = arriving.recv() => {
                    if let Err(error) = self.hear(&mut background, news).await {
                        break Err(error);
                    }
                    continue;
                }
            }
            if let Err(error) = self.lap(&mut background).await {
                break Err(error);
            }
        };
        reporting.abort();
        tending.abort();
        ended
    }

    /// Feeds the current cluster state and time to the state machine, which reacts only to changes.
    /// Then starts any probe, sample or drain renewal that is due.
    async fn lap(&mut self, background: &mut Background) -> Result<(), files::Error> {
        let age = u64::try_from(self.link.contact_age().as_millis()).unwrap_or(u64::MAX);
        let at_ms = boot::now_ms().saturating_sub(age);
        // `Contact` asserts that the applied state is current, so that state must be delivered
        // first.
        if let Some(applied) = self.link.applied() {
            if applied.generation > self.host.ledger.newest {
                self.effects.forget();
            }
            self.tell(background, Input::Applied(applied)).await?;
        }
        self.tell(background, Input::Contact { at_ms }).await?;
        self.tell(background, Input::Tick).await?;
        if !background.probing && is_due(background.probed_at, self.probe_every()) {
            self.probe(background);
        }
        self.sample(background);
        if self.host.ledger.drained && is_due(background.drained_at, DRAIN_AGAIN) {
            self.drain_again(background);
        }
        Ok(())
    }

    /// Returns the next time at which a probe, a sample or a state machine timeout is due.
    fn due(&self, background: &Background) -> Option<Instant> {
        let probe = if background.probing {
            None
        } else {
            background.probed_at.map(|at| at + self.probe_every())
        };
        let now_ms = boot::now_ms();
        let machine = self.host.due_ms(now_ms);
        let machine = machine.map(|due| Instant::now() + Duration::from_millis(due - now_ms));
        // Samples continue during a slow probe, or the leader would consider this host unreachable.
        let sample = background.sampled.map(|(at, _)| at + SAMPLE_EVERY);
        [probe, machine, sample].into_iter().flatten().min()
    }

    /// Returns the probe interval. During an update, the plan sets it.
    fn probe_every(&self) -> Duration {
        if self.in_hand() {
            self.host.probe_pace().0.as_duration()
        } else {
            PROBE_IDLE
        }
    }

    /// Whether the host has work for which it has not yet produced a result.
    fn in_hand(&self) -> bool {
        let work = self.host.ledger.work.as_ref();
        work.is_some_and(|work| !work.is_answered())
    }

    async fn hear(&mut self, background: &mut Background, news: News) -> Result<(), files::Error> {
        let input = match news {
            News::Probed(probe) => {
                background.probing = false;
                let Some(probe) = probe else {
                    return Ok(());
                };
                let known = background.newest.replace(probe.clone());
                self.show_ready(background);
                self.sample(background);
                if let Some(why) = &probe.unseen {
                    // Log each reason once. The state machine must not act on a failed inspection,
                    // so it does not receive this probe.
                    if known.is_none_or(|known| known.unseen != probe.unseen) {
                        tracing::warn!(why, "failed to inspect the database process");
                    }
                    return Ok(());
                }
                Input::HealthProbe(probe)
            }
            News::Input(input) => {
                if let Input::Done(done) = &input
                    && background
                        .act
                        .as_ref()
                        .is_some_and(|(id, _)| *id == done.id)
                {
                    background.act = None;
                }
                input
            }
        };
        self.tell(background, input).await
    }

    /// Passes one input to the state machine and performs the resulting actions in order.
    async fn tell(
        &mut self,
        background: &mut Background,
        input: Input,
    ) -> Result<(), files::Error> {
        let mut todo: VecDeque<Action> = advance(&mut self.host, input, self.boot.now()).into();
        while let Some(action) = todo.pop_front() {
            self.act(background, action).await?;
        }
        Ok(())
    }

    async fn act(
        &mut self,
        background: &mut Background,
        action: Action,
    ) -> Result<(), files::Error> {
        match action {
            Action::Persist => self.effects.keep(&self.host.ledger).await?,
            Action::SetReady(ready) => {
                background.ready = ready;
                self.show_ready(background);
            }
            Action::HealthProbe => self.probe(background),
            // A full queue drops the report. It is repeated until it appears in the replicated
            // state.
            Action::Propose(observation) => drop(background.reports.try_send(observation)),
            Action::Ask(permit) => self.ask(background, permit),
            Action::Run { id, act } => self.start(background, id, act),
            Action::Cancel { id } => cancel(background, id),
        }
        Ok(())
    }

    /// Sets the node ready if the state machine allows traffic and the database responds as
    /// healthy.
    ///
    /// Failing to find the database's process does not make the node unready. The cause could be
    /// the same on every host, and would then take all healthy databases out of rotation.
    fn show_ready(&self, background: &Background) {
        let newest = background.newest.as_ref();
        // Ignore the probe if the process is running but was probed at the wrong address.
        let is_there = |probe: &&HealthProbe| probe.unseen.is_none() || probe.process.is_none();
        let answers = newest.filter(is_there).map(|probe| probe.answers);
        let (state, reason) = match (background.ready, answers) {
            (true, Some(true)) => (State::Ready, "the database is healthy"),
            (true, Some(false)) => (State::Drained, "the database is not healthy"),
            // There is no usable probe, as after a daemon restart, so keep the previous state.
            (true, None) => return,
            (false, _) => (State::Drained, "the node is being updated"),
        };
        let known = self.switch.now();
        if (known.state, known.reason.as_str()) != (state, reason) {
            self.switch.set(state, reason);
        }
    }

    fn probe(&self, background: &mut Background) {
        if background.probing {
            return;
        }
        background.probing = true;
        background.probed_at = Some(Instant::now());
        let (_, patience) = self.host.probe_pace();
        let (effects, news) = (self.effects.clone(), background.news.clone());
        let drained = self.host.ledger.drained;
        tokio::spawn(async move {
            let probe = timeout(PROBE_MAX, effects.probe(drained, patience)).await;
            if probe.is_err() {
                tracing::warn!("database probe timed out");
            }
            // Sending fails only if the loop has ended.
            let _ = news.send(News::Probed(probe.ok()));
        });
    }

    /// Sends a health sample to the leader every second. Sends one immediately if there is a new
    /// leader, which has no samples yet, or if a value used by the safety checks has changed.
    fn sample(&self, background: &mut Background) {
        let Some(probe) = background.newest.clone() else {
            return;
        };
        let probe = self.host.memory.judged(probe);
        let urgent = Urgent {
            term: self.link.term(),
            healthy: probe.database.healthy,
            drained: probe.database.drained,
            ready: self.switch.now().state == State::Ready,
        };
        let told = background
            .sampled
            .as_ref()
            .filter(|(at, told)| at.elapsed() < SAMPLE_EVERY && *told == urgent);
        if told.is_some() {
            return;
        }
        background.sampled = Some((Instant::now(), urgent));
        let (effects, link) = (self.effects.clone(), self.link.clone());
        let (ledger, switch) = (self.host.ledger.clone(), self.switch.clone());
        tokio::spawn(async move {
            let sample = effects.sample(&ledger, &probe, &switch).await;
            link.sample(sample).await;
        });
    }

    fn drain_again(&self, background: &mut Background) {
        background.drained_at = Some(Instant::now());
        let effects = self.effects.clone();
        tokio::spawn(async move {
            if let Err(error) = effects.drain_again().await {
                tracing::debug!(%error, "failed to renew the drain");
            }
        });
    }

    fn ask(&self, background: &Background, permit: Permit) {
        let (link, news) = (self.link.clone(), background.news.clone());
        tokio::spawn(async move {
            let reason = match link.permit(permit.clone()).await {
                Err(error @ (ProposalError::Refused(_) | ProposalError::NotWritten(_))) => {
                    error.to_string()
                }
                // It shows in what is applied, or its lease ends unused.
                Ok(()) | Err(ProposalError::OutcomeUnknown) => return,
            };
            tracing::info!(reason, "permit not granted");
            let _ = news.send(News::Input(Input::PermitRefused { permit, reason }));
        });
    }

    /// Runs an effect in the background and sends its result to the loop. A panic is reported as a
    /// permanent failure.
    fn start(&self, background: &mut Background, id: u64, act: Effect) {
        tracing::info!(id, act = act.name(), "acting");
        let (effects, news) = (self.effects.clone(), background.news.clone());
        let name = act.name();
        let unwanted = CancellationToken::new();
        background.act = Some((id, unwanted.clone()));
        let running = tokio::spawn(async move {
            let run = effects.run(&act, &unwanted);
            if act.ends_early() {
                unwanted.run_until_cancelled(run).await
            } else {
                Some(run.await)
            }
        });
        tokio::spawn(async move {
            let result = match running.await {
                Ok(Some(result)) => result,
                Err(error) if error.is_panic() => {
                    Err(Failure::new(FailureKind::Lasting, error.to_string()))
                }
                Ok(None) | Err(_) => Err(Failure::cancelled()),
            };
            tell_outcome(id, name, &result);
            let _ = news.send(News::Input(Input::Done(Done { id, result })));
        });
    }
}

fn tell_outcome(id: u64, act: &str, result: &Result<Gave, Failure>) {
    match result {
        Ok(_) => tracing::info!(id, act, "action completed"),
        Err(failure) => {
            tracing::warn!(id, act, kind = ?failure.kind, detail = failure.detail, "action failed");
        }
    }
}

fn cancel(background: &mut Background, id: u64) {
    if let Some((_, unwanted)) = background.act.take_if(|(running, _)| *running == id) {
        unwanted.cancel();
    }
}

async fn at(due: Option<Instant>) {
    match due {
        Some(due) => sleep_until(due).await,
        None => pending().await,
    }
}

fn is_due(last: Option<Instant>, every: Duration) -> bool {
    last.is_none_or(|last| last.elapsed() >= every)
}

/// Sends reports one at a time, so that they reach the log in order.
async fn report(
    link: Arc<dyn Link>,
    mut waiting: mpsc::Receiver<Observation>,
    news: mpsc::UnboundedSender<News>,
) {
    while let Some(observation) = waiting.recv().await {
        let sequence = observation.sequence;
        match link.observe(observation).await {
            Err(ProposalError::Refused(refusal)) => {
                tracing::warn!(sequence, %refusal, "the cluster rejected a report from this host");
                let _ = news.send(News::Input(Input::ReportRefused { sequence }));
            }
            Ok(()) | Err(ProposalError::NotWritten(_) | ProposalError::OutcomeUnknown) => {}
        }
    }
}

/// Keeps the process manager running, and passes each repair to the state machine to be reported.
async fn tend(effects: Arc<dyn HostEffects>, news: mpsc::UnboundedSender<News>) {
    let mut problem = None;
    loop {
        sleep(TEND_EVERY).await;
        match effects.tend().await {
            Ok(None) => problem = None,
            Ok(Some(detail)) => {
                problem = None;
                tracing::warn!("this host {detail}");
                let _ = news.send(News::Input(Input::Mended { detail }));
            }
            Err(error) => {
                let text = error.to_string();
                if problem.as_ref() != Some(&text) {
                    tracing::error!(%error, "process manager unavailable; the database will not be restarted if it exits");
                }
                problem = Some(text);
            }
        }
    }
}
