//! The periodic tasks that run beside the driver's loop.

use std::sync::Arc;
use std::time::Duration;

use aegis_updates_host_os::since_boot_ms;
use aegis_updates_node::data::records::Delivery;
use aegis_updates_node::data::replication::PAUSE_MAX_MS;
use aegis_updates_node::host_machine::Input;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::driver::DriverEvent;
use super::effects::HostEffects;
use crate::protection::RunMonitor;

/// How often to check that the process manager is running. Without it, the database would stay down
/// after its next crash.
const MANAGER_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How often the write listener is checked during a plan.
const LISTENER_CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// Starts the tasks. Dropping the result ends them.
pub(super) fn spawn(
    effects: &Arc<dyn HostEffects>,
    events: &mpsc::UnboundedSender<DriverEvent>,
) -> JoinSet<()> {
    let mut tasks = JoinSet::new();
    tasks.spawn(monitor_process_manager(effects.clone(), events.clone()));
    tasks.spawn(monitor_runs(effects.clone(), events.clone()));
    tasks.spawn(monitor_replication(effects.clone(), events.clone()));
    tasks.spawn(monitor_service(effects.clone()));
    tasks.spawn(monitor_pauses(effects.clone()));
    tasks.spawn(monitor_commands(effects.clone()));
    tasks.spawn(record_first_evaluation(effects.clone()));
    tasks
}

async fn record_first_evaluation(effects: Arc<dyn HostEffects>) {
    while let Some(protector) = effects.protector()
        && protector.settings.record_first_evaluation().await.is_none()
    {
        sleep(MANAGER_CHECK_INTERVAL * 5).await;
    }
}

/// Keeps the process manager's commands from waiting for the listener.
async fn monitor_commands(effects: Arc<dyn HostEffects>) {
    while let Some(protector) = effects.protector() {
        let is_urgent = match protector.fence.unblock_commands().await {
            Ok(()) => protector.site.link.active_plan().is_some(),
            Err(why) => {
                tracing::warn!(%why, "cannot reset the connection of a command that delays the restart");
                false
            }
        };
        sleep(if is_urgent {
            LISTENER_CHECK_INTERVAL
        } else {
            MANAGER_CHECK_INTERVAL
        })
        .await;
    }
}

/// Notices that the host did not run. It waits for nothing else, so a slow step is no pause.
async fn monitor_pauses(effects: Arc<dyn HostEffects>) {
    while let Some(protector) = effects.protector() {
        let due_ms = since_boot_ms() + MANAGER_CHECK_INTERVAL.as_millis() as u64;
        sleep(MANAGER_CHECK_INTERVAL).await;
        if since_boot_ms() > due_ms + PAUSE_MAX_MS
            && let Err(why) = protector.standby.note_pause().await
        {
            tracing::warn!(%why, "cannot record that the host did not run");
        }
    }
}

async fn monitor_service(effects: Arc<dyn HostEffects>) {
    // The last error, so that a repeated one is logged only once.
    let mut last_error = None;
    loop {
        sleep(MANAGER_CHECK_INTERVAL * if last_error.is_some() { 5 } else { 1 }).await;
        let error = effects.maintain_service().await.err();
        if let Some(why) = error.as_ref().filter(|_| error != last_error) {
            tracing::warn!(%why, "cannot maintain the database's service");
        }
        last_error = error;
    }
}

/// Keeps the process manager running, and passes each repair to the state machine to be reported.
async fn monitor_process_manager(
    effects: Arc<dyn HostEffects>,
    events: mpsc::UnboundedSender<DriverEvent>,
) {
    // The last error, so that a repeated one is logged only once.
    let mut last_error = None;
    loop {
        sleep(MANAGER_CHECK_INTERVAL).await;
        match effects.ensure_manager_running().await {
            Ok(None) => last_error = None,
            Ok(Some(detail)) => {
                last_error = None;
                tracing::warn!("this host {detail}");
                let _ = events.send(DriverEvent::Input(Input::Repaired { detail }));
            }
            Err(error) => {
                let text = error.to_string();
                if last_error.as_ref() != Some(&text) {
                    tracing::error!(%error, "process manager unavailable; the database will not be restarted if it exits");
                }
                last_error = Some(text);
            }
        }
    }
}

/// Follows the database's runs between planned restarts, and reports what their checks find.
async fn monitor_runs(effects: Arc<dyn HostEffects>, events: mpsc::UnboundedSender<DriverEvent>) {
    let Some(protector) = effects.protector() else {
        return;
    };
    let monitor = RunMonitor::new(protector);
    Box::pin(monitor.run(|delivery| report(&events, delivery))).await;
}

/// Keeps the write listener running during a plan, and reports the writes that may have been missed.
async fn monitor_replication(
    effects: Arc<dyn HostEffects>,
    events: mpsc::UnboundedSender<DriverEvent>,
) {
    let Some(protector) = effects.protector() else {
        return;
    };
    // The last error, so that a repeated one is logged only once.
    let mut last_error = None;
    loop {
        let is_plan_active = protector.site.link.active_plan().is_some();
        let pass = async {
            let losses = protector.standby.watch_replication().await?;
            let delivery = Delivery {
                losses: losses.clone(),
                ..Delivery::default()
            };
            match report(&events, delivery).await {
                true => protector.standby.confirm_losses_reported(&losses).await,
                false => Ok(()),
            }
        };
        let error = pass.await.err();
        if let Some(why) = error.as_ref().filter(|_| error != last_error) {
            tracing::warn!(%why, "cannot maintain the write listener");
        }
        last_error = error;
        if is_plan_active {
            // A script may cut the power as soon as its plan has ended, so the last sample must not wait.
            let _ = timeout(LISTENER_CHECK_INTERVAL, protector.standby.plan_end()).await;
        } else {
            sleep(MANAGER_CHECK_INTERVAL).await;
        }
    }
}

/// Passes a delivery to the state machine. Returns true if it is not empty, and has reached the ledger.
async fn report(events: &mpsc::UnboundedSender<DriverEvent>, delivery: Delivery) -> bool {
    if delivery.is_empty() {
        return false;
    }
    for finding in &delivery.findings {
        tracing::warn!("{finding}");
    }
    for lost in &delivery.losses {
        tracing::warn!("{lost}");
    }
    for input in Input::of_delivery(delivery) {
        let _ = events.send(DriverEvent::Input(input));
    }
    let (done, flushed) = oneshot::channel();
    events.send(DriverEvent::Flush(done)).is_ok() && flushed.await.is_ok()
}
