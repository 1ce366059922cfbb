//! Runs one chaos round: forms a cluster, runs plans while injecting faults, stops the faults,
//! waits for the cluster to settle, and checks the recorded history.

use std::sync::Arc;
use std::time::Duration;

use aegis_updates_api::member::Consistency;
use aegis_updates_core::base::digest::Digest;
use aegis_updates_core::plans::plan::Status;
use aegis_updates_core::state_machine::commands::{Command, ResumePlan};
use aegis_updates_core::state_machine::image;
use aegis_updates_core::state_machine::state::{Reply, State};
use aegis_updates_server::control::service::{Service, WriteError};
use aegis_updates_testbed::simulation::random::Random;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::checks::registers::Did;
use super::clients::Client;
use super::met::Met;
use super::setting::Setting;
use super::trouble::{Trouble, supervise};
use super::world::World;
use crate::support::client;

/// How long the cluster may take to settle. The longest plan deadlines are a minute, and several
/// can run in sequence.
pub const RESTS_WITHIN: Duration = Duration::from_secs(240);
/// The interval at which a round that has not settled prints the reason.
const SLOW: Duration = Duration::from_secs(20);
const BEAT: Duration = Duration::from_millis(20);
const LOOK: Duration = Duration::from_millis(100);

pub struct Ended {
    /// Every violation that the round found.
    pub wrong: Vec<String>,
    /// A one-line summary with the time of each phase.
    pub told: String,
    /// A digest of the run. It depends only on the seed if time is simulated.
    #[allow(dead_code)] // Only the replay suite reads it.
    pub trace: Digest,
}

pub async fn run(seed: u64, setting: Setting, met: Arc<Met>) -> Ended {
    let began = Instant::now();
    let mut random = Random::new(seed ^ 0x5eed);
    let world = World::form(seed, setting, met).await;
    let formed = began.elapsed();
    let (stop, stopped) = watch::channel(false);
    let mut beats = JoinSet::new();
    beats.spawn(beat(world.clone()));
    beats.spawn(supervise(world.clone()));
    let mut busy = clients(&world, &mut random, &stopped);
    if !world.setting.calm {
        // Vary the fault rate, so that plans make progress in some rounds and hardly any in others.
        let pace = if random.percent(60) {
            (500, 3_000)
        } else {
            (100, 900)
        };
        for number in 0..2 {
            let trouble = Trouble {
                world: world.clone(),
                random: random.split(),
                stop: stopped.clone(),
                moves_members: number == 0,
                pace,
            };
            busy.spawn(trouble.run());
        }
    }
    sleep(Duration::from_millis(world.setting.troubles_ms)).await;
    let _ = stop.send(true);
    let mut wrong = Vec::new();
    while let Some(ended) = busy.join_next().await {
        if let Err(panicked) = ended {
            wrong.push(format!("a task of the test: {panicked}"));
        }
    }
    let troubled = began.elapsed();
    if random.percent(60) {
        go_on(&world).await;
    }
    if let Err(unrest) = rest(&world).await {
        wrong.push(format!(
            "I11: not at rest within {RESTS_WITHIN:?}: {unrest}"
        ));
    }
    let rested = began.elapsed();
    wrong.extend(judge(&world).await);
    beats.shutdown().await;
    let requests = world.history.size();
    end(&world).await;
    let told = format!(
        "{} members, formed {formed:.1?}, troubles over {troubled:.1?}, at rest {rested:.1?}, \
         {requests} requests, {} wrong",
        world.setting.members,
        wrong.len()
    );
    let trace = world.watch.trace(&world.history);
    Ended { wrong, told, trace }
}

fn clients(
    world: &Arc<World>,
    random: &mut Random,
    stopped: &watch::Receiver<bool>,
) -> JoinSet<()> {
    let mut busy = JoinSet::new();
    for number in 0..world.setting.clients {
        let client = Client {
            world: world.clone(),
            random: random.split(),
            steers: if number == 0 { 40 } else { 3 },
            pause: world.setting.pause_ms,
            traces: 0,
            number,
        };
        busy.spawn(client.run(stopped.clone()));
    }
    busy
}

/// Advances the model databases periodically, independently of the daemons.
async fn beat(world: Arc<World>) {
    loop {
        world.fleet.with(|_| ());
        sleep(BEAT).await;
    }
}

/// Resumes the active plan if it is paused, as an operator would after the faults have stopped.
async fn go_on(world: &Arc<World>) {
    let Some(state) = read(world).await else {
        return;
    };
    let Some(plan) = state.live_plan() else {
        return;
    };
    let Status::Paused { of, .. } = plan.status else {
        return;
    };
    let (plan, direction) = (plan.id, Some(of));
    drop(state);
    let began_ns = world.history.now_ns();
    let call = client(Command::ResumePlan(ResumePlan { plan, direction }));
    let asked = world.any();
    let said = world.on(&asked, move |member_service| async move {
        member_service.submit(call).await
    });
    let steered = |revision| Did::Steered {
        event: "resume",
        revision,
    };
    match said.await {
        Some(Ok(Reply::Plan { revision, .. })) => {
            world.met.count("resumed_in_the_end");
            let did = steered(Some(revision));
            world.history.wrote(plan, began_ns, true, did);
        }
        Some(Ok(_) | Err(WriteError::Refused(_))) => {}
        Some(Err(WriteError::NotWritten(_) | WriteError::OutcomeUnknown)) | None => {
            world.history.wrote(plan, began_ns, false, steered(None));
        }
    }
}

async fn rest(world: &Arc<World>) -> Result<(), String> {
    let (began, mut told) = (Instant::now(), SLOW);
    loop {
        let Some(unrest) = unrest(world).await else {
            return Ok(());
        };
        let waited = began.elapsed();
        if waited > RESTS_WITHIN {
            return Err(unrest);
        }
        if waited > told {
            eprintln!("no rest after {waited:.0?}: {unrest}");
            told += SLOW;
        }
        sleep(LOOK).await;
    }
}

/// Returns the reason why the cluster has not settled, if any. Also kills the daemons of removed
/// members.
async fn unrest(world: &Arc<World>) -> Option<String> {
    let Some(state) = read(world).await else {
        return Some(format!("a member does not answer\n{}", world.told()));
    };
    bury(world, &state).await;
    let moves = state.plans.values().find_map(|plan| match plan.status {
        Status::InProgress | Status::RollingBack => Some(format!("{} is {}", plan.id, plan.status)),
        Status::Paused { .. } if plan.cancelling => Some(format!("{} is being cancelled", plan.id)),
        _ => None,
    });
    if let Some(moves) = moves {
        return Some(format!("{moves}; {}", waits(world).await));
    }
    if let Some(change) = &state.head.membership.opened {
        return Some(format!("membership changes: {change:?}"));
    }
    if let Some(left_out) = world.fleet.with(|hosts| hosts.left_out()) {
        let nodes: Vec<_> = state.nodes.values().collect();
        return Some(format!("{left_out}: {nodes:?}"));
    }
    // No member is added while a node holds a slot, which a paused plan can do indefinitely. Ignore
    // members that are still waiting to be added.
    let in_hand = state.nodes.values().any(|node| node.slot.is_some());
    let mut states = world.states();
    states.retain(|(_, state)| !in_hand || state.head.applied > 0);
    let same = |state: &Arc<State>| state.head.applied == states[0].1.head.applied;
    let apart: Vec<_> = states
        .iter()
        .map(|(id, state)| (id, state.head.applied))
        .collect();
    if states.iter().all(|(_, state)| same(state)) {
        return None;
    }
    Some(format!("members are apart: {apart:?}\n{}", world.told()))
}

async fn read(world: &Arc<World>) -> Option<Arc<State>> {
    let began_ns = world.history.now_ns();
    let asked = world.any();
    let read = world.on(&asked, async |member_service| {
        member_service.read(Consistency::Linearizable).await
    });
    let state = read.await?.ok()?.state;
    world.history.read(began_ns, &state);
    Some(state)
}

/// Kills the daemon of one member that has been removed from the cluster, if there is one.
async fn bury(world: &Arc<World>, state: &State) {
    let gone = {
        let mut seats = world.seats.lock().unwrap();
        let gone = seats.keys().find(|name| !state.nodes.contains_key(*name));
        let gone = gone.cloned();
        gone.and_then(|name| seats.remove(&name))
    };
    if let Some(life) = gone.and_then(|seat| seat.life) {
        life.kill().await;
    }
}

async fn waits(world: &Arc<World>) -> String {
    let asked = world.any();
    let explained = world.on(&asked, async |member_service| {
        member_service.explain().await
    });
    match explained.await {
        Some(Ok(waits)) => {
            let told = waits.iter();
            let told: Vec<String> = told
                .map(|wait| format!("{} {:?}: {}", wait.code, wait.subject, wait.detail))
                .collect();
            told.join("; ")
        }
        other => format!("explain says {other:?}"),
    }
}

/// Collects the violations found during the round, and checks the final states and the client
/// history.
async fn judge(world: &Arc<World>) -> Vec<String> {
    let mut wrong = world.fleet.with(|hosts| std::mem::take(&mut hosts.wrong));
    wrong.extend(world.watch.take_wrong());
    let states = world.states();
    let digests: Vec<_> = states
        .iter()
        .map(|(id, state)| (*id, state.head.applied, image::digest(state)))
        .collect();
    for (id, applied, digest) in &digests {
        let (first, at, known) = &digests[0];
        if applied == at && digest != known {
            wrong.push(format!("I14: members {first} and {id} differ at {at}"));
        }
    }
    match states.first() {
        Some((_, state)) => wrong.extend(world.history.judge(state)),
        None => wrong.push("no member is running".to_owned()),
    }
    wrong
}

async fn end(world: &Arc<World>) {
    let seats = std::mem::take(&mut *world.seats.lock().unwrap());
    for life in seats.into_values().filter_map(|seat| seat.life) {
        life.end().await;
    }
}
