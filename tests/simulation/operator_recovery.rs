//! Tests that an operator can always recover by following the product's suggestions.
//!
//! Each seed runs a simulated cluster (`World`) through random faults. From its final state, a
//! model operator runs the commands that `explain` prints until every node is healthy and runs the
//! same version. The operator has no other guidance, and never powers on a permanently lost host.
//!
//! Each suggestion for the final state is tried as the first command, and each must lead there.

use aegis_updates_cli::Cli;
use aegis_updates_cluster::advice::attention::explain;
use aegis_updates_cluster::advice::wait_reasons::{Help, Wait, WaitKind};
use aegis_updates_cluster::state_machine::commands::{
    AcknowledgeLoss, CancelPlan, Change, ClearDrift, Command, ExecutePlan, LiftQuarantine,
    MarkNodeDown, OpenMembership, OverrideGate, RestoreBackups, ResumePlan, RetryNode,
    RollBackPlan, SkipNode,
};
use aegis_updates_model::plans::data_policy::DataPolicy;
use aegis_updates_model::plans::gates::Gate;
use aegis_updates_model::plans::plan::{Direction, Status};
use aegis_updates_model::plans::spec::{Release, Spec};
use aegis_updates_model::plans::strategy::Strategy;
use aegis_updates_testbed::simulation::config::add_release;
use aegis_updates_testbed::simulation::data::other_files::Widgets;
use aegis_updates_testbed::simulation::invariants::convergence;
use aegis_updates_testbed::simulation::world::World;
use aegis_updates_testbed::simulation::world::host::Behaviour;
use aegis_updates_testbed::variables::env_number;
use clap::Parser as _;

use crate::simulate;

/// More commands than any recovery should need.
const COMMANDS_MAX: usize = 8;
/// Seeds that always run. They cover these cases:
///
/// - A rollback must be accepted although its plan allowed two nodes to be down and the cluster has
///   shrunk since.
/// - A release that failed on a node must not be suggested again after an operator requested the
///   rollback.
/// - Undoing a rollback must not reinstall a release without a copy of the data that it changes.
/// - A release that reports the wrong version on a node must not be suggested.
const REGRESSION_SEEDS: [u64; 6] = [60, 30_816, 40_097, 40_171, 6_000_065, 7_200_058];
/// How long to wait for a known problem to be reported or to clear. A database that crashed twice
/// counts as healthy again after a minute.
const REPORT_TIMEOUT_MS: u64 = 70_000;
/// For this long after the faults, a delayed sample can still report a problem that has ended.
const LATE_SAMPLE_MS: u64 = 8_000;

/// Runs suggested commands until nothing needs an operator. Returns the number of commands, or why
/// recovery failed. `first` is the command to start with.
pub fn follow_suggestions(world: &mut World, mut first: Option<String>) -> Result<usize, String> {
    // A state snapshot rejects every command until it ends.
    let has_no_snapshot = |world: &World| world.oracle.state.snapshots.open().next().is_none();
    if !has_no_snapshot(world) {
        world.run_until(REPORT_TIMEOUT_MS, has_no_snapshot);
    }
    // The operator works alone, so plans must not need approvals.
    world.set_required_approvals(0);
    // Holds two items per command: the command, and what the leader was waiting for afterwards.
    let mut transcript = Vec::new();
    // With data, each node can refuse a command and each loss needs an acknowledgement.
    let commands_max = COMMANDS_MAX * if world.config.data.is_some() { 4 } else { 1 };
    let mut deadline_ms = world.now + REPORT_TIMEOUT_MS;
    loop {
        let waits = explain_on_leader(world)?;
        let needs_operator: Vec<&Wait> = waits.iter().filter(|it| is_urgent(it)).collect();
        if needs_operator.is_empty() {
            // A flapping database is only reported during its unhealthy phases.
            if remaining_problem(world).is_some() && world.now < deadline_ms {
                world.run_until(500, |_| false);
                continue;
            }
            return match remaining_problem(world) {
                Some(remaining_problem) => Err(format!(
                    "{remaining_problem}, but it is not reported; {transcript:?}"
                )),
                None => Ok(transcript.len() / 2),
            };
        }
        // Prefer an untried command, so that one that was just rejected is not repeated.
        // A remedy can fail because of a node's data or group. The others then matter too.
        let remedies = if world.config.data.is_some()
            || world.config.quorum.is_some()
            || world.replicas.is_some()
        {
            usize::MAX
        } else {
            1
        };
        let commands = needs_operator.iter().flat_map(|wait| {
            let commands = applicable_commands(world, wait).into_iter().take(remedies);
            // A node that keeps crashing has ever new counts, which are no reason to repeat a command.
            let counts = match wait.code == "data_lost" {
                true => " lost data",
                false => " has crashed ",
            };
            let reason = wait.detail.split(counts).next().unwrap_or_default();
            commands.map(move |command| format!("{command} [{reason}]"))
        });
        let commands: Vec<String> = commands.collect();
        let untried = commands
            .iter()
            .find(|command| !transcript.contains(*command));
        let Some(suggestion) = first.take().or(untried.or(commands.first()).cloned()) else {
            // The advice for a database that keeps crashing appears only while it is down.
            let mut processes = world.members.iter().flat_map(|it| &it.host.model.running);
            let will_crash =
                processes.any(|it| it.dies_at_ms().is_some()) && world.now < deadline_ms;
            // A delayed restart, and the replicas' load that follows it, can outlast the faults.
            let may_recover = world.replicas.is_some() && world.now < deadline_ms;
            // A database that has stopped crashing counts as unhealthy for another minute.
            let mut machines = world.members.iter().flat_map(|it| &it.agent.machine);
            let is_flagged = machines.any(|it| it.memory.restarts.len() > 1);
            let may_recover = may_recover || is_flagged && world.now < deadline_ms;
            if will_crash || may_recover || world.now < world.config.faults_end_ms + LATE_SAMPLE_MS
            {
                world.run_until(500, |_| false);
                continue;
            }
            return Err(format!(
                "no suggestion applies: {needs_operator:?}; commands so far: {transcript:?}"
            ));
        };
        // Strip the bracketed reason from the suggestion.
        let command = suggestion.split(" [").next().unwrap_or_default().to_owned();
        transcript.push(suggestion);
        if transcript.len() > 2 * commands_max {
            return Err(format!(
                "recovery did not finish within the command limit: {transcript:#?}"
            ));
        }
        // Run the command and give it a minute to take effect.
        let plan_count = world.oracle.state.plans.len();
        run_command(world, &command)?;
        world.run_until(60_000, |_| false);
        if world.oracle.state.plans.len() > plan_count {
            first = with_advised_consent(world, &command);
        }
        transcript.push(convergence::waits(world));
        world.settle();
        deadline_ms = world.now + REPORT_TIMEOUT_MS;
        if let Some(violation) = world.oracle.violation() {
            return Err(format!("{violation:?} after {transcript:#?}"));
        }
    }
}

/// The hosts' clocks stay wrong after the faults end. The nodes must recover regardless.
fn is_urgent(wait: &Wait) -> bool {
    wait.kind == WaitKind::NeedsPerson && wait.code != "clock_ahead"
}

/// If the newest plan was refused for lack of consent, returns its command with the advised flag.
fn with_advised_consent(world: &World, command: &str) -> Option<String> {
    // Only `status` names the further nodes that need consent.
    if command.contains("--accept-loss-on") {
        return None;
    }
    let detail = world
        .oracle
        .state
        .plans
        .values()
        .next_back()?
        .detail
        .as_ref()?;
    let models = match detail.split_once("To proceed anyway, add --accept-loss ") {
        Some((_, models)) => models.split([' ', ';']).next()?,
        // This operator cannot configure a login, and so gives up the secrets, as the manual describes.
        None if detail.contains("is not set, so the daemon cannot export") => "vault",
        None => return None,
    };
    let mut words: Vec<&str> = command.split(' ').collect();
    if let Some(index) = words.iter().position(|word| *word == "--accept-loss") {
        words.drain(index..index + 2);
    }
    Some(format!("{} --accept-loss {models}", words.join(" ")))
}

/// Waits for a leader and returns what `explain` reports on it.
pub fn explain_on_leader(world: &mut World) -> Result<Vec<Wait>, String> {
    let leads = |world: &World| {
        let leader = world.log.leader.filter(|leader| world.is_awake(*leader));
        leader.is_some_and(|leader| world.view(leader).is_leader)
    };
    if !world.run_until(60_000, leads) {
        return Err("there is no leader".to_owned());
    }
    let leader = world.log.leader.ok_or("there is no leader")?;
    Ok(explain(&world.member(leader).state, &world.view(leader)))
}

/// Returns the suggested commands that apply and need not run on a particular host. The operator
/// knows which hosts are permanently lost.
fn applicable_commands(world: &World, wait: &Wait) -> Vec<String> {
    let is_lost = |node: &str| {
        let mut members = world.members.iter();
        let member = members.find(|member| member.name.as_str() == node);
        // A host that is off until `u64::MAX` never returns.
        member.is_some_and(|member| member.off_until_ms == Some(u64::MAX))
    };
    // `help.when` is the condition under which a suggestion applies, such as "on HOST". The product
    // adds "once the database is healthy" only while a database is unhealthy.
    let applies = |help: &&Help| match help.when.strip_prefix("if the host of ") {
        Some(condition) => condition.split(' ').next().is_some_and(is_lost),
        None => {
            !help.when.starts_with("on ") && !help.when.contains(", once the database is healthy")
        }
    };
    // Reading a log changes nothing.
    let is_remedy = |help: &&Help| !help.command.contains(" node logs ");
    let help = wait.help.iter().filter(applies).filter(is_remedy);
    help.map(|help| help.command.clone()).collect()
}

/// Describes the first remaining problem: a node that does not serve, a node that holds a slot, or
/// mixed versions.
fn remaining_problem(world: &World) -> Option<String> {
    let state = &world.oracle.state;
    let mut versions = std::collections::BTreeSet::new();
    for member in world.members.iter().filter(|member| !member.removed) {
        let name = &member.name;
        let node = state.nodes.get(name)?;
        if !member.host.serves(world.now) {
            return Some(format!("{name} does not serve"));
        }
        if node.slot.is_some() {
            return Some(format!("{name} holds a slot"));
        }
        versions.extend(member.host.model.running_digest());
    }
    (versions.len() > 1).then(|| "the nodes run different versions".to_owned())
}

/// Checks that the real CLI parses the command line, then submits the equivalent command.
pub fn run_command(world: &mut World, command: &str) -> Result<(), String> {
    let words: Vec<&str> = command.split(' ').collect();
    Cli::try_parse_from(&words).map_err(|error| format!("`{command}`: {error}"))?;
    let plan = |text: &str| text.parse().map_err(|_| format!("{text} is not a plan ID"));
    let node = |text: &str| {
        text.parse()
            .map_err(|_| format!("{text} is not a node name"))
    };
    let active_plan = world.oracle.state.active_plan().map(|plan| plan.id);
    let command = match words[1..] {
        // The caller lets time pass after each command.
        ["watch", _] => return Ok(()),
        ["rollback", id, "--restore"] => Command::RestoreBackups(RestoreBackups {
            plan: plan(id)?,
            data: DataPolicy::default(),
        }),
        ["rollback", id, ref flags @ ..] => Command::RollBackPlan(RollBackPlan {
            plan: plan(id)?,
            nodes: None,
            data: data_policy(flags),
        }),
        ["plan", "cancel", id] => CancelPlan { plan: plan(id)? }.into(),
        ["node", "acknowledge-loss", name] => AcknowledgeLoss { node: node(name)? }.into(),
        ["restart", "--nodes", names, ref flags @ ..] => {
            let spec = Spec {
                release: None,
                drain_ms: None,
                nodes: Some(names.split(',').map(node).collect::<Result<_, _>>()?),
                strategy: Strategy {
                    allow_drift: flags.contains(&"--allow-drift")
                        || world.config.strategy.allow_drift,
                    ..world.config.strategy.clone()
                },
                data: data_policy(flags),
                kept_waits: Default::default(),
            };
            return create_and_execute(world, spec);
        }
        ["plan", "resume", id, ref direction_flags @ ..] => Command::ResumePlan(ResumePlan {
            plan: plan(id)?,
            direction: (direction_flags == ["--forward"]).then_some(Direction::Forward),
        }),
        ["node", "skip", name] => Command::SkipNode(SkipNode {
            plan: active_plan.ok_or("no plan is active")?,
            node: node(name)?,
        }),
        ["node", "retry", name] => Command::RetryNode(RetryNode {
            plan: active_plan.ok_or("no plan is active")?,
            node: node(name)?,
        }),
        ["node", "mark-down", name, "--reason", _] => Command::MarkNodeDown(MarkNodeDown {
            node: node(name)?,
            is_reachable: false,
        }),
        ["plan", "override", id, "snapshot", "--reason", _] => {
            Command::OverrideGate(OverrideGate {
                plan: plan(id)?,
                gate: Gate::Snapshot,
                withdrawn: false,
            })
        }
        ["node", "accept", name] => Command::ClearDrift(ClearDrift { node: node(name)? }),
        ["cluster", "remove", name] => Command::OpenMembership(OpenMembership {
            change: Change::Remove {
                node: node(name)?,
                reachable: false,
            },
        }),
        ["release", "unquarantine", version, "--reason", _] => {
            let mut quarantined = world.oracle.state.quarantine.values();
            let entry = quarantined
                .find(|it| it.version == version || version.parse().ok() == Some(it.sha256));
            let entry = entry.ok_or_else(|| format!("{version} is not in quarantine"))?;
            let sha256 = entry.sha256;
            Command::LiftQuarantine(LiftQuarantine { sha256 })
        }
        ["roll", version, ref flags @ ..] => {
            return roll(world, version, flags);
        }
        _ => return Err(format!("this test does not support `{command}`")),
    };
    world.submit("operator recovery", command);
    Ok(())
}

/// Reads the data flags of a command.
fn data_policy(flags: &[&str]) -> DataPolicy {
    let models = flags.iter().skip_while(|it| **it != "--accept-loss").nth(1);
    let models = models.into_iter().flat_map(|models| models.split(','));
    let copy = flags
        .iter()
        .skip_while(|it| **it != "--restore-copy")
        .nth(1);
    let covered = flags
        .iter()
        .skip_while(|it| **it != "--accept-loss-on")
        .nth(1);
    DataPolicy {
        accept_loss_on: covered.map(|it| it.split(',').map(|it| it.parse().unwrap()).collect()),
        restore_copy: copy.and_then(|it| it.parse().ok()),
        accept_loss: models.map(str::to_owned).collect(),
        skip_rehearsal: flags.contains(&"--skip-rehearsal"),
        ..DataPolicy::default()
    }
}

/// Publishes a good release that can read the data of all earlier ones.
fn publish_fixed_release(world: &mut World) -> Option<Release> {
    let catalog = &mut world.config.catalog;
    let data_format = catalog.values().map(|release| release.data_format).max()?;
    let sha256 = add_release(catalog, "9.0.0", Behaviour::Good, Default::default());
    catalog.get_mut(&sha256)?.data_format = data_format;
    if let Some(data) = &mut world.config.data {
        let format = data.conduct.values().map(|it| it.format).max()?;
        let has_other_files = data.conduct.values().any(|it| it.has_other_files());
        let conduct = data.conduct.entry(sha256).or_default();
        conduct.format = format;
        if has_other_files {
            (conduct.has_log, conduct.widgets) = (true, Widgets::Kept);
        }
    }
    Some(Release {
        version: "9.0.0".parse().ok()?,
        sha256,
        irreversible: world.config.data.is_none(),
        back_up_data: world
            .config
            .data
            .as_ref()
            .is_some_and(|it| !it.is_countable),
        ..world.config.releases.first()?.clone()
    })
}

/// Returns the binary that the cluster started with, if the command has a `--url` for its version. No plan
/// has named that binary. The model's one release server stands for any source, also for a placeholder.
fn initial_release(world: &World, version: &str, flags: &[&str]) -> Option<Release> {
    let sha256 = world.config.initial_binary;
    let is_initial = world.config.catalog.get(&sha256)?.binary.version == version;
    if !is_initial || !flags.contains(&"--url") {
        return None;
    }
    let url = world.config.releases.first()?.url.clone();
    Some(Release::plain(version.parse().ok()?, url, sha256))
}

/// Creates and executes a plan for `version`, with the release details of an earlier plan. The
/// placeholder `VERSION` stands for a fixed release.
fn roll(world: &mut World, version: &str, flags: &[&str]) -> Result<(), String> {
    let active_plan = world.oracle.state.active_plan().map(|plan| plan.id);
    if let Some(plan) = active_plan.filter(|_| flags.contains(&"--instead")) {
        world.submit("operator recovery", CancelPlan { plan }.into());
        world.run_until(120_000, |world| world.oracle.state.active_plan().is_none());
    }
    let number = |flag: &str| {
        let value = flags.iter().skip_while(|word| **word != flag).nth(1);
        value.and_then(|value| value.parse().ok())
    };
    let mut plan_count = world.oracle.state.plans.values().rev();
    let known_release = plan_count.find_map(|plan| {
        let release = plan.release.as_ref()?;
        let is_selected =
            !flags.contains(&"--sha256") || flags.contains(&release.sha256.to_string().as_str());
        (is_selected && release.version.to_string() == version).then(|| release.clone())
    });
    let known_release = match version {
        "VERSION" => publish_fixed_release(world),
        _ => known_release.or_else(|| initial_release(world, version, flags)),
    };
    let release = known_release.ok_or_else(|| format!("{version} is not known"))?;
    let strategy = Strategy {
        max_unavailable: number("--max-unavailable").unwrap_or(1),
        min_available: number("--min-available").or(world.config.strategy.min_available),
        allow_downtime: flags.contains(&"--allow-downtime") || world.config.strategy.allow_downtime,
        snapshot: false,
        allow_downgrade: flags.contains(&"--allow-downgrade"),
        allow_drift: flags.contains(&"--allow-drift"),
        ..world.config.strategy.clone()
    };
    let spec = Spec {
        release: Some(release),
        drain_ms: None,
        nodes: None,
        strategy,
        data: data_policy(flags),
        kept_waits: Default::default(),
    };
    create_and_execute(world, spec)
}

pub fn create_and_execute(world: &mut World, spec: Spec) -> Result<(), String> {
    let plan_count = world.oracle.state.plans.len();
    world.submit("operator recovery", Command::CreatePlan(spec));
    let is_created = |world: &World| world.oracle.state.plans.len() > plan_count;
    if !world.run_until(5_000, is_created) {
        return Err("no plan was created".to_owned());
    }
    let created = world.oracle.state.plans.values().next_back();
    let (plan, status) = created
        .map(|plan| (plan.id, plan.status.clone()))
        .ok_or("no plan")?;
    if status == Status::Pending {
        let execute = ExecutePlan {
            plan,
            revision: None,
            preview_digest: None,
        };
        world.submit("operator recovery", Command::ExecutePlan(execute));
    }
    Ok(())
}

#[test]
#[ignore = "a long search: cargo xtask test --release simulation"]
fn suggested_commands_recover_from_every_final_state() {
    let (from, count) = (
        env_number("FROM").unwrap_or(1),
        env_number("SEEDS").unwrap_or(60),
    );
    let mut failed = Vec::new();
    let mut seeds_by_command_count = std::collections::BTreeMap::<usize, u64>::new();
    let mut situations = std::collections::BTreeMap::<&str, u64>::new();
    for seed in (from..from + count).chain(REGRESSION_SEEDS) {
        let mut world = simulate(seed, false);
        if let Some(violation) = world.oracle.violation() {
            failed.push((seed, None, format!("{violation:?} before the recovery")));
            continue;
        }
        let waits = explain_on_leader(&mut world).unwrap_or_default();
        let urgent = waits.iter().filter(|it| is_urgent(it));
        let suggestions = urgent.flat_map(|wait| applicable_commands(&world, wait));
        let suggestions: Vec<String> = suggestions.collect();
        let plans = || world.oracle.state.plans.values();
        for (situation, applies) in [
            ("hard fork", world.config.strategy.hard_fork),
            ("irreversible", plans().any(|it| it.past_point_of_no_return)),
            (
                "dead host",
                suggestions.iter().any(|it| it.contains("remove")),
            ),
        ] {
            if applies {
                *situations.entry(situation).or_default() += suggestions.len() as u64;
            }
        }
        // The default choice is the first suggestion.
        for first in [None]
            .into_iter()
            .chain(suggestions.into_iter().skip(1).map(Some))
        {
            if first.is_some() {
                world = simulate(seed, false);
            }
            match follow_suggestions(&mut world, first.clone()) {
                Ok(commands) => *seeds_by_command_count.entry(commands).or_default() += 1,
                Err(why) => failed.push((seed, first, why)),
            }
        }
    }
    println!("suggestions tried: {situations:?}");
    println!(
        "operator recovery: seeds by number of commands {seeds_by_command_count:?}, failed {}",
        failed.len()
    );
    let reports: Vec<String> = failed
        .iter()
        .take(env_number("FAILURES").unwrap_or(3) as usize)
        .map(|(seed, first, why)| {
            let mut world = simulate(*seed, true);
            // Repeat the recovery with tracing on, for the failure report.
            let _ = follow_suggestions(&mut world, first.clone());
            format!("{}\nseed {seed}: {why}", world.trace.tail().join("\n"))
        })
        .collect();
    let seeds: Vec<u64> = failed.iter().map(|(seed, ..)| *seed).collect();
    assert!(
        failed.is_empty(),
        "{}\nfailed: {seeds:?}",
        reports.join("\n\n")
    );
}
