//! Updates the host state machine's view of the database from health probes, and interprets a probe for the
//! other modules.
//!
//! A probe takes time, and may arrive after an effect has changed the database. Its start time (`at_ms`)
//! therefore decides whether it still counts.

use aegis_updates_model::base::limits::PROBE_AGE_MAX;
use aegis_updates_model::fleet::observation::{Notice, Report};
use aegis_updates_model::plans::progress::Step;
use aegis_updates_model::plans::spec::Binary;

use super::context::StepContext;
use super::input::{HealthProbe, Process};
use super::{binaries, exits, external_changes, reports, requested_stop};

/// Stores a probe result, and updates what depends on it: the record of the database's exits, the streak of
/// consecutive good or bad probes, and the last binary that was seen healthy. Reports an external change if
/// there is one.
pub(super) fn handle_probe(context: &mut StepContext, probe: HealthProbe) {
    let stored_probe_ms = context
        .memory
        .probe
        .as_ref()
        .map_or(0, |stored| stored.at_ms);
    context.memory.probe_requested = false;
    // Ignore a probe that started before the last effect ended, or before the stored probe. It
    // would overwrite newer information.
    if probe.at_ms < context.memory.changed_ms || probe.at_ms < stored_probe_ms {
        return;
    }
    let mut external_change = None;
    // While an effect runs, a change may be the host's own.
    if context.ledger.in_flight.is_none() {
        exits::record(context, &probe);
        external_change = external_changes::detect(context, &probe);
    }
    let probe = context.memory.flag_crash_loop(probe);
    context.memory.health = context
        .memory
        .health
        .after(&probe, required_binary(context));
    binaries::record_good_binary(context, &probe);
    context.memory.probe = Some(probe);
    // Report only after storing the probe, because a report includes the stored probe's state, and must
    // show the state after the change.
    if let Some(detail) = external_change {
        reports::report(context, Report::Noticed(Notice::ExternalChange { detail }));
    }
    // If an operator has stopped the database on purpose, update the ledger's record of that stop. If the
    // database is back after an exit, report that.
    requested_stop::track(context);
    exits::report_recovery(context);
}

/// Returns the binary that must be running for a probe to count as good. From the step `Verifying` on,
/// that is the binary that the work installs. Before that step, any healthy binary counts.
fn required_binary<'a>(context: &'a StepContext) -> Option<&'a Binary> {
    if context.ledger.step()? < Step::Verifying {
        return None;
    }
    context.work()?.intent.goal.target_binary()
}

/// Returns the stored probe if it is recent enough to justify a disruptive step. Otherwise requests a
/// new probe, and returns `None`.
pub(super) fn recent_probe(context: &mut StepContext) -> Option<HealthProbe> {
    let now_ms = context.now.ms;
    let recent = context
        .fresh_probe()
        .filter(|probe| probe.age_ms(now_ms) <= PROBE_AGE_MAX.0);
    if recent.is_none() {
        context.request_probe();
    }
    recent
}

/// Whether the node is in rotation, but the daemon cannot read its health because the daemon's own
/// login or TLS settings are wrong. Such a database may be serving normally, so it must not be treated
/// as unhealthy.
pub(super) const fn serves_unobserved(context: &StepContext, probe: &HealthProbe) -> bool {
    probe.is_access_refused && context.ledger.rotation.ready
}

impl HealthProbe {
    /// Whether the database is healthy and runs `binary`, by both digest and version.
    pub(crate) fn serves(&self, binary: &Binary) -> bool {
        self.database.serves(binary)
    }

    /// Returns the time since the probe finished. The probe began at `at_ms`, and then waited for the
    /// process manager (`inspected_ms`) and for the database (`waited_ms`). If the age included those
    /// waits, a slow manager or database would make every probe too old to act on.
    pub(crate) const fn age_ms(&self, now_ms: u64) -> u64 {
        let asked_ms = self.at_ms.saturating_add(self.inspected_ms);
        now_ms.saturating_sub(asked_ms.saturating_add(self.waited_ms))
    }

    /// Whether the database responds, healthy or not.
    pub const fn responds(&self) -> bool {
        self.database.healthy || self.has_response
    }

    pub(crate) const fn is_down(&self) -> bool {
        self.process.is_none()
    }

    /// Returns the running binary if the database is healthy.
    pub(crate) fn healthy_binary(&self) -> Option<Binary> {
        let database = &self.database;
        match (&database.version, database.digest) {
            (Some(version), Some(digest)) if database.healthy => Some(Binary {
                version: version.clone(),
                digest,
            }),
            _ => None,
        }
    }

    /// Summarizes the probe for an error message.
    pub(crate) fn describe(&self) -> String {
        let reason = self.detail.as_deref().unwrap_or("no reason was given");
        if self.is_down() {
            format!("the database is not running ({reason})")
        } else if self.is_access_refused {
            format!("the database's health is unknown ({reason})")
        } else if self.database.healthy {
            let version = self.database.version.as_deref().unwrap_or("none");
            format!("the database is healthy with version {version}")
        } else {
            format!("the database is not healthy ({reason})")
        }
    }
}

impl Process {
    pub const fn is_same_process(&self, other: &Self) -> bool {
        self.pid == other.pid && self.start_time == other.start_time
    }
}
