//! The text of the conditions that delay a plan or need an operator.
//!
//! Most functions build a `Wait`, and the other modules of `advice` determine when each applies.
//! The helpers at the end describe plans and versions. `WaitKind::Passing` clears automatically,
//! `NeedsPerson` needs an operator, and `Offer` is informational. `then` sets what happens next,
//! and `help` or `suggest` adds a suggested command.
//!
//! Codes are part of the API, so some use other terms: `silent` is unreachable, `watched` is
//! observe-only and `gate` is a safety check.

use std::collections::BTreeSet;

use semver::Version;

use super::daemon_unit::{LocalCommand, UnitAction};
use super::remedy::Remedy;
use super::wait::JOIN_TOKEN_COMMAND;
pub use super::wait::{Help, Wait, WaitKind};
use aegis_updates_model::access::replacement::Replacement;
use aegis_updates_model::base::ids::{NodeName, PlanId};
use aegis_updates_model::base::text::format_names;
use aegis_updates_model::fleet::ca_rotation::Phase;
use aegis_updates_model::plans::gates::BlockedGate;
use aegis_updates_model::plans::plan::{Plan, Status};
use aegis_updates_model::plans::progress::{self, Step};
use aegis_updates_model::plans::review::Risk;
use aegis_updates_model::plans::spec::Kind;
use aegis_updates_model::plans::window::Window;
use aegis_updates_model::releases::quarantine::Quarantine;
use aegis_updates_model::releases::repository::Dispute;

use crate::policy::Reason;
use crate::state_machine::commands::release::roll_back_revoked::RollbackTiming;
use crate::state_machine::refusal::Refusal;

/// The code of the wait for a healthy node that is not in rotation yet.
pub const OUT_OF_ROTATION: &str = "out_of_balancer";
/// The code of the wait for a loss that no operator has acknowledged.
pub const DATA_LOST: &str = "data_lost";
/// The code of the wait for a loss that a host has found, and the cluster has not recorded yet.
pub const DATA_LOSS_PENDING: &str = "data_loss_pending";
/// The code of the wait for a failing node that is not being rolled back.
pub(crate) const NOT_ROLLED_BACK: &str = "not_rolled_back";
/// The code of the wait for the nodes whose database keeps crashing.
pub(super) const REPEATED_CRASHES: &str = "repeated_crashes";
pub(super) const DATABASE_DOWN: &str = "database_down";
pub(super) const DRIFTED: &str = "drifted";
pub(super) const HOST_TROUBLE: &str = "host_trouble";
/// The code of the wait for a paused plan.
pub const PAUSED: &str = "paused";
const ROLLBACK_NOTICE: &str = "rollback_notice";
/// The code of the wait that reports why the last rollback failed.
pub const ROLLBACK_FAILED: &str = "rollback_failed";

pub(crate) fn not_leading() -> Wait {
    let detail = "this member is not the leader, or was only just elected";
    Wait::new(WaitKind::Passing, "not_leading", None, detail)
        .then("the leader decides the next step")
}

/// `voter` is the only voter, whose host must be up.
pub(crate) fn two_nodes(voter: &str) -> Wait {
    let detail =
        format!("a two-node cluster has one voter: no roll can run while {voter}'s host is down");
    Wait::new(WaitKind::Offer, "two_nodes", None, detail)
        .help(
            "to add an Aegis node, on a new host with a join token",
            "aegis-updates adopt --set-up --join",
        )
        .help(
            "on a host that is already a member",
            "aegis-updates adopt --set-up",
        )
        .help(
            "on the host of another kind of database",
            "aegis-updates adopt",
        )
}

pub(crate) fn new_settings(nodes: &[&str]) -> Wait {
    let names = format_names(nodes);
    let detail = format!("the next restart or roll applies changed settings to {names}");
    Wait::new(WaitKind::Offer, "new_settings", None, detail)
        .suggest("to apply them now", Remedy::restart(nodes))
}

/// The code of `unit_not_reloaded`.
pub const UNIT_NOT_RELOADED: &str = "unit_not_reloaded";

/// This is only an offer, because systemd also asks for a reload if a file was merely touched.
pub(crate) fn unit_not_reloaded(node: &NodeName, unit: &str) -> Wait {
    let detail = format!(
        "{node} keeps its old settings, even across a restart, because systemd has not reloaded {unit} since it changed"
    );
    Wait::offer(UNIT_NOT_RELOADED, node, detail)
        .help(format!("on {node}"), "systemctl daemon-reload")
        .help(
            "then, to apply the edit",
            format!("aegis-updates restart --nodes {node} --allow-drift"),
        )
}

/// Describes the part of staging that a node is in. Only an update downloads a binary.
pub fn describe_staging(plan: &Plan, is_rehearsing: bool) -> &'static str {
    if is_rehearsing {
        "rehearsing on a copy of the data"
    } else if plan.is_update() {
        "fetching the release"
    } else {
        "checking the binary"
    }
}

/// The node has been staging for `for_ms`.
pub(crate) fn staging(plan: &Plan, node: &NodeName, is_rehearsing: bool, for_ms: u64) -> Wait {
    /// Most downloads finish within this time.
    const TYPICAL_MS: u64 = 20_000;
    let detail = format!("{node} is {}", describe_staging(plan, is_rehearsing));
    let wait = Wait::transient("staging", node, detail)
        .then("the first update starts when every node is ready")
        .since(for_ms);
    let edit_command = format!("aegis-updates plan edit {} --url URL", plan.id);
    if plan.is_update() && !is_rehearsing && for_ms > TYPICAL_MS {
        wait.help("to fetch it from a faster mirror", edit_command)
    } else {
        wait
    }
}

/// Describes the current step of a node in progress. `None` means that it has not started one.
pub fn describe_step(step: Option<Step>) -> &'static str {
    step.map_or("next in line", Step::description)
}

/// The activity of a node whose host has not started its rollback yet.
pub const AWAITING_ROLLBACK: &str = "waiting to roll back";

/// The host has not started the node's rollback. `earlier_step` is a step of older work that it is
/// still running, such as the stop of a database that hangs.
pub(crate) fn awaiting_rollback(
    node: &NodeName,
    earlier_step: Option<Step>,
    health_error: Option<&str>,
) -> Wait {
    let mut detail = format!("{node} is {AWAITING_ROLLBACK}");
    if let Some(step) = earlier_step {
        detail += &format!(", because it is still {}", step.description());
    }
    let Some(error) = health_error else {
        return Wait::transient("host_working", node, detail);
    };
    detail += &format!("; its health check fails: {error}");
    Wait::transient("host_working", node, detail)
        .help(format!("on {node}, to diagnose it"), "aegis-updates doctor")
}

/// `health_error` is the database's last failed health response. It is shown only in steps in which
/// the database should be healthy.
pub(crate) fn host_working(
    node: &NodeName,
    step: Option<Step>,
    health_error: Option<&str>,
) -> Wait {
    let detail = match health_error.filter(|_| step >= Some(Step::Restarting)) {
        Some(health_error) if step == Some(Step::Restarting) => {
            format!("{node} is restarting: {health_error}")
        }
        Some(health_error) => {
            format!("{node} has restarted but is not healthy yet: {health_error}")
        }
        None => format!("{node} is {}", describe_step(step)),
    };
    Wait::transient("host_working", node, detail)
}

/// The node runs the new release, but a check from its host's configuration file fails.
pub(crate) fn host_check_failing(node: &NodeName, problem: &str) -> Wait {
    Wait::transient("host_working", node, format!("{node} is serving, but {problem}"))
        .then(format!(
            "no other node is updated until this is resolved. The checks are defined in config.toml on {node}, which is reread for each attempt"
        ))
        .suggest("to roll back instead", Remedy::Rollback(None))
}

/// The queried member was restored from an older copy of its data.
pub fn outdated(node: &NodeName) -> Wait {
    let detail = format!(
        "{node} was restored from an older copy and must rejoin the cluster. The state shown here is stale. Its database keeps running"
    );
    Wait::needs_operator("outdated_member", node, detail)
        .suggest(
            "only if `status` on an intact voter advises it, there, with every daemon stopped",
            Remedy::Local(LocalCommand::Recover, None),
        )
        .suggest(
            "on a host that has a quorum",
            Remedy::RemoveNode(node.clone()),
        )
        .help("then, there", JOIN_TOKEN_COMMAND)
        .suggest(
            "finally, on this host, with its daemon stopped",
            Remedy::Local(LocalCommand::Join, Some(node.clone())),
        )
}

/// The code of `removed`.
pub const REMOVED_MEMBER: &str = "removed_member";

/// The queried member was removed from the cluster.
pub fn removed(node: &NodeName, is_serving: bool) -> Wait {
    let readiness = if is_serving {
        "Its database is still in service"
    } else {
        "Its database is reported as not ready, because it may run a withdrawn release"
    };
    let detail = format!(
        "{node} was removed from the cluster, and the state shown here is stale. {readiness}"
    );
    Wait::needs_operator(REMOVED_MEMBER, node, detail)
        .help("to rejoin, on another host", JOIN_TOKEN_COMMAND)
        .suggest(
            "then, on this host, with its daemon stopped",
            Remedy::Local(LocalCommand::Join, Some(node.clone())),
        )
        .suggest(
            "to retire it, with its daemon stopped",
            Remedy::Local(LocalCommand::Leave, Some(node.clone())),
        )
}

/// The daemon of a removed member still tries to reach the cluster from `address`.
pub fn removed_host_running(address: &str) -> Wait {
    let detail = format!(
        "a node at {address} was removed from the cluster, but its daemon is running. If it was unreachable at the time, it reports its database as not ready"
    );
    // `doctor` checks every daemon of a host, whereas `status` can reach one that is still a member.
    Wait::new(WaitKind::Offer, "removed_host_running", None, detail)
        .help("on that host, for the next steps", "aegis-updates doctor")
}

/// `left_ms` is the time until the drain ends.
#[cfg_attr(feature = "testing", visibility::make(pub))]
pub(crate) fn drained(node: &NodeName, left_ms: u64) -> Wait {
    let detail = format!("{node} is drained, and its host is ready for maintenance");
    Wait::transient("drained", node, detail)
        .then("the node returns to service automatically")
        .within(left_ms)
        .help(
            "to return it to service now",
            format!("aegis-updates node undrain {node}"),
        )
}

/// The drain has expired or was ended, and the host has yet to report that.
pub(crate) fn drain_ending(node: &NodeName) -> Wait {
    Wait::transient("drained", node, format!("{node} is returning to service"))
}

/// Like `drained`, while the host is presumably down for its maintenance.
pub(crate) fn drained_and_unreachable(node: &NodeName, left_ms: u64) -> Wait {
    Wait {
        detail: format!("{node} is drained, and its daemon is unreachable"),
        ..drained(node, left_ms).then("the node returns to service if its host is back")
    }
}

/// The plan is waiting for an unreachable host. `next` is what its strategy will do, and
/// `can_be_skipped` is whether skipping the node would let it continue.
pub(crate) fn host_unreachable(node: &NodeName, next: &str, can_be_skipped: bool) -> Wait {
    let detail = format!("the plan is waiting for {node}, whose daemon is unreachable");
    let wait = Wait::transient("host_silent", node, detail).then(next);
    if can_be_skipped {
        wait.help_unreachable_host(node).help(
            "to continue without it",
            format!("aegis-updates node skip {node}"),
        )
    } else {
        wait.help_unreachable_host(node)
    }
}

/// Returns a wait for each safety check that blocks `node`, the next to be updated. An override is
/// suggested only if every blocking check can be overridden.
#[cfg_attr(feature = "testing", visibility::make(pub))]
pub(crate) fn gates<'a>(
    plan: PlanId,
    node: &'a NodeName,
    blocked: &'a [BlockedGate],
) -> impl Iterator<Item = Wait> + 'a {
    let can_override = blocked.iter().all(|check| check.gate.can_be_overridden());
    blocked.iter().map(move |check| {
        let code = format!("gate_{}", check.gate);
        let detail = format!("{node} is next but is blocked: {}", check.detail);
        let mut wait = Wait::transient(&code, node, detail)
            .then("the plan continues as soon as this check passes");
        if check.gate.is_opt_in() {
            // The plan's author requested this wait and it can be long, so show it with the
            // cluster's status.
            wait.kind = WaitKind::Offer;
        }
        let override_command = || {
            format!(
                "aegis-updates plan override {plan} {} --reason TEXT",
                check.gate
            )
        };
        if can_override {
            wait.help("to override the check", override_command())
        } else {
            wait
        }
    })
}

pub(crate) fn slot_holder_unreachable(node: &NodeName) -> Wait {
    let detail = format!("{node} became unreachable after a plan had drained it");
    Wait::transient("slot_held_by_silent", node, detail)
        .then("the plan continues when that daemon is reachable again")
        .help_unreachable_host(node)
}

/// The plan is about to roll back, and an operator can still prevent that.
pub(crate) fn rollback_notice(plan: &Plan) -> Wait {
    let why = plan.detail.as_deref().unwrap_or("quorum was lost");
    Wait::transient(ROLLBACK_NOTICE, &plan.id, why)
        .then("every updated node is rolled back")
        .help(
            "to prevent the rollback",
            format!("aegis-updates plan pause {}", plan.id),
        )
}

/// Returns whether `wait` includes the reason for the status of the active plan `id`.
pub fn states_plan_detail(wait: &Wait, id: PlanId) -> bool {
    [PAUSED, ROLLBACK_NOTICE].contains(&wait.code.as_str()) && wait.subject == Some(id.to_string())
}

/// The plan's release is irreversible, so a rollback is or will become impossible.
pub(crate) fn no_return(plan: &Plan) -> Wait {
    let target = target_versions(plan);
    let detail = if plan.past_point_of_no_return {
        format!("past the point of no return: {target} changes the data irreversibly")
    } else {
        format!(
            "{target} changes the data irreversibly: a rollback is possible only until the first node restarts"
        )
    };
    Wait::new(WaitKind::Offer, "no_return", None, detail)
}

pub(crate) fn cancelling(plan: &Plan) -> Wait {
    let detail = "the plan is being cancelled; any node in progress is finished first";
    Wait::transient("cancelling", &plan.id, detail)
        .then("the plan then ends")
        .suggest("to roll it back now", Remedy::Rollback(Some(plan.id)))
}

/// Reports why the plan failed to roll back, if it did. The plan's own detail may only name the
/// nodes, so a node's reason takes precedence.
pub(crate) fn rollback_failed(plan: &Plan) -> Option<Wait> {
    let is_rollback = plan.kind == Kind::Rollback;
    if plan.status != Status::Failed || !(is_rollback || plan.rollback.is_some()) {
        return None;
    }
    let id = plan.id;
    let on_node = plan
        .nodes
        .iter()
        .find_map(|(name, node)| match &node.status {
            progress::Status::NeedsOperator { detail, .. } => Some(format!(
                "{}: {detail}",
                describe_failed_rollback(id, Some(name))
            )),
            _ => None,
        });
    let overall = plan_detail(plan).filter(|_| is_rollback);
    let detail = on_node
        .or_else(|| overall.map(|why| format!("{}: {why}", describe_failed_rollback(id, None))))?;
    Some(Wait::offer(ROLLBACK_FAILED, &id, detail))
}

/// States that a rollback failed, without the cause.
pub fn describe_failed_rollback(id: PlanId, node: Option<&NodeName>) -> String {
    match node {
        Some(node) => format!("the rollback ({id}) failed on {node}"),
        None => format!("the rollback ({id}) failed"),
    }
}

pub(crate) fn needs_operator(node: &NodeName, why: &str) -> Wait {
    let detail = format!("{node} did not recover: {why}");
    Wait::transient("needs_operator", node, detail)
        .then("the plan ends when no node is in progress")
}

/// The plan lacks approvals. `approvers` lists those who have approved. `missing` lists the
/// specific approvers who are still required.
pub(crate) fn not_approved(
    plan: PlanId,
    needed: usize,
    approvers: &[String],
    missing: &[String],
) -> Wait {
    let outstanding = match needed.saturating_sub(approvers.len()) {
        _ if !missing.is_empty() => format!("approval from {}", missing.join(" and ")),
        1 => "one approval from another approver".to_owned(),
        count => format!("{count} approvals"),
    };
    let detail = if approvers.is_empty() {
        format!("{plan} needs {outstanding}")
    } else {
        format!(
            "{plan} needs {outstanding}; approved by {}",
            approvers.join(" and ")
        )
    };
    let approve = format!("aegis-updates plan approve {plan} --key FILE --token-file FILE");
    Wait::offer("not_approved", &plan, detail)
        .help("to approve it", approve)
        .help("to cancel it", format!("aegis-updates plan cancel {plan}"))
}

pub(crate) fn not_executed(plan: PlanId) -> Wait {
    let detail = format!("{plan} was created but has not been started");
    Wait::offer("not_executed", &plan, detail)
        .then("the plan expires unless it is started")
        .help("to start it", format!("aegis-updates plan execute {plan}"))
        .help("to cancel it", format!("aegis-updates plan cancel {plan}"))
}

/// `plan execute` would be rejected with `refusal`.
pub(crate) fn cannot_start(plan: PlanId, refusal: &Refusal) -> Wait {
    let detail = format!("{plan} cannot be started: {refusal}");
    Wait::offer("not_executed", &plan, detail)
        .then(refusal.remedy())
        .help("to cancel it", format!("aegis-updates plan cancel {plan}"))
}

/// A pending plan cannot start until another plan ends.
pub(crate) fn queued_behind(plan: PlanId, active_plan: PlanId) -> Wait {
    let detail = format!("{plan} was created and can be started after {active_plan} ends");
    Wait::offer("not_executed", &plan, detail)
        .then("it does not start automatically")
        .help("to wait", format!("aegis-updates watch {active_plan}"))
        .help("afterwards", format!("aegis-updates plan execute {plan}"))
}

/// `is_serving` is the result of the leader's own probe of the database, if it has one.
pub(crate) fn daemon_unreachable(node: &NodeName, is_serving: Option<bool>) -> Wait {
    let detail = match is_serving {
        Some(true) => format!("the daemon on {node} is unreachable; its database is still serving"),
        Some(false) => {
            format!("the daemon and the database on {node} are both unreachable")
        }
        None => format!("the daemon on {node} is unreachable"),
    };
    Wait::needs_operator("daemon_silent", node, detail).help_unreachable_host(node)
}

pub(crate) fn never_reported(node: &NodeName) -> Wait {
    let detail = format!("{node} has joined, but its daemon has not reported yet");
    Wait::needs_operator("daemon_silent", node, detail).help_unreachable_host(node)
}

pub(crate) fn state_diverged(node: &NodeName) -> Wait {
    let detail = format!("the cluster state on {node} has diverged from the other members");
    Wait::needs_operator("other_records", node, detail)
        .then("its disk may be damaged, so it should rejoin the cluster")
        .suggest("first, remove it", Remedy::RemoveNode(node.clone()))
        .suggest(
            format!("then, on {node}, stop the daemon and join again with a new token"),
            Remedy::Local(LocalCommand::Join, Some(node.clone())),
        )
}

#[cfg_attr(feature = "testing", visibility::make(pub))]
pub(crate) fn database_down(node: &NodeName, why: &str) -> Wait {
    let detail = format!("the database on {node} is unhealthy: {why}");
    Wait::needs_operator(DATABASE_DOWN, node, detail)
        .help(format!("on {node}, to diagnose it"), "aegis-updates doctor")
}

pub(crate) fn login_refused(node: &NodeName) -> Wait {
    let detail = format!(
        "a reboot would erase the vault on {node}, because the database refuses the login that exports \
         its secrets. Write the current password to the host's `database.credentials_file`"
    );
    let when = format!("on {node}, to name that file and test the login");
    Wait::needs_operator("login_refused", node, detail).help(when, "aegis-updates doctor")
}

pub(crate) fn drifted(node: &NodeName, problem: &str) -> Wait {
    let detail = format!("{node} was changed outside aegis-updates: {problem}");
    Wait::needs_operator(DRIFTED, node, detail).help(
        "if the change was intended",
        format!("aegis-updates node accept {node}"),
    )
}

/// `problem` is the host's own message, which includes the remedy.
pub(crate) fn host_trouble(node: &NodeName, problem: &str) -> Wait {
    Wait::needs_operator(HOST_TROUBLE, node, format!("{node}: {problem}"))
}

#[cfg_attr(feature = "testing", visibility::make(pub))]
pub(crate) fn out_of_rotation(node: &NodeName) -> Wait {
    let detail = format!("{node} is healthy but has not returned to service yet");
    Wait::transient("out_of_balancer", node, detail)
        .then("its daemon returns it to service automatically")
}

/// `versions` describes which nodes run which version. `differs_by_scope` is set if each scope runs
/// one version, which is taken to be deliberate.
pub(crate) fn mixed_versions(versions: &str, differs_by_scope: bool) -> Wait {
    let (kind, detail) = if differs_by_scope {
        (
            WaitKind::Offer,
            format!("versions differ by scope: {versions}"),
        )
    } else {
        let detail = format!("nodes are running different versions: {versions}");
        (WaitKind::NeedsPerson, detail)
    };
    Wait::new(kind, "mixed", None, detail)
}

/// `blockers` are the reasons that the release will not be rolled automatically in `window`.
pub(crate) fn release_available(
    version: &Version,
    window: Option<&Window>,
    blockers: &[Reason],
) -> Wait {
    let detail = format!("release {version} is available");
    let wait = Wait::new(WaitKind::Offer, "released", None, detail);
    let reasons: Vec<String> = blockers.iter().map(ToString::to_string).collect();
    let wait = match window {
        Some(_) if !blockers.is_empty() => wait.then(format!(
            "it will not be rolled automatically: {}",
            reasons.join("; ")
        )),
        Some(window) => wait.then(format!(
            "it will be rolled automatically: {}",
            window.describe()
        )),
        None => wait,
    };
    wait.suggest(
        "to roll it",
        Remedy::Roll {
            version: version.to_string(),
            allow_downgrade: false,
            allow_drift: false,
        },
    )
}

/// `nodes` still run a revoked release. `scheduled_rollbacks` lists those that will be rolled back
/// automatically, and when.
pub(crate) fn revoked(
    quarantine: &Quarantine,
    nodes: &[&NodeName],
    scheduled_rollbacks: &[(&Plan, NodeName, RollbackTiming<'_>)],
) -> Wait {
    let names: Vec<&str> = nodes.iter().map(|node| node.as_str()).collect();
    let verb = if names.len() == 1 { "is" } else { "are" };
    let (names, version) = (format_names(&names), &quarantine.version);
    let detail = format!("{names} {verb} running {version}, which is blocked: {quarantine}");
    let wait = Wait::new(WaitKind::NeedsPerson, "revoked", None, detail);
    let Some((update, _, first_timing)) = scheduled_rollbacks.first() else {
        return wait;
    };
    let same_time = scheduled_rollbacks
        .iter()
        .filter(|(_, _, when)| when == first_timing);
    let same_time: Vec<&str> = same_time.map(|(_, node, _)| node.as_str()).collect();
    let when = match first_timing {
        RollbackTiming::Immediately => "as soon as every node is healthy".to_owned(),
        RollbackTiming::Within(window) => window.describe(),
    };
    let downtime = if update.strategy.hard_fork {
        ". The update was a hard fork, so these nodes stop together, which causes downtime"
    } else {
        ""
    };
    wait.then(format!(
        "it will be rolled back automatically on {}: {when}{downtime}",
        format_names(&same_time)
    ))
}

pub(crate) fn disputed(Dispute { version, builder }: &Dispute) -> Wait {
    let detail =
        format!("release {version} is blocked: {builder} built a different binary from its source");
    Wait::new(WaitKind::NeedsPerson, "builders_disagree", None, detail).help(
        "after you notify the release's signer",
        format!("aegis-updates release quarantine {version} --reason TEXT"),
    )
}

/// The code of the wait that `ca_rotation` builds.
pub const REPLACING_CA: &str = "replacing_ca";

/// The certificate authority (CA) is being rotated. `lagging` lists the members that have not
/// completed the phase or are unreachable.
pub(crate) fn ca_rotation(phase: Phase, lagging: &[&NodeName]) -> Wait {
    let (condition, next_action) = match phase {
        Phase::Trust => ("trusts the new CA", "next, the members switch certificates"),
        Phase::Present => (
            "presents a certificate from the new CA",
            "next, the members stop trusting the old CA",
        ),
        Phase::DropOld => (
            "has dropped the old CA",
            "the old CA's key then grants no access",
        ),
    };
    let names: Vec<&str> = lagging.iter().map(|node| node.as_str()).collect();
    let detail = if names.is_empty() {
        format!("the CA is being rotated; every member {condition}")
    } else {
        let names = format_names(&names);
        format!("the CA is being rotated; not every member {condition} yet: {names}")
    };
    let wait = Wait::new(WaitKind::Passing, REPLACING_CA, None, detail).then(next_action);
    match lagging.first() {
        None => wait,
        Some(node) => wait
            .suggest(
                format!("on {node}, to find the cause"),
                Remedy::DaemonUnit(UnitAction::ShowLog, Some(NodeName::clone(node))),
            )
            .help(
                "if a member is permanently lost",
                "aegis-updates cluster remove NODE",
            ),
    }
}

/// An operator has placed a hold, which blocks new updates.
pub(crate) fn held(detail: &str) -> Wait {
    let wait = Wait::new(WaitKind::Offer, "held", None, detail);
    let release_command = "aegis-updates cluster release-hold";
    wait.help("to release your own hold", release_command).help(
        "to release another operator's hold",
        format!("{release_command} --of NAME"),
    )
}

pub(crate) fn admin_replacement(
    Replacement {
        old, new, epoch, ..
    }: &Replacement,
) -> Wait {
    let detail = format!("administrator {old} will be replaced by {new} at identity epoch {epoch}");
    Wait::new(WaitKind::Offer, "admin_replacement", None, detail)
        .help("to show the current epoch", "aegis-updates epoch show")
}

/// The code of `observe_only`.
pub const OBSERVE_ONLY: &str = "watched";

/// Replaces the offer to arm nodes, if the database has `peers` that are not nodes of this cluster.
/// They may be in another cluster, and two clusters could restart all nodes at once.
pub fn with_outside_peers(observe_only: Wait, peers: &[String]) -> Wait {
    let (nodes, peers) = (&observe_only.detail, format_names(peers));
    let detail = format!("{nodes}. These peers of the database are not in this cluster: {peers}");
    let mut wait = Wait::new(WaitKind::Offer, OBSERVE_ONLY, None, detail)
        .help("to check for a second cluster", "aegis-updates doctor")
        .help("to add each peer's host", JOIN_TOKEN_COMMAND);
    for help in observe_only.help {
        wait = wait.help("only if those hosts will run no daemon", help.command);
    }
    wait
}

pub(crate) fn observe_only(nodes: &[&str]) -> Wait {
    let detail = format!(
        "observe-only (adopted but not armed): {}",
        format_names(nodes)
    );
    Wait::new(WaitKind::Offer, OBSERVE_ONLY, None, detail).help(
        "to allow plans to update them",
        format!("aegis-updates node arm {}", nodes.join(" ")),
    )
}

/// Returns the risks for which the plan is paused before its first node.
pub fn risks_before_start(plan: &Plan) -> Vec<Risk> {
    let mut risks = plan.paused_for();
    risks.retain(|_| plan.nodes.values().all(|it| !it.permitted));
    risks
}

/// Returns the reason for the plan's status.
pub fn plan_detail(plan: &Plan) -> Option<String> {
    match &risks_before_start(plan)[..] {
        [] => plan.detail.clone(),
        risks => Some(Risk::describe(risks)),
    }
}

/// Describes a plan, such as `the roll to 1.2.0`.
pub fn describe_plan(plan: &Plan) -> String {
    match plan.kind {
        Kind::Update => format!("the roll to {}", target_versions(plan)),
        Kind::Restart => "the restart".to_owned(),
        Kind::Drain => "the drain".to_owned(),
        Kind::Rollback => format!("the rollback to {}", target_versions(plan)),
    }
}

/// Describes what a failed node is rolled back to: a version or, in a restart, its previous
/// settings.
pub(crate) fn describe_rollback_target(plan: &Plan) -> String {
    match plan.kind {
        Kind::Restart => "the previous settings".to_owned(),
        Kind::Update | Kind::Drain | Kind::Rollback => previous_versions(plan),
    }
}

/// Returns the plan's target version. A rollback plan can have several.
pub fn target_versions(plan: &Plan) -> String {
    if let Some(release) = &plan.release {
        return release.version.to_string();
    }
    let targets = plan.nodes.values().filter_map(|node| node.target.as_ref());
    let versions: BTreeSet<&str> = targets.map(|target| target.version.as_str()).collect();
    versions.into_iter().collect::<Vec<_>>().join(" and ")
}

/// Returns the versions that the nodes ran before the plan, or a description if no host has reported one.
pub fn previous_versions(plan: &Plan) -> String {
    let release = plan.release.as_ref().map(|release| release.sha256);
    let targets = plan.nodes.values();
    let targets = targets.filter_map(|node| node.rollback_target.as_ref());
    // Ignore nodes that already ran the release.
    let targets = targets.filter(|target| Some(target.digest) != release);
    let versions: BTreeSet<&str> = targets.map(|target| target.version.as_str()).collect();
    if versions.is_empty() {
        "the previous version".to_owned()
    } else {
        versions.into_iter().collect::<Vec<_>>().join(" and ")
    }
}
