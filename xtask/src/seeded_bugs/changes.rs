//! The source patches for the seeded bugs, which `cargo xtask seeded-bugs` inserts on purpose to
//! check that the tests catch them. `orders.rs` and `recovery.rs` have more.
//!
//! Patches are applied only to a copy of the workspace. In the replacement text, `PLANTED` expands
//! to an expression that is true if the bug is enabled in this process. A test in `tree.rs` fails
//! if a patch no longer matches the source.
//!
//! The comment above each patch describes the incorrect behavior that it introduces. A grant is the
//! leader's decision to update a node. It takes a slot, one unit of the limit on unavailable nodes.
//! The host then needs a permit (a short lease) to drain and another to restart, which is the
//! commit point. A generation numbers the leader's instructions to a node.

/// A text replacement in one file. `original` must occur there exactly once. A bug can consist of
/// several patches.
pub struct Patch {
    pub bug: &'static str,
    pub file: &'static str,
    pub original: &'static str,
    pub replacement: &'static str,
}

pub const fn patch(
    bug: &'static str,
    file: &'static str,
    original: &'static str,
    replacement: &'static str,
) -> Patch {
    Patch {
        bug,
        file,
        original,
        replacement,
    }
}

pub fn all() -> impl Iterator<Item = &'static Patch> {
    let patches = PATCHES.iter().chain(super::orders::OPERATOR_PATCHES);
    patches.chain(super::recovery::RECOVERY_PATCHES)
}

const PATCHES: &[Patch] = &[
    // A plan continues after its release is revoked.
    patch(
        "quarantine-ignored",
        "crates/cluster/src/state_machine/settle/mod.rs",
        "let release = release.filter(|_| plan.status == Status::InProgress);",
        "let release = release.filter(|_| plan.status == Status::InProgress && !PLANTED);",
    ),
    // The process manager can start the new binary before the agent allows it.
    patch(
        "start-not-locked",
        "crates/node/src/host_machine/swap.rs",
        "is_some_and(Work::must_stay_down),",
        "is_some_and(Work::must_stay_down) && !PLANTED,",
    ),
    // A plan starts without the required approvals.
    patch(
        "approvals-ignored",
        "crates/cluster/src/state_machine/approvals.rs",
        "if approved_by.len() >= required_total && absent_approvers.is_empty() {",
        "if approved_by.len() >= required_total || PLANTED {",
    ),
    // The latest invalidation wins, even if it lowers the minimum cache epoch.
    patch(
        "cache-floor-falls",
        "crates/cluster/src/state_machine/commands/cluster/invalidate_cache.rs",
        "let raises_key_floor = |key: &&String| state.cache_floor(key) < epoch;",
        "let raises_key_floor = |key: &&String| PLANTED || state.cache_floor(key) < epoch;",
    ),
    // Writes are accepted during a state snapshot, although its write fence should block them.
    patch(
        "writes-behind-the-fence",
        "crates/cluster/src/state_machine/apply.rs",
        "Class::ManagedState => snapshots::check_writes_allowed(state),",
        "Class::ManagedState if !PLANTED => snapshots::check_writes_allowed(state),\n        Class::ManagedState => Ok(()),",
    ),
    // The write fence waits forever for members that never respond.
    patch(
        "fence-stays-up",
        "crates/cluster/src/state_machine/snapshots.rs",
        "None if has_passed(until_run_ms) =>",
        "None if has_passed(until_run_ms) && !PLANTED =>",
    ),
    // Older release repository metadata is accepted after newer metadata.
    patch(
        "older-metadata-counts",
        "crates/cluster/src/state_machine/commands/release/update_metadata.rs",
        "|| !metadata.versions.may_replace(&current)",
        "|| !(PLANTED || metadata.versions.may_replace(&current))",
    ),
    // The leader's node is updated first, without a leadership handoff.
    patch(
        "leader-first",
        "crates/cluster/src/state_machine/gates.rs",
        "let is_leader = leader == Some(node.member);",
        "let is_leader = leader == Some(node.member) && !PLANTED;",
    ),
    patch(
        "leader-first",
        "crates/cluster/src/decision/order.rs",
        "is_in_service, is_leader, &node.name)",
        "is_in_service, (is_leader.0, is_leader.1 != PLANTED), &node.name)",
    ),
    // A health check passes regardless of the version that the database reports.
    patch(
        "no-health-version",
        "crates/model/src/fleet/observation.rs",
        "let version = version.is_some_and(|reported| version::is_same(reported, &expected.version));",
        "let version = PLANTED || version.is_some_and(|reported| version::is_same(reported, &expected.version));",
    ),
    // The majority is computed from the responding voters instead of the configured ones.
    patch(
        "alive-voters-counted",
        "crates/cluster/src/decision/gates.rs",
        "let needed = majority(configured.len());",
        "let needed = majority(if PLANTED { ready.len() } else { configured.len() });",
    ),
    // A drain permit is accepted in a different term from its grant.
    patch(
        "any-term-permits",
        "crates/cluster/src/state_machine/commands/node/accept_permit.rs",
        "if grant_info.term != context.position.term {",
        "if grant_info.term != context.position.term && !PLANTED {",
    ),
    // Every change of leader counts as a loss of quorum.
    patch(
        "leader-change-is-loss",
        "crates/cluster/src/state_machine/commands/cluster/open_term.rs",
        "check_commit_gap(state, context, gap,",
        "check_commit_gap(state, context, if PLANTED { u64::MAX } else { gap },",
    ),
    // The state machine makes the rollback of an unhealthy node wait for a free slot.
    patch(
        "sick-waits-for-slot",
        "crates/cluster/src/state_machine/commands/node/grant.rs",
        "let is_confirmed_unhealthy = is_unhealthy && health.is_unhealthy(&node.name);",
        "let is_confirmed_unhealthy = is_unhealthy && health.is_unhealthy(&node.name) && !(PLANTED && node.slot.is_none());",
    ),
    // Failing a node on a timeout frees its slot.
    patch(
        "timeout-frees-slot",
        "crates/cluster/src/state_machine/commands/node/fail_node.rs",
        "mark_failed(state, context, plan, name, command.class, &command.detail)?;",
        "mark_failed(state, context, plan, name, command.class, &command.detail)?;\n        if PLANTED {\n            let node = state.node_mut(name)?;\n            node.slot = None;\n            node.result = Some(aegis_updates_model::fleet::node::ReportedResult {\n                outcome: aegis_updates_model::fleet::observation::IntentResult::Reverted,\n                used_restart_permit: true,\n            });\n        }",
    ),
    // The replicated run time (`run_ms`) follows the wall clock.
    patch(
        "wall-clock-deadlines",
        "crates/cluster/src/state_machine/apply.rs",
        "    state.head.clock.run_ms += (*elapsed_ms)\n",
        "    let before_ms = state.head.clock.wall_ms;
    state.head.clock.run_ms += if PLANTED && before_ms > 0 { wall_ms.saturating_sub(before_ms) } else { 0 };
    state.head.clock.run_ms += (if PLANTED && before_ms > 0 { 0 } else { *elapsed_ms })\n",
    ),
    // The replicated wall time stays ahead after the hosts' clocks are corrected.
    patch(
        "clock-stays-ahead",
        "crates/cluster/src/state_machine/wall_clock.rs",
        "if is_correction(state, stamp_ms) {",
        "if is_correction(state, stamp_ms) && !PLANTED {",
    ),
    // A correction sets the wall time back by more than it had jumped.
    patch(
        "clock-goes-below-jump",
        "crates/cluster/src/state_machine/wall_clock.rs",
        "state.head.clock.wall_ms = to_ms;",
        "state.head.clock.wall_ms = if PLANTED { stamp_ms } else { to_ms };",
    ),
    // A host's report for an older generation is applied to the current one.
    patch(
        "old-generation-answers",
        "crates/cluster/src/state_machine/commands/node/observe.rs",
        "(observation.generation < node.generation && !is_notice)",
        "(observation.generation < node.generation && !is_notice && !PLANTED)",
    ),
    // A permit's lease never expires, even if the daemon was frozen.
    patch(
        "lease-ignored",
        "crates/node/src/host_machine/permits.rs",
        "lease_end.is_some_and(|end| context.now.ms <= end)",
        "lease_end.is_some_and(|end| context.now.ms <= end || PLANTED)",
    ),
    // Neither the leader nor the state machine enforces the slot limit.
    patch(
        "slot-unchecked",
        "crates/cluster/src/state_machine/gates.rs",
        "if holders.len() < slots_max(state, plan) as usize {",
        "if holders.len() < slots_max(state, plan) as usize || PLANTED {",
    ),
    // The rollback of an unhealthy node must pass the same safety checks as a healthy one.
    patch(
        "rollback-under-normal-gates",
        "crates/cluster/src/decision/gates.rs",
        "let is_unhealthy = order::is_unhealthy(view, node);",
        "let is_unhealthy = order::is_unhealthy(view, node) && !PLANTED;",
    ),
    // A permit is valid for any attempt of its generation.
    patch(
        "any-attempt",
        "crates/node/src/host_machine/permits.rs",
        "applied.open_permits.contains(&permit)",
        "(applied.open_permits.contains(&permit) || PLANTED && applied.open_permits.iter().any(|open|\n                (open.generation, open.kind) == (permit.generation, permit.kind)))",
    ),
    // Database quorum loss is timed from the first lost database instead of the last.
    patch(
        "longest-loss-counts",
        "crates/cluster/src/decision/quorum.rs",
        "let downtime = threshold_loss.1;",
        "let downtime = if PLANTED { down.first()?.1 } else { threshold_loss.1 };",
    ),
    // The leader decides without a recent acknowledgement from a majority.
    patch(
        "quorum-ack-ignored",
        "crates/cluster/src/decision/gates.rs",
        "    match view.quorum_ack_age {\n",
        "    match view.quorum_ack_age {\n        _ if PLANTED => Ok(()),\n",
    ),
    // A node with unknown health does not block the update of other nodes.
    patch(
        "unknown-is-safe",
        "crates/cluster/src/state_machine/gates.rs",
        "Some(false) if is_candidate_unhealthy && status().is_some() => {}",
        "Some(false) if is_candidate_unhealthy && status().is_some() => {}\n            None if PLANTED => {}",
    ),
    // A host passes the commit point without a restart permit.
    patch(
        "no-restart-permit",
        "crates/node/src/host_machine/swap.rs",
        "match permits::poll_permit(context, PermitKind::Restart) {",
        "match if PLANTED { PermitStatus::Granted { not_after_ms: u64::MAX } } else { permits::poll_permit(context, PermitKind::Restart) } {",
    ),
    // A healthy database frees its slot while it is still drained.
    patch(
        "drained-frees-slot",
        "crates/cluster/src/state_machine/commands/node/observe.rs",
        "node.database.healthy && !node.database.drained);",
        "node.database.healthy && (!node.database.drained || PLANTED));",
    ),
    // Any result frees the slot, even if the database is unhealthy.
    patch(
        "sickness-frees-slot",
        "crates/cluster/src/state_machine/commands/node/observe.rs",
        "} else if is_untouched && !node.database.healthy {",
        "} else if is_untouched && !node.database.healthy || PLANTED {",
    ),
    // A permit is accepted although its plan is paused, cancelled or finished.
    patch(
        "any-plan-permits",
        "crates/cluster/src/state_machine/permits.rs",
        "if !is_needed {",
        "if !is_needed && !PLANTED {",
    ),
    // A skipped or failed node still gets permits.
    patch(
        "skipped-permits",
        "crates/cluster/src/state_machine/permits.rs",
        "Some(progress) if !status_matches_goal(&progress.status) =>",
        "Some(progress) if !status_matches_goal(&progress.status) && !PLANTED =>",
    ),
    // The rollback target follows the node's latest report instead of what it ran before the plan.
    patch(
        "rollback-target-moves",
        "crates/model/src/plans/progress.rs",
        "if !self.permitted {",
        "if !self.permitted || PLANTED {",
    ),
    // The leader appends a permit without repeating the safety checks of its grant.
    patch(
        "permit-gates-unchecked",
        "crates/cluster/src/decision/permit.rs",
        "permits::check_permit(state, node, permit)?;",
        "permits::check_permit(state, node, permit)?;\n    if PLANTED { return Ok(()); }",
    ),
    // Pause, cancel, skip and timeout revert a node even after its restart permit.
    patch(
        "revert-past-boundary",
        "crates/cluster/src/state_machine/commands/node/revert_node.rs",
        "if node.is_past_commit_point() {",
        "if node.is_past_commit_point() && !PLANTED {",
    ),
    patch(
        "revert-past-boundary",
        "crates/cluster/src/decision/housekeeping.rs",
        "!is_wanted && !node.is_past_commit_point()",
        "!is_wanted && (!node.is_past_commit_point() || PLANTED)",
    ),
    patch(
        "revert-past-boundary",
        "crates/node/src/host_machine/intents.rs",
        "Goal::Revert | Goal::Stage { .. } | Goal::Update { .. } | Goal::Drain => false,",
        "Goal::Revert => PLANTED,\n            Goal::Stage { .. } | Goal::Update { .. } | Goal::Drain => false,",
    ),
    // Any `last_seen` value counts as a rejoin, even one from before the database stopped.
    patch(
        "stale-rejoin",
        "crates/node/src/host_machine/rejoin.rs",
        "(Some(None), Some(_)) => work.peers.rejoin = Some(Rejoin::Peers),",
        "(Some(None), Some(_)) => work.peers.rejoin = Some(Rejoin::Peers),
                (_, Some(_)) if PLANTED => work.peers.rejoin = Some(Rejoin::Peers),",
    ),
    // An updated node fails as unhealthy if its host is unreachable for `health_grace`.
    patch(
        "silence-is-sickness",
        "crates/cluster/src/decision/housekeeping.rs",
        "let unhealthy_duration = match host.fresh_sample() {",
        "let is_silent = host.fresh_sample().is_none() && host.unreachable_for > grace;
    if PLANTED && is_silent && progress.status == progress::Status::Updated && !plan.rolls_back(&node.name) {
        let detail = format!(\"unhealthy for {} after it was updated\", host.unreachable_for);
        return Some(fail(plan, node, Class::HealthGateFailed, detail));
    }
    let unhealthy_duration = match host.fresh_sample() {",
    ),
    // A plan ends as `RolledBack` although some nodes still run the new release.
    patch(
        "mixed-is-rolled-back",
        "crates/cluster/src/state_machine/settle/completion.rs",
        "if nodes_on_new_release.is_empty() {",
        "if nodes_on_new_release.is_empty() || PLANTED {",
    ),
    // A host rolls back a database marked unhealthy without checking whether it has recovered.
    patch(
        "second-look-skipped",
        "crates/node/src/host_machine/drain.rs",
        "if !matches!(\n        work.intent.goal,\n        Goal::Rollback {",
        "if PLANTED || !matches!(\n            work.intent.goal,\n            Goal::Rollback {",
    ),
    // A node stays drained if its update ends abnormally.
    patch(
        "left-drained",
        "crates/node/src/host_machine/cleanup.rs",
        "if context.ledger.rotation.drained {\n        return context.run_effect(EffectOwner::Cleanup, Effect::Undrain);",
        "        if context.ledger.rotation.drained && !PLANTED {\n            return context.run_effect(EffectOwner::Cleanup, Effect::Undrain);",
    ),
    // After a crash during the swap, the daemon assumes that the rename happened.
    patch(
        "rename-assumed",
        "crates/node/src/host_machine/swap.rs",
        "if probe.database.installed == Some(target_digest) {\n        return work::enter(context, Step::Restarting);",
        "            if PLANTED || probe.database.installed == Some(target_digest) {\n                return work::enter(context, Step::Restarting);",
    ),
    // A reverted node keeps the new binary, which then runs at its next start.
    patch(
        "new-file-stays",
        "crates/node/src/host_machine/revert.rs",
        "probe.database.digest.filter(|_| has_swapped)",
        "probe.database.digest.filter(|_| has_swapped && !PLANTED)",
    ),
    // A node counts as updated as soon as it responds, without the observation period (soak).
    patch(
        "soak-ignored",
        "crates/node/src/host_machine/soak.rs",
        "let soak = if is_rollback {",
        "let soak = if is_rollback || PLANTED {",
    ),
    // Idempotency keys are ignored, so a retried write is applied again.
    patch(
        "keys-forgotten",
        "crates/cluster/src/state_machine/idempotency.rs",
        "if let Some(stored) = stored {",
        "if let Some(stored) = stored.filter(|_| !PLANTED) {",
    ),
    // Linearizable reads return the member's local state, even if it is stale.
    patch(
        "stale-reads",
        "crates/server/src/control/member_service/service_impl/state.rs",
        "            Consistency::Linearizable => Ok(StateRead {",
        "            Consistency::Linearizable if PLANTED => Ok(StateRead {
                state: self.replica.state(),
                stale_ms: None,
            }),
            Consistency::Linearizable => Ok(StateRead {",
    ),
    // A database is stopped without being drained or marked as not ready.
    patch(
        "skip-drain",
        "crates/host/src/agent/driver.rs",
        "background.ready = ready;",
        "background.ready = ready || PLANTED;",
    ),
    patch(
        "skip-drain",
        "crates/host/src/executor/mod.rs",
        "        effect: &Effect,
        cancel: &CancellationToken,
    ) -> Result<EffectOutput, Failure> {",
        "        effect: &Effect,
        cancel: &CancellationToken,
    ) -> Result<EffectOutput, Failure> {
        if matches!(effect, Effect::Drain { .. } | Effect::WaitDrained { .. }) && PLANTED {
            return Ok(EffectOutput::Nothing);
        }",
    ),
    // A member restored from an old copy of its store participates although it has lost entries
    // that it acknowledged.
    patch(
        "old-copy-trusted",
        "raft/src/network/client.rs",
        "if sent_append.previous <= matched.get(self.to, sent_append.term) =>",
        "if sent_append.previous <= matched.get(self.to, sent_append.term) && !PLANTED =>",
    ),
    patch(
        "old-copy-trusted",
        "raft/src/network/routes.rs",
        "            Participation::Full => Ok(()),",
        "            Participation::Full => Ok(()),\n            _ if PLANTED => Ok(()),",
    ),
    // A binary is used even if its digest does not match.
    patch(
        "digest-not-verified",
        "crates/host-release/src/binary/verify.rs",
        "if actual == *expected {",
        "if actual == *expected || PLANTED {",
    ),
    patch(
        "digest-not-verified",
        "crates/host-release/src/binary/install/apply.rs",
        "self.digest == *expected",
        "self.digest == *expected || PLANTED",
    ),
    // A rename is treated as durable before its directory is synced.
    patch(
        "rename-not-synced",
        "crates/host-os/src/storage/files.rs",
        "fail_point(\"files.renamed\");",
        "fail_point(\"files.renamed\");\n    if PLANTED { return Ok(()); }",
    ),
    // A file is renamed into place before its contents are synced.
    patch(
        "bytes-not-synced",
        "crates/host-release/src/binary/install/apply.rs",
        "    file.sync_all().map_err(apply_error(\"sync\", &path))?;\n    fail_point(\"prepare.synced\");",
        "    if !PLANTED { file.sync_all().map_err(apply_error(\"sync\", &path))?; }\n    fail_point(\"prepare.synced\");",
    ),
    patch(
        "bytes-not-synced",
        "crates/host-os/src/storage/files.rs",
        "file.sync_all().map_err(io_context(\"sync\", &temporary))?;",
        "if !PLANTED { file.sync_all().map_err(io_context(\"sync\", &temporary))?; }",
    ),
    // A state snapshot does not wait for its database backups.
    patch(
        "backups-not-awaited",
        "crates/cluster/src/state_machine/snapshots.rs",
        "snapshot.missing_backups().next().is_none()",
        "(PLANTED || snapshot.missing_backups().next().is_none())",
    ),
    // An irreversible plan can be rolled back after its point of no return.
    patch(
        "back-past-no-return",
        "crates/cluster/src/state_machine/transitions.rs",
        "if plan.past_point_of_no_return {",
        "if plan.past_point_of_no_return && !PLANTED {",
    ),
    // The baseline of clients' statements follows the soak, so a release is compared with itself.
    patch(
        "baseline-includes-release",
        "crates/node/src/host_machine/statements.rs",
        "let is_counting = self.restarted_for == Some(generation);",
        "let is_counting = self.restarted_for == Some(generation);
        let baseline = if PLANTED { self.history.baseline() } else { baseline };",
    ),
    // The applied index is written before the state instead of atomically with it.
    patch(
        "applied-apart",
        "raft/src/store/state.rs",
        "fail_point(\"state.before\");",
        "if PLANTED {
            let mut apart = WriteBatch::default();
            self.disk.database.put_meta(&mut apart, key::APPLIED, &self.applied)?;
            self.disk.database.write(apart)?;
            self.disk.database.sync()?;
        }
        fail_point(\"state.before\");",
    ),
    // Votes and entries are acknowledged before they are synced.
    patch(
        "log-not-synced",
        "raft/src/store/wal.rs",
        "let result = database.sync();",
        "let result = if PLANTED { Ok(()) } else { database.sync() };",
    ),
];
