//! The periodic tasks that run beside the *driver*, the loop that runs the host state machine.
//!
//! Most tasks use the *protector*, the component that checks the database's data across restarts. They end
//! at once on a host that has none.
//!
//! The *listener* is a process that occupies the database's address during a plan's restart. It makes
//! clients wait, and stores the writes that the database's peers replicate.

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

/// How often to check that the process manager is running. A manager that has exited would not restart the
/// database after a crash. The other tasks use this as their normal interval too.
const MANAGER_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The shorter interval of the tasks that look after the listener during a plan.
const LISTENER_CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// Starts the tasks. Dropping the returned set ends them.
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

/// Records the settings that PM2's ecosystem file declares, so that an operator's later edit of that file
/// can be detected. Retries until the database and its process manager are running.
async fn record_first_evaluation(effects: Arc<dyn HostEffects>) {
    while let Some(protector) = effects.protector()
        && protector.settings.record_first_evaluation().await.is_none()
    {
        sleep(MANAGER_CHECK_INTERVAL * 5).await;
    }
}

/// Breaks a deadlock between the listener and a command that the process manager runs, such as a systemd
/// `ExecStartPre=`.
///
/// If that command connects to the database, the listener makes it wait for the database, whose start waits
/// for the command. `unblock_commands` resets such connections.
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

/// Detects that the host was paused, as in a suspended virtual machine, and records that it may have missed
/// replicated writes. A peer waits only `PAUSE_MAX_MS` for the response to a write.
///
/// A pause shows as a sleep that ends late. This has its own task, so that slow work in another task is not
/// mistaken for a pause.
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

/// Keeps a binary that several nodes share up to date, and removes what an ended plan has added to the
/// process manager's configuration. Runs less often after an error.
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

/// Watches the database's processes between planned restarts, and reports what the data checks find, such
/// as records that a crash has lost.
async fn monitor_runs(effects: Arc<dyn HostEffects>, events: mpsc::UnboundedSender<DriverEvent>) {
    let Some(protector) = effects.protector() else {
        return;
    };
    let monitor = RunMonitor::new(protector);
    Box::pin(monitor.run(|delivery| report(&events, delivery))).await;
}

/// Keeps the listener running during a plan, and reports the replicated writes that the node may have
/// missed. Each loss is reported again until it has been stored in the ledger.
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
            // Run the next pass as soon as the plan ends, because a script may power the host off right
            // away. Until a pass has recorded the plan's end, that reboot would count as one during the
            // plan.
            let _ = timeout(LISTENER_CHECK_INTERVAL, protector.standby.plan_end()).await;
        } else {
            sleep(MANAGER_CHECK_INTERVAL).await;
        }
    }
}

/// Logs a `Delivery`, a batch of findings and losses from the data checks, and passes it to the state
/// machine. Returns true once the ledger has stored it, and false if it is empty or the driver has stopped.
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
