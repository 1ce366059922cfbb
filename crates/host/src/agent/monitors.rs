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

/// The normal interval of the tasks. It is named for the check that the process manager is running.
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

/// Records the settings that PM2's ecosystem file declares, unless they are recorded already. The host
/// later compares the file with that record, to detect an operator's edit. Retries until the database and
/// its process manager are running.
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
/// If that command connects to the database's address, the listener makes it wait until the database has
/// started. But the process manager starts the database only after the command has ended.
/// `unblock_commands` resets the command's connections, so that it stops waiting.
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

/// Detects that the host was paused, as in a suspended virtual machine, and records that the database may
/// have missed replicated writes. A peer gives up on a write that gets no response within `PAUSE_MAX_MS`.
///
/// The task detects a pause by measuring how late its own sleep ends. It does nothing else, so that slow
/// work is not mistaken for a pause.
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

/// Calls `maintain_service` periodically, and less often after an error. That call has two duties. If
/// several nodes were started from one binary file, it keeps the highest version that they run in that
/// file. It also removes what a finished plan has added to the process manager's configuration.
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

/// Restarts the process manager if it has exited, because nothing else would restart the database after a
/// crash. Passes each such repair to the state machine, which reports it to the cluster.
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
/// missed. `protector.standby` manages the listener and finds those losses. It returns each loss again in
/// every pass, until this task confirms that the ledger has stored the loss.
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
            // Run the next pass as soon as the plan ends, because that pass records the plan's end. An
            // operator's script may reboot the host right after the plan. If the end were not recorded by
            // then, the downtime would be reported as writes that the node missed during the plan.
            let _ = timeout(LISTENER_CHECK_INTERVAL, protector.standby.plan_end()).await;
        } else {
            sleep(MANAGER_CHECK_INTERVAL).await;
        }
    }
}

/// Logs a `Delivery` and passes it to the state machine. A delivery holds the findings (notes for the
/// operator) and the data losses that the checks have produced. Returns true once the ledger has stored the
/// delivery, and false if the delivery is empty or the driver has stopped.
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
