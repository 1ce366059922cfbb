//! Explains the hosts whose disk is full or read-only.

use aegis_updates_model::base::ids::NodeName;
use aegis_updates_model::base::shell::shell_quote;
use aegis_updates_model::fleet::disk::{Cause, DiskFault};
use aegis_updates_model::fleet::view::{ClusterView, Host};

use super::wait_reasons::Wait;
use crate::state_machine::state::State;

/// Returns a wait for each such host, unless an operator has marked it as down.
pub(crate) fn waits(state: &State, view: &ClusterView) -> Vec<Wait> {
    let waits = view.hosts.iter().filter_map(|(name, host)| {
        let fault = host.disk_fault.as_deref()?;
        let is_expected = state.nodes.get(name)?.marked_down.is_none();
        is_expected.then(|| wait(name, host, fault))
    });
    waits.collect()
}

fn wait(name: &NodeName, host: &Host, fault: &DiskFault) -> Wait {
    let DiskFault { directory, cause } = fault;
    let detail = match host.fresh_sample() {
        Some(_) => format!("{name}: the disk of {directory} {cause}"),
        None => format!("{name} last reported that the disk of {directory} {cause}"),
    };
    let (remedy, program) = match cause {
        Cause::Full { .. } => ("free up space on", "df -h"),
        Cause::NoInodes => ("delete unused files from", "df -i"),
        Cause::ReadOnly => ("repair and remount", "findmnt --target"),
    };
    Wait::needs_operator("disk_unwritable", name, detail).help(
        format!("on {name}, {remedy} this file system"),
        format!("{program} {}", shell_quote(directory)),
    )
}
