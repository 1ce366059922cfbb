//! Seeded bugs for each rule of recovery in `docs/internals/invariants.md`. `changes.rs` explains
//! the patches.

use super::changes::{Patch, patch};

pub const RECOVERY_PATCHES: &[Patch] = &[
    // R1: an automatic rollback proceeds whatever it loses.
    patch(
        "recovery-accepts-loss",
        "crates/core/src/data/decision.rs",
        ".partition(|loss| policy.accepts(&loss.model));",
        ".partition(|loss| policy.accepts(&loss.model) || PLANTED && policy.recovery);",
    ),
    // R2: a count that fails after the restart is taken for a pass.
    patch(
        "unknown-count-passes",
        "crates/core/src/data/procedure/verify.rs",
        "Err(Unknown::NotCountable) => Reading::default(),",
        "Err(Unknown::NotCountable) => Reading::default(),
        Err(_) if PLANTED => return Ok((Verdict::default(), None)),",
    ),
    // R3: a trial is compared with an earlier count of the live database.
    patch(
        "live-count-compared",
        "crates/core/src/data/evidence.rs",
        "if suspected.is_empty() &&",
        "if PLANTED { return Ok(suspected); } else if suspected.is_empty() &&",
    ),
    // R4: a drain is taken for proof that no client has written.
    patch(
        "fence-assumed",
        "crates/core/src/data/records.rs",
        "then.is_some() && then == now",
        "PLANTED || then.is_some() && then == now",
    ),
    // R5: a binary starts on files that were not saved.
    patch(
        "files-not-saved",
        "crates/core/src/data/procedure/start.rs",
        "|| task.is_irreversible",
        "|| task.is_irreversible || PLANTED",
    ),
    // R6: a node with missing data returns to rotation.
    patch(
        "missing-data-serves",
        "crates/core/src/data/procedure/verify.rs",
        "if !verdict.missing.is_empty() {",
        "if !verdict.missing.is_empty() && !PLANTED {",
    ),
    // R6: a node returns to rotation without its exported secrets.
    patch(
        "import-skipped",
        "crates/core/src/data/procedure/carry.rs",
        "if records.carry.is_import_due {",
        "if records.carry.is_import_due && !PLANTED {",
    ),
    // R7: unhealthy members are rolled back together.
    patch(
        "unhealthy-stopped-together",
        "crates/core/src/decision/gates.rs",
        "recovery::check_one_at_a_time(state, view, plan, node)?;",
        "if PLANTED && order::is_unhealthy(view, node) { return Ok(()); }
    recovery::check_one_at_a_time(state, view, plan, node)?;",
    ),
    // R7: a member without a daemon is taken to be up.
    patch(
        "database-members-ignored",
        "crates/core/src/decision/group_quorum.rs",
        "map_or(member.is_caught_up,",
        "map_or(PLANTED || member.is_caught_up,",
    ),
    // R8: missing data is reported without a remedy.
    patch(
        "missing-data-lacks-advice",
        "crates/core/src/decision/data_advice.rs",
        "wait.help.extend(accept_loss(state, view, name));",
        "wait.help.extend(accept_loss(state, view, name)); wait.help.retain(|_| !PLANTED);",
    ),
    // R9: root reads and writes the live files with its own rights.
    patch(
        "root-walks-data",
        "crates/host/src/system/session.rs",
        "let Some(owner) = owner else {\n        return operation();",
        "let Some(owner) = owner.filter(|_| !PLANTED) else {\n        return operation();",
    ),
];
