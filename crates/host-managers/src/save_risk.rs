//! Finds the set-ups in which a plan's stop can still cut the database's save short (R25).

use aegis_updates_model::forecast::SaveRisk;

use crate::service::detect::{DetectedManager, detect_manager};
use crate::service::pm2;
use crate::service::systemd::stop_guard;

/// Returns the risk for the database's process `pid`. `is_shared` is set if other nodes start the
/// same file. Blocking.
pub fn find_save_risk(pid: u32, is_shared: bool) -> Option<SaveRisk> {
    match detect_manager(pid) {
        DetectedManager::Systemd { unit } => stop_guard::save_risk(&unit, pid, is_shared),
        DetectedManager::Pm2 { .. } => {
            (is_shared && pm2::has_wrapper(pid)).then_some(SaveRisk::MoveUnderPm2)
        }
        _ => None,
    }
}
