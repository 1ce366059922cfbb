//! Sends notifications of major events, such as a plan that starts, pauses, rolls back or ends.
//!
//! The events come from the journal, the cluster's audit log. The leader delivers them to each
//! receiver in order, and independently of the other receivers. It retries a message until it is
//! accepted, permanently rejected, or a day old. Each receiver's position (its cursor) is recorded in
//! the cluster state, so that the next leader resumes there. A message can be delivered more than
//! once, and then has the same ID.

pub(crate) mod message;
pub(crate) mod receiver;
mod transport;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::Duration;

use aegis_updates_api::member::Order;
use aegis_updates_cluster::advice::wait_reasons::{Wait, WaitKind};
use aegis_updates_cluster::decision::trouble;
use aegis_updates_cluster::state_machine::commands::RecordNotified;
use aegis_updates_host_os::MutexExt as _;
use aegis_updates_host_release::FetchConfig;
use futures_util::future::join_all;
use tokio::sync::watch;
use tokio::time::sleep;

pub(crate) use self::message::{Message, message};
pub(crate) use self::receiver::NotifyConfig;
use self::receiver::Receiver;
use super::member_service::MemberService;
use super::service::{HostService as _, JournalCursor, StateService as _, StatusService as _};

/// How often the journal is checked for new records.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The poll interval until the first cursor is recorded. Events before that cursor are never sent,
/// so a longer interval could miss a plan that starts right away.
const INITIAL_POLL_INTERVAL: Duration = Duration::from_millis(50);
const PAGE_SIZE: usize = 256;
const RETRY_DELAY_MAX: Duration = Duration::from_secs(60);
/// Events older than this are dropped, because they are no longer worth alerting on.
const STALE_MS: u64 = 24 * 3_600_000;

/// What this member knows about its receivers.
#[derive(Debug, Default)]
pub(crate) struct Failures {
    /// The names of all its receivers. Unset until `run` has started.
    configured: OnceLock<Vec<String>>,
    /// The receivers whose latest delivery failed, with the reason and the time.
    failed: Mutex<BTreeMap<&'static str, (String, u64)>>,
}

impl Failures {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<&'static str, (String, u64)>> {
        self.failed.locked()
    }

    pub(crate) fn configured(&self) -> Option<Vec<String>> {
        self.configured.get().cloned()
    }

    /// Returns each receiver that failed within the last day and has not recovered, and why.
    pub(crate) fn current(&self, wall_ms: u64) -> Vec<(&'static str, String)> {
        let mut failures = self.lock();
        failures.retain(|_, (_, at_ms)| wall_ms.saturating_sub(*at_ms) < STALE_MS);
        failures
            .iter()
            .map(|(name, (why, _))| (*name, why.clone()))
            .collect()
    }

    pub(crate) fn waits(&self, wall_ms: u64) -> impl Iterator<Item = Wait> {
        self.current(wall_ms).into_iter().map(|(name, why)| {
            let detail = format!("notifications to the {name} receiver are failing: {why}");
            Wait::new(WaitKind::NeedsPerson, "notification_failed", None, detail)
                .then("this clears with the next successful delivery, after a day, or when the leader's daemon restarts")
                .help("to see the events", "aegis-updates journal list")
        })
    }
}

struct Notifier<'a> {
    service: &'a MemberService,
    network: &'a FetchConfig,
    /// The local cursor of each receiver. It is ahead of the stored one if recording that failed.
    cursors: Mutex<BTreeMap<&'static str, JournalCursor>>,
}

/// Delivers notifications while this member is the leader, until `stop` changes.
pub(crate) async fn run(
    service: Arc<MemberService>,
    config: NotifyConfig,
    network: FetchConfig,
    mut stop: watch::Receiver<bool>,
) {
    let receivers = config.receivers();
    let names = receivers.iter().map(|receiver| receiver.name().to_owned());
    let configured = &service.notification_failures().configured;
    configured.get_or_init(|| names.collect());
    let cursors = receivers.iter().map(|receiver| (receiver.name(), (0, 0)));
    let notifier = Notifier {
        service: &service,
        network: &network,
        cursors: Mutex::new(cursors.collect()),
    };
    tokio::select! {
        _ = stop.changed() => {}
        () = notifier.report_trouble(), if !receivers.is_empty() => {}
        _ = join_all(receivers.iter().map(|receiver| notifier.serve(*receiver))) => {}
    }
}

impl Notifier<'_> {
    fn is_leader(&self) -> bool {
        self.service.replica().opened_term().is_some()
    }

    /// Journals the nodes that begin to fail outside a plan, or recover. Never returns.
    async fn report_trouble(&self) {
        let replica = self.service.replica();
        loop {
            sleep(POLL_INTERVAL).await;
            if !self.is_leader() {
                continue;
            }
            let state = replica.state();
            let view = replica.evidence().view(&state, &replica.consensus());
            for change in trouble::changes(&state, &view) {
                let request = replica.member_request(change.into());
                if let Err(why) = replica.submit(request).await {
                    tracing::debug!(%why, "failed to record a node's health; trying again");
                }
            }
        }
    }

    async fn serve(&self, receiver: Receiver<'_>) {
        loop {
            if self.is_leader() {
                self.deliver_pending(receiver).await;
            } else {
                self.service
                    .notification_failures()
                    .lock()
                    .remove(receiver.name());
            }
            let has_cursor = self.service.replica().state().head.notified.is_some();
            sleep(if has_cursor {
                POLL_INTERVAL
            } else {
                INITIAL_POLL_INTERVAL
            })
            .await;
        }
    }

    /// Delivers the events in the next page of the journal.
    async fn deliver_pending(&self, receiver: Receiver<'_>) {
        let (state, name) = (self.service.replica().state(), receiver.name());
        // Notifications were just enabled. Start at the current entry and do not replay the history.
        let Some(shared) = state.head.notified else {
            return self.submit((state.head.applied, 0), None).await;
        };
        let stored = &state.head.notified_by_receiver;
        let own = self.cursors.locked().get(name).copied();
        // A new receiver starts where the others are.
        let from = stored
            .get(name)
            .or(stored.values().max())
            .copied()
            .max(own)
            .unwrap_or(shared)
            .max(shared);
        if !stored.contains_key(name) {
            return self.save_cursor(name, from).await;
        }
        let Ok(mut records) = self
            .service
            .journal(Order::Oldest, Some(from), PAGE_SIZE)
            .await
        else {
            return;
        };
        // A record that is newer than `state` may be about a plan that `state` does not have. It
        // waits for the next poll.
        records.retain(|record| record.index <= state.head.applied);
        for record in &records {
            if let Some(message) = message(&state, record) {
                let hosts = self.service.hosts().await;
                let message = message.with_outcome(&self.service.replica().state(), &hosts);
                if !self.deliver_with_retries(receiver, &message).await {
                    return;
                }
                self.save_cursor(name, (record.index, record.ordinal)).await;
            }
        }
        // Move past a full page even if it had no events, so that it is not read again.
        if let Some(last) = records.last().filter(|_| records.len() == PAGE_SIZE) {
            self.save_cursor(name, (last.index, last.ordinal)).await;
        }
    }

    /// Returns `false` if this member stopped being the leader before it was done with `message`.
    async fn deliver_with_retries(&self, receiver: Receiver<'_>, message: &Message) -> bool {
        let (name, failures) = (receiver.name(), self.service.notification_failures());
        let mut retry_delay = POLL_INTERVAL;
        // A message from a clock jump is dated in the future, and must not be retried until then.
        let since_ms = message.at_unix_ms.min(self.service.wall_ms());
        while self.service.wall_ms().abs_diff(since_ms) < STALE_MS {
            let now_ms = self.service.wall_ms();
            let Err(error) = receiver
                .deliver(message, self.network, now_ms / 1_000)
                .await
            else {
                failures.lock().remove(name);
                break;
            };
            tracing::warn!(
                receiver = name,
                error.why,
                dropped = error.is_permanent,
                event = message.event,
                "failed to deliver a notification"
            );
            // One failed attempt is not worth an operator's attention.
            if error.is_permanent || retry_delay > POLL_INTERVAL * 4 {
                failures.lock().insert(
                    name,
                    (
                        if error.is_permanent {
                            format!("{}, so the message was dropped", error.why)
                        } else {
                            error.why
                        },
                        now_ms,
                    ),
                );
            }
            if error.is_permanent {
                break;
            }
            sleep(retry_delay).await;
            retry_delay = RETRY_DELAY_MAX.min(retry_delay * 2);
            if !self.is_leader() {
                return false;
            }
        }
        true
    }

    async fn save_cursor(&self, name: &'static str, cursor: JournalCursor) {
        self.cursors.locked().insert(name, cursor);
        self.submit(cursor, Some(name.to_owned())).await;
    }

    async fn submit(&self, position: JournalCursor, receiver: Option<String>) {
        let replica = self.service.replica();
        let request = replica.member_request(RecordNotified { position, receiver }.into());
        if let Err(why) = replica.submit(request).await {
            tracing::debug!(%why, "failed to record notification progress; notifications may be sent again");
        }
    }
}
