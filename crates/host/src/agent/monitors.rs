//! The periodic tasks that run beside the driver's loop.

use std::sync::Arc;
use std::time::Duration;

use aegis_updates_host_os::since_boot_ms;
use aegis_updates_model::data::status::LostData;
use aegis_updates_node::data::replication::PAUSE_MAX_MS;
use aegis_updates_node::host_machine::{DataOutcome, Input};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::driver::DriverEvent;
use super::effects::HostEffects;
use crate::protection::secrets::SecretsMonitor;
use crate::protection::{CrashMonitor, ReplacementMonitor};

/// How often to check that the process manager is running. Without it, the database would stay down
/// after its next crash.
const MANAGER_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How often the write listener is checked during a plan.
const LISTENER_CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// How often a verified process is checked for its exit. The next one may overwrite a torn file.
const EXIT_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Starts the tasks. Dropping the result ends them.
pub(super) fn spawn(
    effects: &Arc<dyn HostEffects>,
    events: &mpsc::UnboundedSender<DriverEvent>,
) -> JoinSet<()> {
    let mut tasks = JoinSet::new();
    tasks.spawn(monitor_process_manager(effects.clone(), events.clone()));
    tasks.spawn(monitor_memory(effects.clone(), events.clone()));
    tasks.spawn(monitor_crashes(effects.clone(), events.clone()));
    tasks.spawn(monitor_replacement(effects.clone(), events.clone()));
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

/// Imports the exported secrets after an unplanned restart, and reports any that were lost.
async fn monitor_memory(effects: Arc<dyn HostEffects>, events: mpsc::UnboundedSender<DriverEvent>) {
    let Some(protector) = effects.protector() else {
        return;
    };
    let mut monitor = SecretsMonitor::new(protector);
    let mut pause = MANAGER_CHECK_INTERVAL;
    loop {
        sleep(pause).await;
        let report = async {
            let losses = monitor.run_pass().await?;
            match report_losses(&events, &losses).await {
                true => monitor.confirm_reported().await,
                false => Ok(()),
            }
        };
        pause = match report.await {
            Ok(()) => MANAGER_CHECK_INTERVAL,
            Err(why) => {
                tracing::warn!(%why, "cannot check or import the secrets after a restart");
                (pause * 2).min(MANAGER_CHECK_INTERVAL * 30)
            }
        };
    }
}

/// Checks that a binary which was installed outside a plan reads the data, and reports what it overwrote.
async fn monitor_replacement(
    effects: Arc<dyn HostEffects>,
    events: mpsc::UnboundedSender<DriverEvent>,
) {
    let Some(protector) = effects.protector() else {
        return;
    };
    let mut monitor = ReplacementMonitor::new(protector);
    loop {
        sleep(MANAGER_CHECK_INTERVAL).await;
        if let Err(why) = Box::pin(monitor.run_pass()).await {
            tracing::warn!(%why, "cannot check whether the replaced binary reads the data");
        }
        let losses = monitor.losses();
        if report_losses(&events, &losses).await
            && let Err(why) = monitor.confirm_reported(&losses).await
        {
            tracing::warn!(%why, "cannot record that a loss was reported");
        }
    }
}

/// Checks the data after a crash in a plan, and reports the findings.
async fn monitor_crashes(
    effects: Arc<dyn HostEffects>,
    events: mpsc::UnboundedSender<DriverEvent>,
) {
    let Some(protector) = effects.protector() else {
        return;
    };
    let monitor = CrashMonitor::new(protector);
    let mut pause = EXIT_CHECK_INTERVAL;
    loop {
        sleep(pause).await;
        let report = async {
            let findings = monitor.run_pass().await?;
            for finding in &findings {
                tracing::warn!("{finding}");
            }
            let outcome = DataOutcome::from_findings(&findings);
            match !findings.is_empty() && deliver(&events, [Input::CrashChecked(outcome)]).await {
                true => monitor.confirm_reported(&findings).await,
                false => Ok(()),
            }
        };
        let result = report.await;
        if let Err(why) = &result {
            tracing::warn!(%why, "cannot check the data after a crash");
        }
        pause = match result {
            Ok(()) if monitor.is_following() => EXIT_CHECK_INTERVAL,
            Ok(()) => (pause * 2).min(MANAGER_CHECK_INTERVAL),
            Err(_) => (pause * 2).min(MANAGER_CHECK_INTERVAL * 30),
        };
    }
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
        let report = async {
            let losses = protector.standby.watch_replication().await?;
            match report_losses(&events, &losses).await {
                true => protector.standby.confirm_losses_reported(&losses).await,
                false => Ok(()),
            }
        };
        let error = report.await.err();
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

/// Returns true if there are losses and they have reached the ledger.
async fn report_losses(events: &mpsc::UnboundedSender<DriverEvent>, losses: &[LostData]) -> bool {
    for lost in losses {
        tracing::warn!("{lost}");
    }
    !losses.is_empty() && deliver(events, losses.iter().cloned().map(Input::DataLost)).await
}

/// Returns whether the inputs have reached the ledger.
async fn deliver(
    events: &mpsc::UnboundedSender<DriverEvent>,
    inputs: impl IntoIterator<Item = Input>,
) -> bool {
    for input in inputs {
        let _ = events.send(DriverEvent::Input(input));
    }
    let (done, flushed) = oneshot::channel();
    events.send(DriverEvent::Flush(done)).is_ok() && flushed.await.is_ok()
}
