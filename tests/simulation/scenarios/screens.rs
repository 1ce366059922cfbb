//! Golden test of the CLI's output in ten situations. Each is produced on a simulated cluster
//! (`World`), whose committed state and journal are in `world.oracle`. The expected output is in
//! `screens.txt`, which is meant to be reviewed by reading it. Run with `UPDATE=1` to regenerate
//! it.
//!
//! Further tests check that `watch` stays short, that the output has no internal terms, and that
//! `rollback` finds a rollback that is already running.

mod outcomes;

use std::collections::BTreeMap;
use std::sync::Arc;

use aegis_updates_api::journal::Record;
use aegis_updates_api::member::{HostView, StateRead};
use aegis_updates_api::plan::Plan;
use aegis_updates_api::plans::Preview;
use aegis_updates_api::preview::predict;
use aegis_updates_api::problem::Problem;
use aegis_updates_api::summary::{Summary, SummaryInputs, Verdict};
use aegis_updates_cli::output::records;
use aegis_updates_cli::output::status::{reasons, screen};
use aegis_updates_cli::testing::{Teller, previewed, receipt, rollback_question, wrapped};
use aegis_updates_cluster::advice::attention::explain;
use aegis_updates_cluster::advice::wait_reasons::out_of_rotation;
use aegis_updates_cluster::state_machine::state::Membership;
use aegis_updates_model::base::failure::Class;
use aegis_updates_model::base::ids::{MemberId, PlanId};
use aegis_updates_model::plans::plan::Status;
use aegis_updates_model::plans::progress::Step;
use aegis_updates_model::plans::spec::Spec;
use aegis_updates_model::plans::strategy::{OnNodeFailure, OnUnreachable, Strategy};
use aegis_updates_testbed::simulation::config::{WorldConfig, add_release, fixed_config};
use aegis_updates_testbed::simulation::world::World;
use aegis_updates_testbed::simulation::world::host::Behaviour;

use super::{PLAN_TIMEOUT_MS, assert_plan_ends, first_plan_status, form_cluster, run_until_step};

const GOLDEN: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/scenarios/screens.txt");
/// The terminal width that the output must fit.
const WIDTH: usize = 100;

/// Builds the status summary that the leader would return now. If `has_leader` is false, builds
/// that of a member that knows of no leader.
pub fn summary(world: &World, has_leader: bool) -> Summary {
    let leader = world.log.leader.expect("there is a leader");
    let view = world.view(leader);
    let state = &world.member(leader).state;
    let leader_name = &world.member(leader).name;
    let hosts = view.hosts.clone().into_iter().map(|(name, host)| {
        // Without a quorum, no other daemon responds.
        let responds = has_leader || name == *leader_name;
        let host = responds.then(|| HostView::from(host));
        (name, host.unwrap_or_default())
    });
    let inputs = SummaryInputs {
        cluster: "c".to_owned(),
        hosts: hosts.collect(),
        waits: explain(state, &view),
        has_leader,
        peer_error: None,
        // The operator runs the command two hours later.
        wall_ms: state.head.clock.wall_ms + 7_200_000,
    };
    let state_read = StateRead {
        state: Arc::new(state.clone()),
        stale_ms: None,
    };
    Summary::new(&state_read, inputs)
}

/// Renders the output of `status` and of each other command that applies in this situation.
fn render_all(world: &World, has_leader: bool) -> String {
    let summary = summary(world, has_leader);
    // `false`: without colour.
    let mut lines = screen(&summary, false);
    lines.push("-- explain".to_owned());
    lines.extend(reasons(&summary));
    if has_leader {
        lines.push("-- roll 1.2.0".to_owned());
        lines.extend(render_roll_prompt(world));
        lines.push("-- rollback".to_owned());
        let update = summary.newest_update.as_ref();
        let question = update.map(|update| rollback_question(&summary, update));
        let lines_of = |text: &String| text.lines().map(str::to_owned).collect::<Vec<_>>();
        lines.extend(question.iter().flat_map(lines_of));
        lines.push("-- journal list --limit 6".to_owned());
        lines.extend(render_journal(world));
    }
    if let Some(plan) = ended(world) {
        lines.push("-- watch, at its end".to_owned());
        lines.extend(receipt(&plan, Some(&summary)));
    }
    lines.join("\n")
}

/// Renders the confirmation prompt of `roll`, or its error.
fn render_roll_prompt(world: &World) -> Vec<String> {
    let leader = world.log.leader.expect("there is a leader");
    let (state, view) = (&world.member(leader).state, world.view(leader));
    let release = fixed_config(3).releases[1].clone();
    let version = release.version.to_string();
    let spec = Spec {
        release: Some(release.clone()),
        drain_ms: None,
        nodes: None,
        strategy: Strategy::default(),
        data: Default::default(),
        kept_waits: Default::default(),
    };
    let mut preview = predict(state, &view, &spec);
    let refused = preview.refused.take().map(Problem::from);
    let preview = Preview::new(preview, Some(&release), refused);
    let output = match previewed(&preview, &version) {
        Ok(description) => format!("{description}\nGo on? [y/N]"),
        Err(failure) => failure.to_string(),
    };
    let lines = output.lines();
    lines
        .flat_map(|line| wrapped(line, WIDTH, "    "))
        .collect()
}

/// Renders `journal list --limit 6`. Like the server, this omits records that only repeat another
/// record.
fn render_journal(world: &World) -> Vec<String> {
    let records = world.oracle.journal.iter().rev();
    let visible = records.filter(|record| record.fact.sentence().is_some());
    let visible: Vec<Record> = visible.take(6).map(Record::from).collect();
    let lines = records::lines(&visible).join("\n");
    lines.lines().map(str::to_owned).collect()
}

/// Renders what `watch` prints for the first plan if its output is not a terminal.
fn render_watch_lines(world: &World) -> String {
    let mut teller = Teller::default();
    let records = world.oracle.journal.iter().map(Record::from);
    let from_plan_creation = records.skip_while(|record| record.fact.name != "plan_created");
    let lines: Vec<String> = from_plan_creation
        .filter_map(|record| teller.tell(&record))
        .collect();
    lines.join("\n")
}

/// Returns the first plan if `watch` would have exited, that is, if the plan has ended or is
/// paused.
fn ended(world: &World) -> Option<Plan> {
    let state = &world.oracle.state;
    let plan = state.plans.values().next()?;
    let ends = plan.status.is_final() || matches!(plan.status, Status::Paused { .. });
    ends.then(|| Plan::from_state(plan, state))
}

fn run_for(world: &mut World, ms: u64) {
    world.run_until(ms, |_| false);
    assert!(!world.oracle.has_violation());
}

/// Returns a configuration with one release, which never becomes healthy on the third node.
fn with_a_bad_node(on_node_failure: OnNodeFailure) -> WorldConfig {
    let mut config = fixed_config(3);
    let bad = BTreeMap::from([(2, Behaviour::NeverHealthy)]);
    add_release(&mut config.catalog, "1.1.0", Behaviour::Good, bad);
    config.strategy.on_node_failure = on_node_failure;
    config.releases.truncate(1);
    config
}

/// Returns a configuration with one release and a short fault phase. After that phase the simulated
/// operator does nothing, so whatever a test takes down stays down.
fn one_release() -> WorldConfig {
    let mut config = fixed_config(3);
    config.releases.truncate(1);
    config.faults_end_ms = 12_000;
    config
}

/// Returns a cluster whose update has completed.
fn completed() -> World {
    let mut world = form_cluster(1, one_release());
    assert_plan_ends(&mut world, &Status::Completed);
    run_for(&mut world, 3_000);
    world
}

/// Returns a cluster that is verifying its second updated node.
fn rolling() -> World {
    let mut world = form_cluster(1, one_release());
    let is_first_node_updated = |world: &World| {
        let plan = world.oracle.state.active_plan();
        let completed = plan.map_or(0, |plan| {
            let nodes = plan.nodes.values();
            nodes.filter(|node| node.status.name() == "Updated").count()
        });
        completed == 1
    };
    assert!(world.run_until(PLAN_TIMEOUT_MS, is_first_node_updated));
    run_until_step(&mut world, Step::Verifying);
    world
}

fn with_unhealthy_database() -> World {
    let mut world = completed();
    let until = world.now + 600_000;
    let process = &mut world.members[1].host.model.running;
    process
        .as_mut()
        .expect("the database is running")
        .unhealthy_until_ms = until;
    run_for(&mut world, 90_000);
    world
}

fn rolled_back() -> World {
    let mut world = form_cluster(3, with_a_bad_node(OnNodeFailure::RollbackAll));
    assert_plan_ends(&mut world, &Status::RolledBack);
    run_for(&mut world, 3_000);
    world
}

fn rolling_back() -> World {
    let mut world = form_cluster(3, with_a_bad_node(OnNodeFailure::RollbackAll));
    let is_rolling_back = |world: &World| first_plan_status(world) == Some(&Status::RollingBack);
    assert!(world.run_until(PLAN_TIMEOUT_MS, is_rolling_back));
    run_for(&mut world, 4_000);
    world
}

/// Returns a cluster with mixed versions, because only the failed node was rolled back.
fn mixed() -> World {
    let mut world = form_cluster(3, with_a_bad_node(OnNodeFailure::RollbackNode));
    let ended = |world: &World| first_plan_status(world).is_some_and(Status::is_final);
    assert!(world.run_until(PLAN_TIMEOUT_MS, ended));
    run_for(&mut world, 3_000);
    world
}

fn paused_by_unreachable_host() -> World {
    let mut config = one_release();
    config.strategy.on_unreachable = OnUnreachable::Pause;
    let mut world = form_cluster(1, config);
    assert!(world.run_until(PLAN_TIMEOUT_MS, |world| world.now > 12_000));
    let leader = world.log.leader.expect("there is a leader");
    let mut others = world.members.iter().map(|member| member.id);
    let unreachable = others
        .rfind(|id| *id != leader)
        .expect("there is a follower");
    let until = world.now + 3_600_000;
    world.crash_daemon(unreachable, until);
    let paused = |world: &World| matches!(first_plan_status(world), Some(Status::Paused { .. }));
    assert!(world.run_until(PLAN_TIMEOUT_MS, paused));
    run_for(&mut world, 60_000);
    world
}

/// Returns a cluster in which the binary of n2 was changed outside a plan.
fn drifted() -> World {
    let mut world = completed();
    let leader = world.log.leader.expect("there is a leader");
    let state = &mut world.member_mut(leader).state;
    let name = "n2".parse().expect("the node name is valid");
    let node = state.nodes.get_mut(&name).expect("the node exists");
    node.drift =
        Some("the program 0123456789ab was installed, in place of ba9876543210".to_owned());
    world
}

/// Returns a cluster whose leader has not received any health sample yet.
fn just_restarted() -> World {
    let mut world = completed();
    let leader = world.log.leader.expect("there is a leader");
    let now = world.now;
    let leader_state = world
        .member_mut(leader)
        .leader_state
        .as_mut()
        .expect("the member is the leader");
    leader_state.host_evidence.clear();
    leader_state.since_ms = now;
    world
}

#[test]
fn cli_output_matches_golden_file() {
    // The labels are headings in `screens.txt`. `false` means that the cluster has no leader.
    let situations: [(&str, String); 10] = [
        ("nothing happens", render_all(&completed(), true)),
        ("a roll is at its second node", render_all(&rolling(), true)),
        (
            "one database is ill",
            render_all(&with_unhealthy_database(), true),
        ),
        (
            "a bad release was taken back",
            render_all(&rolled_back(), true),
        ),
        ("one node went back alone", render_all(&mixed(), true)),
        (
            "a daemon fell silent in a roll",
            render_all(&paused_by_unreachable_host(), true),
        ),
        (
            "most daemons are down",
            render_all(&paused_by_unreachable_host(), false),
        ),
        (
            "somebody changed a node by hand",
            render_all(&drifted(), true),
        ),
        (
            "all daemons have just started",
            render_all(&just_restarted(), true),
        ),
        ("a bad release goes back", render_all(&rolling_back(), true)),
    ];
    let lines = render_watch_lines(&rolled_back());
    let text: String = situations
        .iter()
        .map(|(situation, screen)| format!("== {situation}\n{screen}\n\n"))
        .chain([format!(
            "== a bad release goes back, watched without a terminal\n{lines}\n"
        )])
        .collect();
    if std::env::var_os("UPDATE").is_some() {
        std::fs::write(GOLDEN, &text).expect("the file is written");
    }
    let screens = situations.iter().flat_map(|(_, screen)| screen.lines());
    let too_wide: Vec<_> = screens
        .filter(|line| line.chars().count() > WIDTH)
        .collect();
    assert!(too_wide.is_empty(), "{too_wide:#?}");
    let golden = std::fs::read_to_string(GOLDEN).unwrap_or_default();
    assert!(
        text == golden,
        "the output has changed; review it, then accept it with UPDATE=1:\n{text}"
    );
}

#[test]
fn rolled_back_node_keeps_its_failure_class() {
    let plan = ended(&mixed()).unwrap();
    let classes: Vec<_> = plan.nodes.iter().filter_map(|node| node.class).collect();
    assert_eq!(classes, [Class::HealthGateFailed]);
}

/// A script may wait for `OK` after `cluster join` and then roll. The roll is rejected during a
/// membership change, so `status` must not report `OK` until the last promotion has finished.
#[test]
fn status_is_not_ok_while_the_membership_settles() {
    let verdict_after = |change: fn(&mut Membership, MemberId)| {
        let mut world = completed();
        let leader = world.log.leader.unwrap();
        let membership = &mut world.member_mut(leader).state.head.membership;
        let follower = *membership.voters.iter().find(|id| **id != leader).unwrap();
        change(membership, follower);
        summary(&world, true).verdict
    };
    let in_progress = verdict_after(|membership, _| membership.joint = true);
    assert_eq!(in_progress, Verdict::Starting);
    let awaiting_promotion = verdict_after(|membership, follower| {
        membership.voters.remove(&follower);
    });
    assert_eq!(awaiting_promotion, Verdict::Starting);
    let demoted = verdict_after(|membership, follower| {
        membership.voters.remove(&follower);
        membership.demoted.insert(follower);
    });
    assert_eq!(demoted, Verdict::Ok);
}

/// The output must stay short: no leader changes, and no step printed twice for the same operation.
#[test]
fn watch_prints_each_step_once() {
    let text = render_watch_lines(&rolled_back());
    // Skip the timestamp at the start of each line.
    let lines = text.lines().filter_map(|line| line.get(21..));
    let steps: Vec<&str> = lines.filter(|line| !line.trim().is_empty()).collect();
    for (number, step) in steps.iter().enumerate() {
        let is_repeat = steps.iter().take(number).any(|before| before == step);
        // A node that is rolled back goes through the same steps a second time.
        let occurrences = steps.iter().filter(|other| *other == step).count();
        assert!(!is_repeat || occurrences == 2, "{step}\n{text}");
        assert!(!step.ends_with(" became the leader"), "{text}");
    }
    assert!(steps.len() <= 40, "{} lines:\n{text}", steps.len());
}

/// Internal terms mean nothing to an on-call operator, so they must not appear in the output.
#[test]
fn cli_output_has_no_internal_terms() {
    let text = std::fs::read_to_string(GOLDEN)
        .expect("screens.txt exists")
        .to_lowercase();
    let internal_terms = [
        "plaintext",
        "slot",
        "mixed",
        "drift",
        "class",
        "is taken for",
        "learner",
        "intent",
        "generation",
        "observation",
        "permit",
    ];
    for word in internal_terms {
        assert!(!text.contains(word), "{word}");
    }
}

/// If `rollback` is run during a rollback, it must find the running plan. Otherwise it would ask
/// for confirmation and then be rejected because of that plan.
#[test]
fn repeated_rollback_finds_the_running_rollback() {
    let mut world = completed();
    assert_eq!(summary(&world, true).rollback_plan(), None);
    world.roll_back(PlanId(1));
    let has_active_plan = |world: &World| world.oracle.state.active_plan().is_some();
    assert!(world.run_until(5_000, has_active_plan));
    run_for(&mut world, 1_000);
    // The rollback is plan 2, and it covers all three nodes.
    let current_summary = summary(&world, true);
    let rollback_node_count = current_summary
        .newest_update
        .as_ref()
        .map(|update| update.back.len());
    assert_eq!(
        (current_summary.rollback_plan(), rollback_node_count),
        (Some(PlanId(2)), Some(3))
    );
}

#[test]
fn progress_states_a_failure_once() {
    let progress = render_watch_lines(&mixed());
    assert_eq!(progress.matches("n3 failed").count(), 1, "{progress}");
}

#[test]
fn no_quorum_counts_and_names_only_voters() {
    let mut config = fixed_config(5);
    config.voters = 3;
    let mut world = form_cluster(1, config);
    run_until_step(&mut world, Step::Restarting);
    let summary = summary(&world, false);
    assert!(summary.headline.starts_with("1 of 3 voters"), "{summary:?}");
    let state = &world.oracle.state;
    for node in state.nodes.values() {
        let is_missed = state.head.membership.voters.contains(&node.member)
            && world.log.leader != Some(node.member);
        let detail = &summary.waits[0].detail;
        assert_eq!(detail.contains(node.name.as_str()), is_missed, "{detail}");
    }
}

#[test]
fn status_is_not_ok_while_a_node_is_out_of_rotation() {
    let world = completed();
    let inputs = SummaryInputs {
        cluster: "c".to_owned(),
        hosts: BTreeMap::new(),
        waits: vec![out_of_rotation(&"n2".parse().unwrap())],
        has_leader: true,
        peer_error: None,
        wall_ms: 0,
    };
    let state_read = StateRead {
        state: Arc::new(world.oracle.state.clone()),
        stale_ms: None,
    };
    assert_eq!(Summary::new(&state_read, inputs).verdict, Verdict::Starting);
}
