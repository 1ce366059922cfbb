//! Planted bugs in what people order, and in what clients are promised. `changes` says how they are written.

use super::changes::{Change, change};

pub const ORDERS: &[Change] = &[
    // A plan takes nodes while somebody holds rolls.
    change(
        "hold-ignored",
        "crates/core/src/state_machine/held.rs",
        "false => hold(state).and_then(|()| window(state, plan)),",
        "false if PLANTED => window(state, plan),\n        false => hold(state).and_then(|()| window(state, plan)),",
    ),
    // Whoever lets go ends the holds of others too.
    change(
        "any-hold-released",
        "crates/core/src/state_machine/commands/plan/release_hold.rs",
        "self.all || named(by);",
        "self.all || PLANTED || named(by);",
    ),
    // A plan takes nodes at any hour.
    change(
        "window-ignored",
        "crates/core/src/state_machine/held.rs",
        "        None => format!(\"the update window",
        "        None if PLANTED => return Ok(()),\n        None => format!(\"the update window",
    ),
    // A node is taken in the last second of a window.
    change(
        "window-end-ignored",
        "crates/core/src/state_machine/held.rs",
        "Some(left) if left >= needed => return Ok(()),",
        "Some(left) if left >= needed || PLANTED => return Ok(()),",
    ),
    // The others follow the canaries without anybody's word.
    change(
        "canary-does-not-pause",
        "crates/core/src/state_machine/starting.rs",
        "canary: Canary::default(),",
        "canary: if PLANTED { Canary::Passed } else { Canary::default() },",
    ),
    // Where two nodes may be down, a second one goes beside the canary.
    change(
        "canary-not-alone",
        "crates/core/src/state_machine/gates.rs",
        "if first.len() < wanted {",
        "if first.len() < wanted || PLANTED {",
    ),
    // A drain does not end by its time.
    change(
        "drain-never-expires",
        "crates/core/src/host_machine/approach.rs",
        "applied.is_some_and(|applied| applied.drain_over)",
        "applied.is_some_and(|applied| applied.drain_over && !PLANTED)",
    ),
    // One override opens every gate.
    change(
        "override-opens-all",
        "crates/core/src/state_machine/gates.rs",
        "!plan.overridden.contains(&blocked.gate));",
        "!plan.overridden.iter().any(|gate| PLANTED || *gate == blocked.gate));",
    ),
    // A plan begins though the cluster has changed since its preview.
    change(
        "stale-preview-accepted",
        "crates/core/src/state_machine/commands/plan/execute_plan.rs",
        "if basis.is_some_and(",
        "if !PLANTED && basis.is_some_and(",
    ),
    // A node is updated though its check says no.
    change(
        "checks-no-ignored",
        "crates/core/src/host_machine/proof.rs",
        "        let asked_ms = ",
        "        if PLANTED && failure.kind == FailureKind::Lasting { return self.succeed(work); }\n        let asked_ms = ",
    ),
    // A check that gives no answer has said yes.
    change(
        "checks-silence-passes",
        "crates/core/src/host_machine/proof.rs",
        "        let says_no = ",
        "        if PLANTED && failure.kind != FailureKind::Lasting { return self.succeed(work); }\n        let says_no = ",
    ),
    // A database is stopped though its hook failed.
    change(
        "failed-hook-ignored",
        "crates/core/src/host_machine/approach.rs",
        "if rollback || !probe.database.healthy {",
        "if rollback || PLANTED || !probe.database.healthy {",
    ),
    // The way back depends on the plan's hooks.
    change(
        "hooks-on-the-way-back",
        "crates/core/src/host_machine/boundary.rs",
        "match self.goes_back() {",
        "match self.goes_back() && !PLANTED {",
    ),
    // Anybody with a key approves in a scope.
    change(
        "outsider-approves",
        "crates/core/src/state_machine/commands/plan/approve_plan.rs",
        "!participants.is_empty() && !participants.contains(id)",
        "!participants.is_empty() && !participants.contains(id) && !PLANTED",
    ),
    // A plan begins without the word of a participant.
    change(
        "participant-not-awaited",
        "crates/core/src/state_machine/approvals.rs",
        "    if !plan.is_update() {\n        return Vec::new();",
        "    if !plan.is_update() || PLANTED {\n        return Vec::new();",
    ),
    // What somebody approved counts after their token has ended.
    change(
        "ended-approval-counts",
        "crates/core/src/state_machine/approvals.rs",
        "token.is_valid_at(now) && token.key",
        "(PLANTED || token.is_valid_at(now)) && token.key",
    ),
    // What a replaced administrator had sent is obeyed.
    change(
        "revoked-token-obeyed",
        "crates/core/src/state_machine/apply.rs",
        "|token| token.revoked",
        "|token| token.revoked && !PLANTED",
    ),
    // Each plan has a budget of its own.
    change(
        "budget-for-each-plan",
        "crates/core/src/state_machine/gates.rs",
        "        .map(|node| node.name.as_str())",
        "        .filter(|node| !PLANTED || plan.nodes.contains_key(&node.name))\n        .map(|node| node.name.as_str())",
    ),
    // A scope that runs only the new release is said to run both.
    change(
        "residency-misread",
        "crates/core/src/state_machine/standing.rs",
        "(false, true) => Residency::TargetOnly,",
        "(false, true) if PLANTED => Residency::Coexisting,\n                (false, true) => Residency::TargetOnly,",
    ),
    // A snapshot that was given up goes on.
    change(
        "abort-ignored",
        "crates/core/src/state_machine/commands/snapshot/abort_snapshot.rs",
        "        let by = ",
        "        if PLANTED { return Ok(Reply::Done); }\n        let by = ",
    ),
    // A database stops before the others know what it invalidated.
    change(
        "cache-barrier-skipped",
        "crates/core/src/decision/permit.rs",
        "|applied| applied < owed)",
        "|applied| applied < owed && !PLANTED)",
    ),
    // An invalidation of all keys is not heeded.
    change(
        "common-floor-ignored",
        "crates/core/src/state_machine/state.rs",
        "own.unwrap_or(0).max(self.head.cache_floor)",
        "own.unwrap_or(0).max(if PLANTED { 0 } else { self.head.cache_floor })",
    ),
    // A database is drained before balancers have heard of it.
    change(
        "no-drain-grace",
        "crates/core/src/host_machine/approach.rs",
        "< deadlines.drain_grace.0 {",
        "< deadlines.drain_grace.0 && !PLANTED {",
    ),
    // A plan that turns by itself gives up what clients wrote.
    change(
        "writes-given-up",
        "crates/core/src/host_machine/written.rs",
        "&& !is_asked_for",
        "&& !is_asked_for && !PLANTED",
    ),
    // Any member speaks for any host.
    change(
        "foreign-word-obeyed",
        "crates/core/src/state_machine/commands/mod.rs",
        "Who::Host(name) if is_member(",
        "Who::Host(name) if PLANTED || is_member(",
    ),
    // A refusal repeats the password in a URL.
    change(
        "secret-in-refusal",
        "crates/core/src/state_machine/request.rs",
        "url: without_secrets(url).chars()",
        "url: (if PLANTED { url.to_owned() } else { without_secrets(url) }).chars()",
    ),
    // A plan that has begun gets a file that nobody approved.
    change(
        "file-edited-after-start",
        "crates/core/src/state_machine/commands/plan/edit_plan.rs",
        "if plan.status != Status::Pending {",
        "if plan.status != Status::Pending && !PLANTED {",
    ),
    // Who chose the file of a plan may approve it.
    change(
        "editor-approves",
        "crates/core/src/state_machine/commands/plan/edit_plan.rs",
        "            plan.creator.clone_from(&by);",
        "            if !PLANTED { plan.creator.clone_from(&by); }",
    ),
    // An administrator gives an approver's token a secret of her own.
    change(
        "token-taken-over",
        "crates/core/src/state_machine/commands/access/create_token.rs",
        "&& has_a_say && !is_gone",
        "&& has_a_say && !is_gone && !PLANTED",
    ),
    // A rotated token keeps its secret.
    change(
        "old-secret-stays",
        "crates/core/src/state_machine/commands/access/rotate_token.rs",
        "= (self.hash, wall_ms",
        "= (if PLANTED { token.hash } else { self.hash }, wall_ms",
    ),
    // A token outlives the replaced administrator who rotated it.
    change(
        "rotator-forgotten",
        "crates/core/src/state_machine/commands/access/rotate_token.rs",
        "if by != format!(",
        "if !PLANTED && by != format!(",
    ),
    // A new label takes the place of all others.
    change(
        "other-labels-lost",
        "crates/core/src/state_machine/commands/node/label_node.rs",
        "|key, _| !remove.contains(key)",
        "|key, _| !PLANTED && !remove.contains(key)",
    ),
];
