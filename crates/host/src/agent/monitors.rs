//! The periodic tasks that run beside the driver's loop. Those that need the protector end at once on a host
//! that has none.

use std::sync::Arc;
use std::time::Duration;

use aegis_updates_host_os::since_boot_ms;
use aegis_updates_model::data::error::DataError;
use aegis_updates_node::data::records::Delivery;
use aegis_updates_node::data::replication::PAUSE_MAX_MS;
use aegis_updates_node::host_machine::Input;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::driver::DriverEvent;
use super::effects::HostEffects;
use crate::protection::{Protector, RunMonitor, backups};

/// The normal interval of the tasks.
const INTERVAL: Duration = Duration::from_secs(1);
/// The longer interval after an attempt that did not succeed.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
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
    tasks.spawn(record_ecosystem_settings(effects.clone()));
    tasks.spawn(serve_backups(effects.clone()));
    tasks
}

/// Responds to `node backup` and `node restore`.
async fn serve_backups(effects: Arc<dyn HostEffects>) {
    if let Some(protector) = effects.protector() {
        Box::pin(backups::serve(protector)).await;
    }
}

/// Records the settings that PM2's ecosystem file declares, unless they are recorded already. The host
/// later compares the file with that record, to detect an operator's edit. Retries until the database and
/// its process manager are running.
async fn record_ecosystem_settings(effects: Arc<dyn HostEffects>) {
    while let Some(protector) = effects.protector()
        && protector.settings.record_first_evaluation().await.is_none()
    {
        sleep(RETRY_INTERVAL).await;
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
        let interval = match protector.fence.unblock_commands().await {
            Ok(()) if protector.site.link.active_plan().is_some() => LISTENER_CHECK_INTERVAL,
            Ok(()) => INTERVAL,
            Err(why) => {
                tracing::warn!(%why, "cannot reset the connection of a command that delays the restart");
                INTERVAL
            }
        };
        sleep(interval).await;
    }
}

/// Detects that the host was paused, as in a suspended virtual machine, and records that the database may
/// have missed replicated writes. A peer gives up on a write that gets no response within `PAUSE_MAX_MS`.
///
/// The task detects a pause by measuring how late its own sleep ends. It does nothing else, so that slow
/// work is not mistaken for a pause.
async fn monitor_pauses(effects: Arc<dyn HostEffects>) {
    while let Some(protector) = effects.protector() {
        let due_ms = since_boot_ms() + INTERVAL.as_millis() as u64;
        sleep(INTERVAL).await;
        if since_boot_ms() > due_ms + PAUSE_MAX_MS
            && let Err(why) = protector.standby.note_pause().await
        {
            tracing::warn!(%why, "cannot record that the host did not run");
        }
    }
}

/// Calls `HostEffects::maintain_service` periodically, and less often after an error.
async fn monitor_service(effects: Arc<dyn HostEffects>) {
    let mut last_error = None;
    loop {
        let interval = if last_error.is_some() {
            RETRY_INTERVAL
        } else {
            INTERVAL
        };
        sleep(interval).await;
        let error = effects.maintain_service().await.err();
        if error != last_error
            && let Some(why) = &error
        {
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
        sleep(INTERVAL).await;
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

/// Runs `check_replication` periodically, and more often during a plan.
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
        let error = check_replication(protector, &events).await.err();
        if error != last_error
            && let Some(why) = &error
        {
            tracing::warn!(%why, "cannot maintain the write listener");
        }
        last_error = error;
        if is_plan_active {
            // Run the next pass as soon as the plan ends, because that pass records the plan's end. An
            // operator's script may reboot the host right after the plan. If the end were not recorded by
            // then, the downtime would be reported as writes that the node missed during the plan.
            let _ = timeout(LISTENER_CHECK_INTERVAL, protector.standby.plan_end()).await;
        } else {
            sleep(INTERVAL).await;
        }
    }
}

/// Keeps the listener running during a plan, and reports the replicated writes that the node may have
/// missed. `watch_replication` returns each loss again until the ledger is confirmed to have it.
async fn check_replication(
    protector: &Protector,
    events: &mpsc::UnboundedSender<DriverEvent>,
) -> Result<(), DataError> {
    let losses = protector.standby.watch_replication().await?;
    let delivery = Delivery {
        losses: losses.clone(),
        ..Delivery::default()
    };
    let is_stored = report(events, delivery).await;
    if is_stored {
        protector.standby.confirm_losses_reported(&losses).await?;
    }
    Ok(())
}

/// Logs the findings and losses in `delivery`, and passes them to the state machine. Returns true once the
/// ledger has stored them, and false if there are none or the driver has stopped.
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
