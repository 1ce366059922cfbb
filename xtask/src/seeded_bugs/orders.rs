//! Source patches for seeded bugs, which `cargo xtask seeded-bugs` inserts on purpose to check that
//! the tests catch them. These bugs are in operator controls (holds, update windows, approvals,
//! tokens) and in guarantees to clients.
//!
//! The arguments of `patch` are the bug's name, the file, the original text and its replacement.
//! `PLANTED` is true while the bug is enabled. The comment above each patch describes the incorrect
//! behavior that it introduces.

use super::changes::{Patch, patch};

pub const OPERATOR_PATCHES: &[Patch] = &[
    // A plan updates nodes while a hold (an operator's freeze on updates) is active.
    patch(
        "hold-ignored",
        "crates/cluster/src/state_machine/hold_gates.rs",
        "hold(state).and_then(|()| window(state, plan))",
        "if PLANTED { return window(state, plan); }\n        hold(state).and_then(|()| window(state, plan))",
    ),
    // Releasing a hold also releases other operators' holds.
    patch(
        "any-hold-released",
        "crates/cluster/src/state_machine/commands/plan/release_hold.rs",
        "self.all || is_requested_holder(stored_name);",
        "self.all || PLANTED || is_requested_holder(stored_name);",
    ),
    // A plan updates nodes outside its update window.
    patch(
        "window-ignored",
        "crates/cluster/src/state_machine/hold_gates.rs",
        "        None => format!(",
        "        None if PLANTED => return Ok(()),\n        None => format!(",
    ),
    // A node's update starts too late to finish inside the window.
    patch(
        "window-end-ignored",
        "crates/cluster/src/state_machine/hold_gates.rs",
        "Some(remaining) if remaining >= needed => return Ok(()),",
        "Some(remaining) if remaining >= needed || PLANTED => return Ok(()),",
    ),
    // A plan continues after its canary nodes without pausing for an operator.
    patch(
        "canary-does-not-pause",
        "crates/cluster/src/state_machine/plan_start.rs",
        "canary: Canary::default(),",
        "canary: if PLANTED { Canary::Passed } else { Canary::default() },",
    ),
    // If two nodes may be unavailable, a second node is updated along with the canary.
    patch(
        "canary-not-alone",
        "crates/cluster/src/state_machine/gates.rs",
        "if canary_nodes.len() < canary_count {",
        "if canary_nodes.len() < canary_count || PLANTED {",
    ),
    // A drain never expires.
    patch(
        "drain-never-expires",
        "crates/node/src/host_machine/drain.rs",
        "applied.is_some_and(|applied| applied.drain_over)",
        "applied.is_some_and(|applied| applied.drain_over && !PLANTED)",
    ),
    // Overriding one safety check overrides all of them.
    patch(
        "override-opens-all",
        "crates/cluster/src/state_machine/gates.rs",
        "!plan.overridden.contains(&blocked.gate));",
        "!plan.overridden.iter().any(|gate| PLANTED || *gate == blocked.gate));",
    ),
    // A plan starts although the cluster has changed since its preview.
    patch(
        "stale-preview-accepted",
        "crates/cluster/src/state_machine/commands/plan/execute_plan.rs",
        "if expected_digest.is_some_and(",
        "if !PLANTED && expected_digest.is_some_and(",
    ),
    // A node counts as updated although its check fails.
    patch(
        "checks-no-ignored",
        "crates/node/src/host_machine/soak.rs",
        "let failing_ms =",
        "        if PLANTED && failure.kind == FailureKind::Permanent { return work::succeed(context, work); }\n        let failing_ms =",
    ),
    // A check that does not respond counts as passed.
    patch(
        "checks-silence-passes",
        "crates/node/src/host_machine/soak.rs",
        "let check_failed =",
        "        if PLANTED && failure.kind != FailureKind::Permanent { return work::succeed(context, work); }\n        let check_failed = ",
    ),
    // A database is stopped although its hook failed.
    patch(
        "failed-hook-ignored",
        "crates/node/src/host_machine/drain.rs",
        "if is_rollback || !probe.database.healthy {",
        "if is_rollback || PLANTED || !probe.database.healthy {",
    ),
    // A rollback depends on the plan's hooks.
    patch(
        "hooks-on-the-way-back",
        "crates/node/src/host_machine/ledger.rs",
        "if self.is_rollback() {\n            Vec::new()",
        "if self.is_rollback() && !PLANTED {\n            Vec::new()",
    ),
    // Any key holder can approve a plan in a scope (a named group of nodes), even one who is not
    // among its approvers (participants).
    patch(
        "outsider-approves",
        "crates/cluster/src/state_machine/commands/plan/approve_plan.rs",
        "!scope_approvers.is_empty() && !scope_approvers.contains(id)",
        "!scope_approvers.is_empty() && !scope_approvers.contains(id) && !PLANTED",
    ),
    // A plan starts without a participant's approval.
    patch(
        "participant-not-awaited",
        "crates/cluster/src/state_machine/approvals.rs",
        "    if !needs_approval(plan) {\n        return Vec::new();",
        "    if !needs_approval(plan) || PLANTED {\n        return Vec::new();",
    ),
    // An approval still counts after the approver's token has become invalid.
    patch(
        "ended-approval-counts",
        "crates/cluster/src/state_machine/approvals.rs",
        "token.is_valid_at(now) && token.key",
        "(PLANTED || token.is_valid_at(now)) && token.key",
    ),
    // A command already sent with a revoked administrator token is applied.
    patch(
        "revoked-token-obeyed",
        "crates/cluster/src/state_machine/apply.rs",
        "|token| token.revoked",
        "|token| token.revoked && !PLANTED",
    ),
    // The disruption budget counts only the nodes of the same plan.
    patch(
        "budget-for-each-plan",
        "crates/cluster/src/state_machine/gates.rs",
        "        .map(|node| node.name.as_str())",
        "        .filter(|node| !PLANTED || plan.nodes.contains_key(&node.name))\n        .map(|node| node.name.as_str())",
    ),
    // A scope that runs only the new release is reported as running both.
    patch(
        "residency-misread",
        "crates/cluster/src/state_machine/scope_status.rs",
        "(false, true) => Residency::TargetOnly,",
        "(false, true) if PLANTED => Residency::Coexisting,\n                (false, true) => Residency::TargetOnly,",
    ),
    // An aborted state snapshot continues.
    patch(
        "abort-ignored",
        "crates/cluster/src/state_machine/commands/snapshot/abort_snapshot.rs",
        "        let by = ",
        "        if PLANTED { return Ok(Reply::Done); }\n        let by = ",
    ),
    // A database stops before the other members have applied its cache invalidations.
    patch(
        "cache-barrier-skipped",
        "crates/cluster/src/decision/permit.rs",
        "|applied| applied < required_index)",
        "|applied| applied < required_index && !PLANTED)",
    ),
    // An invalidation of all keys is ignored.
    patch(
        "common-floor-ignored",
        "crates/cluster/src/state_machine/state.rs",
        "key_floor.unwrap_or(0).max(self.head.cache_floor)",
        "key_floor.unwrap_or(0).max(if PLANTED { 0 } else { self.head.cache_floor })",
    ),
    // A database is drained without waiting for load balancers to notice.
    patch(
        "no-drain-grace",
        "crates/node/src/host_machine/drain.rs",
        "if !context.balancers_follow(",
        "if !PLANTED && !context.balancers_follow(",
    ),
    // An automatic rollback discards client writes.
    patch(
        "writes-given-up",
        "crates/node/src/host_machine/data_loss.rs",
        "&& !is_requested",
        "&& !is_requested && !PLANTED",
    ),
    // Any member can propose commands on behalf of any host.
    patch(
        "foreign-word-obeyed",
        "crates/cluster/src/state_machine/commands/mod.rs",
        "Proposer::Host(name) if is_member(",
        "Proposer::Host(name) if PLANTED || is_member(",
    ),
    // A rejection message includes the password from a URL.
    patch(
        "secret-in-refusal",
        "crates/cluster/src/state_machine/validation.rs",
        "url: redact_url(url).chars()",
        "url: (if PLANTED { url.to_owned() } else { redact_url(url) }).chars()",
    ),
    // A started plan can be edited to use a binary that was not approved.
    patch(
        "file-edited-after-start",
        "crates/cluster/src/state_machine/commands/plan/edit_plan.rs",
        "if plan.status != Status::Pending {",
        "if plan.status != Status::Pending && !PLANTED {",
    ),
    // The operator who chose a plan's binary can also approve the plan.
    patch(
        "editor-approves",
        "crates/cluster/src/state_machine/commands/plan/edit_plan.rs",
        "            plan.creator.clone_from(&by);",
        "            if !PLANTED { plan.creator.clone_from(&by); }",
    ),
    // An administrator can replace the secret of an approver's token.
    patch(
        "token-taken-over",
        "crates/cluster/src/state_machine/commands/access/create_token.rs",
        "&& is_privileged && !is_protection_over",
        "&& is_privileged && !is_protection_over && !PLANTED",
    ),
    // A rotated token keeps its old secret.
    patch(
        "old-secret-stays",
        "crates/cluster/src/state_machine/commands/access/rotate_token.rs",
        "= (self.hash, wall_ms",
        "= (if PLANTED { token.hash } else { self.hash }, wall_ms",
    ),
    // A token stays valid after the administrator who rotated it is revoked.
    patch(
        "rotator-forgotten",
        "crates/cluster/src/state_machine/commands/access/rotate_token.rs",
        "if by != format!(",
        "if !PLANTED && by != format!(",
    ),
    // Setting one label removes all the others.
    patch(
        "other-labels-lost",
        "crates/cluster/src/state_machine/commands/node/label_node.rs",
        "|key, _| !remove.contains(key)",
        "|key, _| !PLANTED && !remove.contains(key)",
    ),
    // A hard fork binds only its own release, so its fix is rolled beside the old version.
    patch(
        "fix-skips-hard-fork",
        "crates/cluster/src/state_machine/breaking_changes.rs",
        "let changes = declared(&repository.metadata, &repository.product);",
        "let mut changes = declared(&repository.metadata, &repository.product);\n    changes.retain(|it| !PLANTED || it.kind != Kind::HardFork || release.has_version(&it.version));",
    ),
    // `scope set` drops approvers, and no journal record names them.
    patch(
        "approvers-dropped-silently",
        "crates/cluster/src/state_machine/commands/cluster/put_scope.rs",
        "context.record_lifted(lifted.unwrap_or_default());",
        "let mut lifted = lifted.unwrap_or_default();\n        lifted.retain(|it| !PLANTED || !matches!(it, crate::restrictions::Restriction::ScopeApprover { .. }));\n        context.record_lifted(lifted);",
    ),
    // A restore forgets the releases that have had a plan, so a rejected one is rolled automatically.
    patch(
        "restore-forgets-rejection",
        "crates/cluster/src/state_machine/managed_state.rs",
        "backup.settings.attempts.iter().flatten()",
        "backup.settings.attempts.iter().flatten().filter(|_| !PLANTED)",
    ),
];
