//! Converts between a live process (`ProcessIdentity`) and the `Run` that the data checks store for it.
//!
//! A *run* is one lifetime of the database's process. It includes the boot's ID, because after a reboot
//! another process can have the same PID and start time.

use aegis_updates_host_os::{BootClock, ProcessIdentity, proc, since_boot_ms, unix_ms};
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::data::carry::{Carry, Run};

/// Returns the ID of the host's current boot.
fn current_boot() -> Option<Digest> {
    Some(BootClock::read().ok()?.now().boot)
}

/// Describes `process` as a run. Returns `None` if its start time cannot be read, as after its exit.
pub(super) fn run_of(process: ProcessIdentity) -> Option<Run> {
    let age_ms = since_boot_ms().saturating_sub(proc::start_ms(process.pid)?);
    Some(Run {
        id: (process.pid, process.start_ticks),
        started_unix_ms: unix_ms().saturating_sub(age_ms),
        boot: current_boot(),
    })
}

/// Returns the process that holds the database's in-memory data, such as its secrets, if it still runs.
/// `carry` is the host's record of that data, and names that process as its *holder*.
pub(super) fn running_holder(carry: &Carry) -> Option<ProcessIdentity> {
    running_process(carry.holder()?.run())
}

/// Returns the process of this run, if it has not exited.
pub(super) fn running_process(run: Run) -> Option<ProcessIdentity> {
    let (pid, start_ticks) = run.id;
    let process = ProcessIdentity { pid, start_ticks };
    let is_alive = process.is_running() && !run.is_from_another_boot(current_boot());
    is_alive.then_some(process)
}
