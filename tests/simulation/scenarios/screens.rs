//! Golden test of the CLI's output in ten simulated situations. The expected output is in
//! `screens.txt`, which is meant to be reviewed by reading it. Run with `UPDATE=1` to regenerate
//! it.

use std::collections::BTreeMap;
use std::sync::Arc;

use aegis_updates_api::journal::Record;
use aegis_updates_api::member::{HostView, Reading};
use aegis_updates_api::plan::Plan;
use aegis_updates_api::plans::Preview;
use aegis_updates_api::summary::{Seen, Summary};
use aegis_updates_cli::commands::roll::previewed;
use aegis_updates_cli::commands::rollback::way_back;
use aegis_updates_cli::commands::status::{reasons, screen, wrapped};
use aegis_updates_cli::commands::watch::{Teller, receipt};
use aegis_updates_cli::exit::Failure;
use aegis_updates_cli::output::records;
use aegis_updates_core::base::ids::PlanId;
use aegis_updates_core::decision::attention::explain;
use aegis_updates_core::plans::plan::Status;
use aegis_updates_core::plans::progress::Step;
use aegis_updates_core::plans::spec::Spec;
use aegis_updates_core::plans::strategy::{OnNodeFailure, OnUnreachable, Strategy};
use aegis_updates_server::control::member_service::preview::foreseen;
use aegis_updates_server::http::error::Problem;
use aegis_updates_testbed::simulation::setting::{Setting, plain, shelve};
use aegis_updates_testbed::simulation::world::World;
use aegis_updates_testbed::simulation::world::host::Behaviour;

use super::{PLAN_MS, begun, ends, first_plan, until_in};

const GOLDEN: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/tests/simulation/scenarios/screens.txt"
);
/// The terminal width that the output must fit.
const WIDTH: usize = 100;

/// Builds the status summary that the leader would return now. If `has_leader` is false, builds
/// that of a member that knows of no leader.
fn summary(world: &World, has_leader: bool) -> Summary {
    let leader = world.log.leader.expect("there is a leader");
    let view = world.view(leader);
    let state = &world.member(leader).state;
    let me = &world.member(leader).name;
    let hosts = view.hosts.clone().into_iter().map(|(name, host)| {
        // Without a quorum, no other daemon responds.
        let answers = has_leader || name == *me;
        let host = answers.then(|| HostView::from(host));
        (name, host.unwrap_or_default())
    });
    let seen = Seen {
        cluster: "c".to_owned(),
        hosts: hosts.collect(),
        waits: explain(state, &view),
        has_leader,
        lost: None,
        wall_ms: state.head.clock.wall_ms + 7_200_000,
    };
    let reading = Reading {
        state: Arc::new(state.clone()),
        stale_ms: None,
    };
    Summary::of(&reading, seen)
}

/// Renders the output of `status` and of each other command that applies in this situation.
fn shown(world: &World, has_leader: bool) -> String {
    let summary = summary(world, has_leader);
    let mut lines = screen(&summary, false);
    lines.push("-- explain".to_owned());
    lines.extend(reasons(&summary));
    if has_leader {
        lines.push("-- roll 1.2.0".to_owned());
        lines.extend(asked_to_roll(world));
        lines.push("-- rollback".to_owned());
        let update = summary.newest_update.as_ref();
        let question = update.map(|update| way_back(&summary, update));
        let lines_of = |text: &String| text.lines().map(str::to_owned).collect::<Vec<_>>();
        lines.extend(question.iter().flat_map(lines_of));
        lines.push("-- journal list --limit 6".to_owned());
        lines.extend(listed(world));
    }
    if let Some(plan) = ended(world) {
        lines.push("-- watch, at its end".to_owned());
        lines.extend(receipt(&plan, Some(&summary)));
    }
    lines.join("\n")
}

/// Renders the confirmation prompt of `roll`, or its error.
fn asked_to_roll(world: &World) -> Vec<String> {
    let leader = world.log.leader.expect("there is a leader");
    let (state, view) = (&world.member(leader).state, world.view(leader));
    let release = plain(3).asked[1].clone();
    let version = release.version.to_string();
    let spec = Spec {
        release: Some(release.clone()),
        drain_ms: None,
        nodes: None,
        strategy: Strategy::default(),
        data: Default::default(),
    };
    let mut preview = foreseen(state, &view, &spec);
    let refused = preview.refused.take();
    let refused = refused.map(|refusal| *Problem::from(refusal).body);
    let preview = Preview::of(preview, Some(&release), refused);
    let said = match previewed(&preview, &version) {
        Ok(way) => format!("{way}\nGo on? [y/N]"),
        Err(why) => Failure::NotConfirmed(why).to_string(),
    };
    let lines = said.lines();
    lines
        .flat_map(|line| wrapped(line, WIDTH, "    "))
        .collect()
}

/// Renders `journal list --limit 6`. Like the server, this omits records that only repeat another
/// record.
fn listed(world: &World) -> Vec<String> {
    let records = world.oracle.journal.iter().rev();
    let told = records.filter(|record| record.fact.sentence().is_some());
    let told: Vec<Record> = told.take(6).map(Record::from).collect();
    let lines = records::lines(&told).join("\n");
    lines.lines().map(str::to_owned).collect()
}

/// Renders what `watch` prints for the first plan if its output is not a terminal.
fn as_lines(world: &World) -> String {
    let mut teller = Teller::default();
    let records = world.oracle.journal.iter().map(Record::from);
    let begun = records.skip_while(|record| record.fact.name != "plan_created");
    let lines: Vec<String> = begun.filter_map(|record| teller.tell(&record)).collect();
    lines.join("\n")
}

/// Returns the first plan if `watch` would have exited, that is, if the plan has ended or is
/// paused.
fn ended(world: &World) -> Option<Plan> {
    let state = &world.oracle.state;
    let plan = state.plans.values().next()?;
    let ends = plan.status.is_final() || matches!(plan.status, Status::Paused { .. });
    ends.then(|| Plan::of(plan, state))
}

fn pass(world: &mut World, ms: u64) {
    world.run_until(ms, |_| false);
    assert!(!world.oracle.is_broken());
}

/// Returns a setting with one release, which never becomes healthy on the third node.
fn with_a_bad_node(on_node_failure: OnNodeFailure) -> Setting {
    let mut setting = plain(3);
    let bad = BTreeMap::from([(2, Behaviour::NeverHealthy)]);
    shelve(&mut setting.shelf, "1.1.0", Behaviour::Good, bad);
    setting.strategy.on_node_failure = on_node_failure;
    setting.asked.truncate(1);
    setting
}

/// Returns a setting with one release and a short fault phase. After that phase the simulated
/// operator does nothing, so whatever a test takes down stays down.
fn one_release() -> Setting {
    let mut setting = plain(3);
    setting.asked.truncate(1);
    setting.faults_end_ms = 12_000;
    setting
}

fn done() -> World {
    let mut world = begun(1, one_release());
    ends(&mut world, &Status::Completed);
    pass(&mut world, 3_000);
    world
}

fn rolling() -> World {
    let mut world = begun(1, one_release());
    let second = |world: &World| {
        let plan = world.oracle.state.live_plan();
        let done = plan.map_or(0, |plan| {
            let nodes = plan.nodes.values();
            nodes.filter(|node| node.status.name() == "Updated").count()
        });
        done == 1
    };
    assert!(world.run_until(PLAN_MS, second));
    until_in(&mut world, Step::Verifying);
    world
}

fn sick() -> World {
    let mut world = done();
    let until = world.now + 600_000;
    let process = &mut world.members[1].host.process;
    process.as_mut().expect("it runs").sick_until_ms = until;
    pass(&mut world, 90_000);
    world
}

fn gone_back() -> World {
    let mut world = begun(3, with_a_bad_node(OnNodeFailure::RollbackAll));
    ends(&mut world, &Status::RolledBack);
    pass(&mut world, 3_000);
    world
}

fn going_back() -> World {
    let mut world = begun(3, with_a_bad_node(OnNodeFailure::RollbackAll));
    let back = |world: &World| first_plan(world) == Some(&Status::RollingBack);
    assert!(world.run_until(PLAN_MS, back));
    pass(&mut world, 4_000);
    world
}

fn mixed() -> World {
    let mut world = begun(3, with_a_bad_node(OnNodeFailure::RollbackNode));
    let ended = |world: &World| first_plan(world).is_some_and(Status::is_final);
    assert!(world.run_until(PLAN_MS, ended));
    pass(&mut world, 3_000);
    world
}

fn paused_by_silence() -> World {
    let mut setting = one_release();
    setting.strategy.on_unreachable = OnUnreachable::Pause;
    let mut world = begun(1, setting);
    assert!(world.run_until(PLAN_MS, |world| world.now > 12_000));
    let leader = world.log.leader.expect("there is a leader");
    let mut others = world.members.iter().map(|member| member.id);
    let silent = others.rfind(|id| *id != leader).expect("there are three");
    let until = world.now + 3_600_000;
    world.crash_daemon(silent, until);
    let paused = |world: &World| matches!(first_plan(world), Some(Status::Paused { .. }));
    assert!(world.run_until(PLAN_MS, paused));
    pass(&mut world, 60_000);
    world
}

fn drifted() -> World {
    let mut world = done();
    let leader = world.log.leader.expect("there is a leader");
    let state = &mut world.member_mut(leader).state;
    let name = "n2".parse().expect("a name");
    let node = state.nodes.get_mut(&name).expect("it is there");
    node.drifted =
        Some("the program 0123456789ab was installed, in place of ba9876543210".to_owned());
    world
}

fn just_restarted() -> World {
    let mut world = done();
    let leader = world.log.leader.expect("there is a leader");
    let now = world.now;
    let lead = world.member_mut(leader).lead.as_mut().expect("it leads");
    lead.known.clear();
    lead.since_ms = now;
    world
}

#[test]
fn status_verdict_and_the_rest_in_ten_situations() {
    let situations: [(&str, String); 10] = [
        ("nothing happens", shown(&done(), true)),
        ("a roll is at its second node", shown(&rolling(), true)),
        ("one database is ill", shown(&sick(), true)),
        ("a bad release was taken back", shown(&gone_back(), true)),
        ("one node went back alone", shown(&mixed(), true)),
        (
            "a daemon fell silent in a roll",
            shown(&paused_by_silence(), true),
        ),
        ("most daemons are down", shown(&paused_by_silence(), false)),
        ("somebody changed a node by hand", shown(&drifted(), true)),
        (
            "all daemons have just started",
            shown(&just_restarted(), true),
        ),
        ("a bad release goes back", shown(&going_back(), true)),
    ];
    let lines = as_lines(&gone_back());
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

/// The output must stay short: no leader changes, and no step printed twice for the same operation.
#[test]
fn watch_lines_tell_each_step_once_and_nothing_else() {
    let text = as_lines(&gone_back());
    let lines = text.lines().filter_map(|line| line.get(21..));
    let steps: Vec<&str> = lines.filter(|line| !line.trim().is_empty()).collect();
    for (number, step) in steps.iter().enumerate() {
        let is_told_before = steps.iter().take(number).any(|before| before == step);
        // A node that is rolled back goes through the same steps a second time.
        let again = steps.iter().filter(|other| *other == step).count();
        assert!(!is_told_before || again == 2, "{step}\n{text}");
        assert!(!step.ends_with(" became the leader"), "{text}");
    }
    assert!(steps.len() <= 40, "{} lines:\n{text}", steps.len());
}

/// Internal terms mean nothing to an on-call operator, so they must not appear in the output.
#[test]
fn unneeded_words_are_on_no_screen() {
    let text = std::fs::read_to_string(GOLDEN)
        .expect("screens.txt exists")
        .to_lowercase();
    let unneeded = [
        "plaintext",
        "voter",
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
    for word in unneeded {
        assert!(!text.contains(word), "{word}");
    }
}

/// If `rollback` is run during a rollback, it must find the running plan. Otherwise it would ask
/// for confirmation and then be rejected because of that plan.
#[test]
fn rollback_typed_again_shows_the_way_back_that_runs() {
    let mut world = done();
    assert_eq!(summary(&world, true).way_back(), None);
    world.turn_back(PlanId(1));
    let runs = |world: &World| world.oracle.state.live_plan().is_some();
    assert!(world.run_until(5_000, runs));
    pass(&mut world, 1_000);
    let seen = summary(&world, true);
    let back = seen.newest_update.as_ref().map(|update| update.back.len());
    assert_eq!((seen.way_back(), back), (Some(PlanId(2)), Some(3)));
}
