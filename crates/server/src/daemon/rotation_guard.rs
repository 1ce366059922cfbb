//! Keeps the node out of rotation while it may run a release that the cluster has moved away from.
//!
//! A host that was down knows nothing of the updates and rollbacks that it missed, and its database
//! starts with whichever binary is installed.

use std::path::Path;
use std::time::Duration;

use aegis_updates_host::ReadinessSwitch;
use aegis_updates_host_os::{BootClock, ProcessIdentity, json_file};
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::NodeName;
use aegis_updates_model::base::limits::ISOLATED_AFTER;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout};

use crate::control::replica::Replica;

/// How long a host that has just booted waits for the cluster before it serves anyway. The limit
/// keeps the databases available if the daemons have no quorum.
const BOOT_WAIT: Duration = Duration::from_secs(10);
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

const BOOTED: &str = "the host has just booted and is catching up with the cluster";
const MARKED_DOWN: &str = "the host is marked down";
const REMOVED: &str = "the host was removed from the cluster while it was unreachable";

/// Identifies one boot of a host. A container keeps the kernel's boot ID, but gets a new init
/// process.
#[derive(PartialEq, Eq, Serialize, Deserialize)]
struct Boot {
    kernel: Option<Digest>,
    init: Option<ProcessIdentity>,
}

/// Withholds the node if the host has rebooted since a daemon last ran from `data_dir`, and returns
/// whether it has. This must precede the first readiness check. Blocking.
pub(crate) fn hold_after_boot(switch: &ReadinessSwitch, data_dir: &Path) -> bool {
    let path = data_dir.join("boot.json");
    let boot = Boot {
        kernel: BootClock::read().ok().map(|clock| clock.now().boot),
        init: ProcessIdentity::from_pid(1),
    };
    let previous: Option<Boot> = json_file::read(&path).ok().flatten();
    if previous.as_ref() != Some(&boot)
        && let Err(error) = json_file::write(&path, &boot)
    {
        tracing::warn!(%error, "failed to record this boot");
    }
    let has_rebooted = previous.is_some_and(|previous| previous != boot);
    switch.withhold(has_rebooted.then_some(BOOTED));
    has_rebooted
}

/// Updates `switch` until the future is dropped.
pub(crate) async fn run(
    replica: Replica,
    node: NodeName,
    switch: ReadinessSwitch,
    has_rebooted: bool,
) {
    let started_at = Instant::now();
    let mut changes = replica.published().watch_index();
    let mut has_caught_up = false;
    // Set while the other members reject this one as removed: whether it was absent at the time.
    let mut removal = None;
    loop {
        let state = replica.state();
        let is_marked_down = state.node(&node).is_ok_and(|it| it.marked_down.is_some());
        let is_absent = !has_caught_up || replica.commit_age() > ISOLATED_AFTER.as_duration();
        removal = replica.is_removed().then(|| removal.unwrap_or(is_absent));
        let reason = if removal == Some(true) {
            Some(REMOVED)
        } else if is_marked_down {
            Some(MARKED_DOWN)
        } else {
            let is_waiting = has_rebooted && !has_caught_up && started_at.elapsed() < BOOT_WAIT;
            is_waiting.then_some(BOOTED)
        };
        if switch.withhold(reason) {
            match reason {
                Some(reason) => tracing::warn!(reason, "the node is reported as not ready"),
                None => tracing::info!("the node may return to service"),
            }
        }
        if !has_caught_up && matches!(timeout(CHECK_INTERVAL, replica.read()).await, Ok(Ok(_))) {
            has_caught_up = true;
            continue;
        }
        let _ = timeout(CHECK_INTERVAL, changes.changed()).await;
    }
}
