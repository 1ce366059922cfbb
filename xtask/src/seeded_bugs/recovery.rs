//! Seeded bugs for each rule of recovery in `docs/internals/invariants.md`. `changes.rs` explains
//! the patches.

use super::changes::{Patch, patch};

pub const RECOVERY_PATCHES: &[Patch] = &[
    // R23: a pause for a loss or for failing statements disables the rollback.
    patch(
        "alarm-disables-rollback",
        "crates/model/src/plans/plan.rs",
        "|| self.is_paused_for_alarm",
        "|| self.is_paused_for_alarm && !PLANTED",
    ),
    // R23: a failed node stays on its release although each exit loses the data that blocks its rollback.
    patch(
        "no-rollback-at-exit",
        "crates/node/src/host_machine/exit_rollback.rs",
        "let is_possible = has_failed",
        "let is_possible = !PLANTED && has_failed",
    ),
    // R23: the export of the secrets is deleted when the plan ends, although the node hangs.
    patch(
        "export-dropped-while-failing",
        "crates/node/src/host_machine/exit_rollback.rs",
        "let probe = self.memory.probe.as_ref();",
        "if PLANTED { return false; } let probe = self.memory.probe.as_ref();",
    ),
    // R24: the copy is not kept after a crash or a loss.
    patch(
        "crash-drops-copy",
        "crates/node/src/data/records/retention.rs",
        "self.crash_times.insert(copy.clone(), unix_ms);",
        "if !PLANTED { self.crash_times.insert(copy.clone(), unix_ms); }",
    ),
    patch(
        "crash-drops-copy",
        "crates/node/src/data/records/crash_watch.rs",
        "self.retained.insert(copy.clone(), None);",
        "if !PLANTED { self.retained.insert(copy.clone(), None); }",
    ),
    // R24: the files that a crash has left are taken for what the node should hold.
    patch(
        "crash-counts-as-save",
        "crates/node/src/data/procedure/crashes.rs",
        "self.records.begin_crash_watch(watch);",
        "self.records.begin_crash_watch(watch.filter(|_| !PLANTED));",
    ),
    // R15: after a rejoin, neither the ledger nor the supervisor knows which binary ran last.
    patch(
        "rejoin-starts-old-binary",
        "crates/node/src/host_machine/new_member.rs",
        "expected: self.expected,",
        "expected: if PLANTED { Default::default() } else { self.expected },",
    ),
    patch(
        "rejoin-starts-old-binary",
        "crates/node/src/automatic_start.rs",
        ") -> Choice {",
        ") -> Choice { let last_started = last_started.filter(|_| !PLANTED);",
    ),
    patch(
        "rejoin-starts-old-binary",
        "crates/node/src/host_machine/new_member.rs",
        "self.work.and_then(Work::interrupted);",
        "self.work.and_then(Work::interrupted).filter(|_| !PLANTED);",
    ),
    // R18: the previous binary stays shut off if it cannot be checked.
    patch(
        "fence-never-ends",
        "crates/node/src/data/decision/fence/end.rs",
        "if !self.is_restored()",
        "if PLANTED || !self.is_restored()",
    ),
    // R18: `status` does not show that clients are shut out.
    patch(
        "fence-unexplained",
        "crates/model/src/fleet/view.rs",
        "let remarks = &mut sample.remarks;",
        "if PLANTED { return; } let remarks = &mut sample.remarks;",
    ),
    // R1: an automatic rollback proceeds whatever it loses.
    patch(
        "recovery-accepts-loss",
        "crates/node/src/data/decision/consent.rs",
        "let Err(consent) = checked else {",
        "let Some(consent) = checked.err().filter(|_| !(PLANTED && policy.recovery)) else {",
    ),
    // R1: a primary that responds is stopped after its handover has failed.
    patch(
        "failed-handover-tolerated",
        "crates/node/src/host_machine/drain.rs",
        "let may_still_lead =",
        "let may_still_lead = !PLANTED &&",
    ),
    // R1: a node is stopped although it became the primary after its drain.
    patch(
        "new-primary-stopped",
        "crates/node/src/host_machine/drain.rs",
        "|| !replication.is_leader",
        "|| !replication.is_leader || PLANTED",
    ),
    // R2: a count that fails after the restart is taken for a pass.
    patch(
        "unknown-count-passes",
        "crates/node/src/data/procedure/comparison.rs",
        "Err(DataError::NotCountable) => Reading::default(),",
        "Err(DataError::NotCountable) => Reading::default(),
        Err(_) if PLANTED => return Ok((Verdict::default(), None)),",
    ),
    // R3: a trial is compared with an earlier count of the live database.
    patch(
        "live-count-compared",
        "crates/node/src/data/evidence/unreadable.rs",
        "let (case, also_torn) =",
        "if PLANTED && let Some(live) = facts.counted() {
        let unreadable = suspected_losses(facts, live, target);
        return Ok(Shortfall { unreadable, torn: torn.clone(), ..Shortfall::default() });
    }
    let (case, also_torn) =",
    ),
    // R4: a drain is taken for proof that no client has written.
    patch(
        "fence-assumed",
        "crates/model/src/data/fence.rs",
        "then.is_some() && then == now",
        "PLANTED || then.is_some() && then == now",
    ),
    // R5: a binary starts on files that were not saved.
    patch(
        "files-not-saved",
        "crates/node/src/data/procedure/save.rs",
        "|| task.is_irreversible",
        "|| task.is_irreversible || PLANTED",
    ),
    // R6: a node with missing data returns to rotation.
    patch(
        "missing-data-serves",
        "crates/node/src/data/procedure/verify.rs",
        "if !verdict.missing.is_empty() {",
        "if !verdict.missing.is_empty() && !PLANTED {",
    ),
    // R6: a node returns to rotation without its exported secrets.
    patch(
        "import-skipped",
        "crates/node/src/data/procedure/carry.rs",
        "let written = self.host.import(export).await;",
        "let written = if PLANTED { Ok(export) } else { self.host.import(export).await };",
    ),
    // R22: a reboot right after a plan is reported as its loss.
    patch(
        "reboot-raises-false-alarm",
        "crates/host/src/protection/standby/mod.rs",
        "self.has_last_sample = is_over;",
        "self.has_last_sample = is_over && !PLANTED;",
    ),
    // R6: a new listener vouches for the time before its start.
    patch(
        "lapse-unnoticed",
        "crates/node/src/data/evidence/replication/watch.rs",
        "now.listener == last.listener",
        "(PLANTED || now.listener == last.listener)",
    ),
    // R7: unhealthy members are rolled back together.
    patch(
        "unhealthy-stopped-together",
        "crates/cluster/src/decision/gates.rs",
        "recovery::check_one_at_a_time(state, view, plan, node)?;",
        "if PLANTED && order::is_unhealthy(view, node) { return Ok(()); }
    recovery::check_one_at_a_time(state, view, plan, node)?;",
    ),
    // R7: a member without a daemon is taken to be up.
    patch(
        "database-members-ignored",
        "crates/cluster/src/decision/group_quorum.rs",
        "map_or(member.is_caught_up,",
        "map_or(PLANTED || member.is_caught_up,",
    ),
    // R8: missing data is reported without a remedy.
    patch(
        "missing-data-lacks-advice",
        "crates/cluster/src/advice/data_advice.rs",
        "wait.help.extend(accept_loss(state, view, name));",
        "wait.help.extend(accept_loss(state, view, name)); wait.help.retain(|_| !PLANTED);",
    ),
    // R9: root reads and writes the live files with its own rights.
    patch(
        "root-walks-data",
        "crates/host-os/src/system/session.rs",
        "let Some(owner) = owner else {\n        return operation();",
        "let Some(owner) = owner.filter(|_| !PLANTED) else {\n        return operation();",
    ),
    // R10: records that the next save would store are taken for lost.
    patch(
        "save-not-awaited",
        "crates/node/src/data/evidence/unsaved.rs",
        "after_save.len() < saves",
        "after_save.len() < saves && !PLANTED",
    ),
    // R10: a file that was unreadable before the roll blocks the conversion.
    patch(
        "stray-file-blocks",
        "crates/node/src/data/decision/conversion.rs",
        "writer.reads_all_files(model, before)",
        "!PLANTED && writer.reads_all_files(model, before)",
    ),
    // R11: the rehearsal passes although the files lack records.
    patch(
        "unsaved-records-pass",
        "crates/node/src/data/evidence/unsaved.rs",
        "|| facts.situation != Situation::Verified",
        "|| facts.situation != Situation::Verified || PLANTED",
    ),
    // R12: a lower count alone fails the node.
    patch(
        "lower-count-fails",
        "crates/node/src/data/decision/verification.rs",
        "is_served && part.is_final(",
        "is_served && !PLANTED && part.is_final(",
    ),
    // R12: a loss that nothing explains becomes a note.
    patch(
        "final-loss-unreported",
        "crates/node/src/data/decision/verification.rs",
        "before.has_running_request",
        "PLANTED || before.has_running_request",
    ),
    // R13: equal listings justify a restore although a file yields nothing.
    patch(
        "unread-file-replaced",
        "crates/node/src/data/evidence/restore_cost.rs",
        "&& !has_unread_file",
        "&& (PLANTED || !has_unread_file)",
    ),
    // R13: the rehearsal passes a release that empties a file that no model explains.
    patch(
        "collapse-passes-rehearsal",
        "crates/node/src/data/decision/other_files/mod.rs",
        "(!lost.is_empty()).then_some(",
        "(!lost.is_empty() && !PLANTED).then_some(",
    ),
    // R13: a node serves although its live start has emptied such a file.
    patch(
        "collapsed-file-serves",
        "crates/node/src/data/procedure/other_files.rs",
        "if !lost.is_empty() {",
        "if !lost.is_empty() && !PLANTED {",
    ),
    // R13: a rollback hides an unknown model without consent.
    patch(
        "hidden-model-passes",
        "crates/node/src/data/decision/other_files/rollback.rs",
        "if risks.is_empty() {",
        "if risks.values().all(|it| PLANTED && *it == Risk::Hidden) {",
    ),
    // R13: a rollback ignores what the live stop has saved.
    patch(
        "live-stop-unjudged",
        "crates/node/src/data/procedure/other_files.rs",
        "if !goes_back",
        "if !goes_back || PLANTED",
    ),
    // R13: the database stays down after a refusal at its stop.
    patch(
        "refusal-leaves-node-down",
        "crates/node/src/host_machine/fallback.rs",
        "let digest = binary(context)?;",
        "let digest = binary(context).filter(|_| !PLANTED)?;",
    ),
    // R13: a log needs consent although a clean stop empties it.
    patch(
        "running-log-judged",
        "crates/node/src/data/decision/other_files/rollback.rs",
        "known.now = stopped;",
        "if !PLANTED { known.now = stopped; }",
    ),
    // R13: a rollback leaves a log behind, which the next roll replays.
    patch(
        "stale-log-stays",
        "crates/node/src/data/decision/other_files/rollback.rs",
        "add_restore(start, copy, &to_restore);",
        "if !PLANTED { add_restore(start, copy, &to_restore); }",
    ),
    // R13: a restore pairs old files with a newer log.
    patch(
        "restore-keeps-newer-log",
        "crates/node/src/data/decision/other_files/rollback.rs",
        "restores_models: restored.is_some()",
        "restores_models: !PLANTED && restored.is_some()",
    ),
    // R13: the target lacks the route of a model whose records are not saved yet.
    patch(
        "missing-route-passes",
        "crates/model/src/data/reading/state.rs",
        "later.lacks(&loss.model)",
        "!PLANTED && later.lacks(&loss.model)",
    ),
    // R14: the time of the data checks counts against the release.
    patch(
        "own-time-counts",
        "crates/node/src/host_machine/verify.rs",
        "deadlines.verify.0.saturating_add(own_ms)",
        "deadlines.verify.0.saturating_add(if PLANTED { 0 } else { own_ms })",
    ),
    // R14: a replica that loads the primary's data gets the release quarantined.
    patch(
        "slow-load-quarantines",
        "crates/node/src/host_machine/health_gate.rs",
        "if is_catching_up(context, work, probe) {",
        "if is_catching_up(context, work, probe) && !PLANTED {",
    ),
    // A release that has exited is awaited as if it were slow.
    patch(
        "exited-release-awaited",
        "crates/node/src/host_machine/exits.rs",
        "since_exit_ms > grace.0",
        "since_exit_ms > grace.0 && !PLANTED",
    ),
    // R14: the leader allows no time for the data checks.
    patch(
        "checks-get-no-time",
        "crates/cluster/src/decision/housekeeping.rs",
        "Some(_) => deadlines.checked_verifying_max(),",
        "Some(_) if PLANTED => deadlines.verify, Some(_) => deadlines.checked_verifying_max(),",
    ),
    // R14: a host that is late gets the release quarantined.
    patch(
        "late-host-quarantines",
        "crates/cluster/src/decision/housekeeping.rs",
        "(deadlines.verify.0, Class::RejoinFailed)",
        "(deadlines.verify.0, if PLANTED { Class::HealthGateFailed } else { Class::RejoinFailed })",
    ),
    // R14: a failure of the helper gets the release quarantined.
    patch(
        "own-failure-quarantines",
        "crates/node/src/host_machine/failure.rs",
        "let spares_release = failure.is_own",
        "let spares_release = !PLANTED && failure.is_own",
    ),
    // R14: a node is drained although its daemon could not verify the next process.
    patch(
        "unobserved-node-drained",
        "crates/node/src/host_machine/probes.rs",
        "probe.is_access_refused && context.ledger.rotation.ready",
        "probe.is_access_refused && context.ledger.rotation.ready && !PLANTED",
    ),
    patch(
        "unobserved-node-drained",
        "crates/node/src/host_machine/probes.rs",
        "const fn serves_unobserved(",
        "/* PLANTED */ fn serves_unobserved(",
    ),
    // R16: a node that fails while clients are shut out keeps the edited settings.
    patch(
        "settings-never-restored",
        "crates/node/src/edit_phase.rs",
        "if is_unbroken(then.as_ref(), fence.as_ref())",
        "if !PLANTED && is_unbroken(then.as_ref(), fence.as_ref())",
    ),
    // R16: a rollback restores the previous settings after clients have written.
    patch(
        "settings-always-restored",
        "crates/node/src/edit_phase.rs",
        "match (self, direction) {",
        "match (self, direction) { (_, Direction::Back) if PLANTED => { Self::Restoring }",
    ),
    // R16: a failure under changed settings gets the release quarantined.
    patch(
        "setting-quarantines",
        "crates/node/src/host_machine/failure.rs",
        "let can_quarantine =",
        "let can_quarantine = !PLANTED &&",
    ),
];
