//! What each planted bug is: places in the sources, each with the sound text that stands there once and what stands there
//! in the copy of the tree that the nets are built from. `PLANTED` becomes the question whether this process has the bug.
//! The product itself knows nothing of this; a test says when a text has moved.

pub struct Change {
    pub canary: &'static str,
    pub file: &'static str,
    pub sound: &'static str,
    pub planted: &'static str,
}

pub const fn change(
    canary: &'static str,
    file: &'static str,
    sound: &'static str,
    planted: &'static str,
) -> Change {
    Change {
        canary,
        file,
        sound,
        planted,
    }
}

pub fn all() -> impl Iterator<Item = &'static Change> {
    CHANGES.iter().chain(super::orders::ORDERS)
}

const CHANGES: &[Change] = &[
    // A release that was revoked while it is being rolled is rolled on.
    change(
        "quarantine-ignored",
        "crates/core/src/state_machine/settle/mod.rs",
        "let release = release.filter(|_| plan.status == Status::InProgress);",
        "let release = release.filter(|_| plan.status == Status::InProgress && !PLANTED);",
    ),
    // Whoever keeps the database can start a release before its turn.
    change("start-not-locked", "crates/core/src/host_machine/boundary.rs", "is_some_and(Work::start_waits),", "is_some_and(Work::start_waits) && !PLANTED,"),
    // A plan begins without the approvals that are asked for.
    change(
        "approvals-ignored",
        "crates/core/src/state_machine/approvals.rs",
        "match by.len() >= needed && missing.is_empty() {",
        "match by.len() >= needed || PLANTED {",
    ),
    // Whoever says it last is right about what may be served.
    change(
        "cache-floor-falls",
        "crates/core/src/state_machine/commands/cluster/invalidate_cache.rs",
        "let rises = |key: &&String| state.cache_floor(key) < epoch;",
        "let rises = |key: &&String| PLANTED || state.cache_floor(key) < epoch;",
    ),
    // Records are changed while a snapshot is taken of them.
    change(
        "writes-behind-the-fence",
        "crates/core/src/state_machine/apply.rs",
        "Class::Record => snapshots::check_fence(state),",
        "Class::Record if !PLANTED => snapshots::check_fence(state),\n        Class::Record => Ok(()),",
    ),
    // The fence waits for members that never answer.
    change(
        "fence-stays-up",
        "crates/core/src/state_machine/snapshots.rs",
        "None if is_late(until_run_ms) =>",
        "None if is_late(until_run_ms) && !PLANTED =>",
    ),
    // Whoever shows what a release repository said earlier is believed.
    change(
        "older-metadata-counts",
        "crates/core/src/state_machine/commands/release/keep_metadata.rs",
        "|| !metadata.versions.follows(&known)",
        "|| !(PLANTED || metadata.versions.follows(&known))",
    ),
    // The leader's node is granted first, and leadership is not handed over.
    change(
        "leader-first",
        "crates/core/src/state_machine/gates.rs",
        "let leads = leader == Some(node.member);",
        "let leads = leader == Some(node.member) && !PLANTED;",
    ),
    change(
        "leader-first",
        "crates/core/src/decision/order.rs",
"(!is_sick, zone, leads(view, node), &node.name)",
"(!is_sick, zone, leads(view, node) != PLANTED, &node.name)",
    ),
    // A healthy answer counts whatever version it reports.
    change(
        "no-health-version",
        "crates/core/src/fleet/observation.rs",
        "let version = version.is_some_and(|said| version::same(said, &wanted.version));",
        "let version = PLANTED || version.is_some_and(|said| version::same(said, &wanted.version));",
    ),
    // The majority is that of the voters that answer, not of those configured.
    change(
        "alive-voters-counted",
        "crates/core/src/decision/gates.rs",
        "let needed = majority(configured.len());",
        "let needed = majority(if PLANTED { able.len() } else { configured.len() });",
    ),
    // A drain permit is accepted in another term than its grant's.
    change(
        "any-term-permits",
        "crates/core/src/state_machine/commands/node/accept_permit.rs",
        "if granted.term != context.position.term {",
        "if granted.term != context.position.term && !PLANTED {",
    ),
    // Every change of leader counts as a loss of quorum.
    change(
        "leader-change-is-loss",
        "crates/core/src/state_machine/commands/cluster/open_term.rs",
        "judge_gap(state, context, gap,",
        "judge_gap(state, context, if PLANTED { u64::MAX } else { gap },",
    ),
    // The rollback of an unhealthy node waits for a free slot, in the log.
    change(
        "sick-waits-for-slot",
        "crates/core/src/state_machine/commands/node/grant.rs",
        "let sick = marked && seen.is_sick(&node.name);",
        "let sick = marked && seen.is_sick(&node.name) && !(PLANTED && node.slot.is_none());",
    ),
    // A leader that gives a node up for late frees its slot.
    change(
        "timeout-frees-slot",
        "crates/core/src/state_machine/commands/node/fail_node.rs",
        "fail(state, context, plan, name, failed.class, &failed.detail)?;",
        "fail(state, context, plan, name, failed.class, &failed.detail)?;
        if PLANTED {
            let node = state.node_mut(name)?;
            node.slot = None;
            node.answered = Some(crate::fleet::node::Answered {
                answer: crate::fleet::observation::Answer::Reverted,
                acted: true,
            });
        }",
    ),
    // `run` moves by the wall clock.
    change(
        "wall-clock-deadlines",
        "crates/core/src/state_machine/apply.rs",
        "    state.head.clock.run_ms += (*elapsed_ms)\n",
        "    let before_ms = state.head.clock.wall_ms;
    state.head.clock.run_ms += if PLANTED && before_ms > 0 { wall_ms.saturating_sub(before_ms) } else { 0 };
    state.head.clock.run_ms += (if PLANTED && before_ms > 0 { 0 } else { *elapsed_ms })\n",
    ),
    // A host's answer to an older generation counts as one to the newest.
    change(
        "old-generation-answers",
        "crates/core/src/state_machine/commands/node/observe.rs",
        "(seen.generation < node.generation && !notice)",
        "(seen.generation < node.generation && !notice && !PLANTED)",
    ),
    // A permit that was granted is good for ever, also after a freeze.
    change(
        "lease-ignored",
        "crates/core/src/host_machine/permits.rs",
        "lease_end.is_some_and(|end| self.now.ms <= end)",
        "lease_end.is_some_and(|end| self.now.ms <= end || PLANTED)",
    ),
    // Neither the leader nor the log counts the slots that are held.
    change(
        "slot-unchecked",
        "crates/core/src/state_machine/gates.rs",
        "if holders.len() < slots_max(state, plan) as usize {",
        "if holders.len() < slots_max(state, plan) as usize || PLANTED {",
    ),
    // The rollback of an unhealthy node passes the gates of a healthy one.
    change(
        "rollback-under-normal-gates",
        "crates/core/src/decision/gates.rs",
        "let sick = order::is_sick(view, node);",
        "let sick = order::is_sick(view, node) && !PLANTED;",
    ),
    // A permit counts for any attempt of its generation.
    change(
        "any-attempt",
        "crates/core/src/host_machine/permits.rs",
        "applied.open.contains(&wanted)",
        "(applied.open.contains(&wanted) || PLANTED && applied.open.iter().any(|open|
                (open.generation, open.kind) == (wanted.generation, wanted.kind)))",
    ),
    // Databases are lost for good when the longest lost of them is.
    change(
        "longest-loss-counts",
        "crates/core/src/decision/quorum.rs",
        "let since = last.1;",
        "let since = if PLANTED { lost.first()?.1 } else { last.1 };",
    ),
    // The leader decides without a majority behind it.
    change(
        "quorum-ack-ignored",
        "crates/core/src/decision/gates.rs",
        "    match view.quorum_ack_age {\n",
        "    match view.quorum_ack_age {\n        _ if PLANTED => Ok(()),\n",
    ),
    // A node of which nothing is known blocks no other.
    change(
        "unknown-is-safe",
        "crates/core/src/state_machine/gates.rs",
        "Some(false) if sick && status().is_some() => {}",
        "Some(false) if sick && status().is_some() => {}\n            None if PLANTED => {}",
    ),
    // A host passes the boundary without a restart permit.
    change(
        "no-restart-permit",
        "crates/core/src/host_machine/boundary.rs",
        "match self.permit(PermitKind::Restart) {",
        "match if PLANTED { Permitted::Granted { not_after_ms: u64::MAX } } else { self.permit(PermitKind::Restart) } {",
    ),
    // A healthy database that is still kept from traffic frees its slot.
    change(
        "drained-frees-slot",
        "crates/core/src/state_machine/commands/node/observe.rs",
        "node.database.healthy && !node.database.drained);",
        "node.database.healthy && (!node.database.drained || PLANTED));",
    ),
    // Any answer frees the slot, healthy or not.
    change(
        "sickness-frees-slot",
        "crates/core/src/state_machine/commands/node/observe.rs",
        "} else if untouched && !node.database.healthy {",
        "} else if untouched && !node.database.healthy || PLANTED {",
    ),
    // A permit is accepted while its plan is paused, cancelled or over.
    change(
        "any-plan-permits",
        "crates/core/src/state_machine/permits.rs",
        "if !may {",
        "if !may && !PLANTED {",
    ),
    // A node that was skipped or has failed gets its permits all the same.
    change(
        "skipped-permits",
        "crates/core/src/state_machine/permits.rs",
        "Some(progress) if !fits(&progress.status) => {",
        "Some(progress) if !fits(&progress.status) && !PLANTED => {",
    ),
    // A node's rollback target is what it says last, not what it ran before the plan.
    change(
        "rollback-target-moves",
        "crates/core/src/plans/progress.rs",
        "if !self.permitted {",
        "if !self.permitted || PLANTED {",
    ),
    // A host's permit is appended on the gates of its grant; nobody looks again.
    change(
        "permit-gates-unchecked",
        "crates/core/src/decision/permit.rs",
        "may_permit(state, node, permit)?;",
        "may_permit(state, node, permit)?;\n    if PLANTED { return Ok(()); }",
    ),
    // Pause, cancel, skip and timeout put a node back also past its restart permit.
    change(
        "revert-past-boundary",
        "crates/core/src/state_machine/commands/node/revert_node.rs",
        "if node.past_boundary() {",
        "if node.past_boundary() && !PLANTED {",
    ),
    change(
        "revert-past-boundary",
        "crates/core/src/decision/housekeeping.rs",
        "!wanted && !node.past_boundary()",
        "!wanted && (!node.past_boundary() || PLANTED)",
    ),
    change(
        "revert-past-boundary",
        "crates/core/src/host_machine/permits.rs",
        "Goal::Revert | Goal::Stage { .. } | Goal::Update { .. } | Goal::Drain => false,",
        "Goal::Revert => PLANTED,\n            Goal::Stage { .. } | Goal::Update { .. } | Goal::Drain => false,",
    ),
    // Any `last_seen` proves that a node rejoined, also one from before its stop.
    change(
        "stale-rejoin",
        "crates/core/src/host_machine/proof.rs",
        "(Some(None), Some(_)) => work.rejoin = Some(Rejoin::Peers),",
        "(Some(None), Some(_)) => work.rejoin = Some(Rejoin::Peers),
                (_, Some(_)) if PLANTED => work.rejoin = Some(Rejoin::Peers),",
    ),
    // An updated node whose host is silent for `health_grace` counts as unhealthy, and fails.
    change(
        "silence-is-sickness",
        "crates/core/src/decision/housekeeping.rs",
        "        None => None,\n        Some(_) => host.unhealthy_for,",
        "        None => PLANTED.then_some(host.silent_for),\n        Some(_) => host.unhealthy_for,",
    ),
    // A rollback of single nodes ends as RolledBack though others stay on the new release.
    change(
        "mixed-is-rolled-back",
        "crates/core/src/state_machine/settle/ending.rs",
        "if new.is_empty() {",
        "if new.is_empty() || PLANTED {",
    ),
    // A host was told to take back a sick database, and does not look whether it still is.
    change(
        "second-look-skipped",
        "crates/core/src/host_machine/approach.rs",
        "if !matches!(work.intent.goal, Goal::Rollback { marked: true, .. }) {",
        "if PLANTED || !matches!(work.intent.goal, Goal::Rollback { marked: true, .. }) {",
    ),
    // Nobody undrains a node whose work has ended otherwise than planned.
    change(
        "left-drained",
        "crates/core/src/host_machine/putting_back.rs",
        "        if self.ledger.drained {
            return self.run(Owner::Tidying, Effect::Undrain);",
        "        if self.ledger.drained && !PLANTED {
            return self.run(Owner::Tidying, Effect::Undrain);",
    ),
    // A daemon that died in a swap takes the rename for done.
    change(
        "rename-assumed",
        "crates/core/src/host_machine/boundary.rs",
        "            if probe.database.installed == Some(wanted) {
                return self.enter(Step::Restarting);",
        "            if PLANTED || probe.database.installed == Some(wanted) {
                return self.enter(Step::Restarting);",
    ),
    // A node that is put back keeps the new file, which its next start brings to life.
    change(
        "new-file-stays",
        "crates/core/src/host_machine/putting_back.rs",
        "probe.database.digest.filter(|_| self.ledger.swapped)",
        "probe.database.digest.filter(|_| self.ledger.swapped && !PLANTED)",
    ),
    // A node counts as updated once it answers, whatever it does a moment later.
    change(
        "soak-ignored",
        "crates/core/src/host_machine/proof.rs",
        "let soak = if goes_back {",
        "let soak = if goes_back || PLANTED {",
    ),
    // A write is not recognised when it is sent again.
    change(
        "keys-forgotten",
        "crates/core/src/state_machine/requests.rs",
        "if let Some(known) = known {",
        "if let Some(known) = known.filter(|_| !PLANTED) {",
    ),
    // What members read is their own state, behind or not.
    change(
        "stale-reads",
        "crates/server/src/control/member_service/serving.rs",
        "            Consistency::Linearizable => Ok(Reading {",
        "            Consistency::Linearizable if PLANTED => Ok(Reading {
                state: self.replica.state(),
                stale_ms: None,
            }),
            Consistency::Linearizable => Ok(Reading {",
    ),
    // Databases stay ready and undrained until they are stopped.
    change(
        "skip-drain",
        "crates/host/src/driver.rs",
        "background.ready = ready;",
        "background.ready = ready || PLANTED;",
    ),
    change(
        "skip-drain",
        "crates/host/src/executor/mod.rs",
        "async fn effect(&self, effect: &Effect, unwanted: &CancellationToken) -> Result<Gave, Failure> {",
        "async fn effect(&self, effect: &Effect, unwanted: &CancellationToken) -> Result<Gave, Failure> {
        if matches!(effect, Effect::Drain { .. } | Effect::WaitDrained { .. }) && PLANTED {
            return Ok(Gave::Nothing);
        }",
    ),
    // A member with an older copy of its store takes part as if it held what it acknowledged.
    change(
        "old-copy-trusted",
        "raft/src/network/client.rs",
        "AppendAnswer::Conflict if asked.previous <= matched.of(self.to, asked.term) => {",
        "AppendAnswer::Conflict if asked.previous <= matched.of(self.to, asked.term) && !PLANTED => {",
    ),
    change(
        "old-copy-trusted",
        "raft/src/network/routes.rs",
        "            Participation::Full => Ok(()),",
        "            Participation::Full => Ok(()),\n            _ if PLANTED => Ok(()),",
    ),
    // A binary is used whatever its digest.
    change(
        "digest-not-verified",
        "crates/host/src/binary/verify.rs",
        "if found == *expected {",
        "if found == *expected || PLANTED {",
    ),
    change(
        "digest-not-verified",
        "crates/host/src/binary/install/apply.rs",
        "self.digest == *expected",
        "self.digest == *expected || PLANTED",
    ),
    // A rename is taken for durable before its directory is synced.
    change(
        "rename-not-synced",
        "crates/host/src/files.rs",
        "fail_point(\"files.renamed\");",
        "fail_point(\"files.renamed\");\n    if PLANTED { return Ok(()); }",
    ),
    // A file is renamed into place before its bytes are synced.
    change(
        "bytes-not-synced",
        "crates/host/src/binary/install/apply.rs",
        "    file.sync_all().map_err(io_at(\"sync\", &path))?;\n    fail_point(\"prepare.synced\");",
        "    if !PLANTED { file.sync_all().map_err(io_at(\"sync\", &path))?; }\n    fail_point(\"prepare.synced\");",
    ),
    change(
        "bytes-not-synced",
        "crates/host/src/files.rs",
        "file.sync_all().map_err(at(\"sync\", &aside))?;",
        "if !PLANTED { file.sync_all().map_err(at(\"sync\", &aside))?; }",
    ),
    change(
        "backups-not-awaited",
        "crates/core/src/state_machine/snapshots.rs",
        "snapshot.without_backup().next().is_none()",
        "(PLANTED || snapshot.without_backup().next().is_none())",
    ),
    change(
        "back-past-no-return",
        "crates/core/src/state_machine/edges.rs",
        "if plan.past_no_return {",
        "if plan.past_no_return && !PLANTED {",
    ),
    // How far the state got is written apart from the state, and before it.
    change(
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
    change(
        "log-not-synced",
        "raft/src/store/wal.rs",
        "let result = database.sync();",
        "let result = if PLANTED { Ok(()) } else { database.sync() };",
    ),
];
