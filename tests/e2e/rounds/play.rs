//! Runs one round: starts traffic and a plan, injects the fault, waits for the plan to settle,
//! optionally rolls back, and builds the trace.

use std::time::Duration;

use aegis_updates_core::base::duration::Millis;
use aegis_updates_core::base::ids::PlanId;
use aegis_updates_core::journal::fact::Fact;
use aegis_updates_testbed::balancer::Balancer;
use aegis_updates_testbed::front::Front;
use aegis_updates_testbed::haproxy::Haproxy;
use aegis_updates_testbed::install::Install;
use aegis_updates_testbed::journal::Journal;
use aegis_updates_testbed::load::{self, Load};
use aegis_updates_testbed::observer::Observer;
use aegis_updates_testbed::releases::Release;
use aegis_updates_testbed::sampler::Sampler;
use aegis_updates_testbed::scene::{CONNECTIONS, RATE_PER_S};
use aegis_updates_testbed::stage::PATIENCE;
use aegis_updates_testbed::support::wait::wait_until;
use aegis_updates_testbed::tape::{Fault, Line, Plan, Rest, Tape};
use aegis_updates_testbed::{rest, stage};
use tokio::time::{Instant, sleep};

use super::ground::{GUEST, Ground};
use super::orders::{described, execute, publish, take_back};
use super::script::{Kind, Script, Trouble, Whose};
use super::strike::{leader, strike};
use super::upkeep::Upkeep;
use super::{evidence, members, way_out};

/// A plan that has neither ended nor paused after this long is recorded as still running.
pub const REST_WITHIN: Duration = Duration::from_secs(150);
const LAP: Duration = Duration::from_millis(60);
/// The interval of HAProxy's agent checks. Well within the rounds' `drain_grace`.
const AGENT_EVERY: Millis = Millis(250);

/// The balancer, the load and the observers that run during a round.
pub struct Watchers {
    pub front: Box<dyn Front>,
    pub load: Load,
    pub observer: Observer,
    pub install: Install,
    pub journal: Journal,
    pub begin: usize,
    pub from_ms: u64,
}

/// The result of a round.
pub struct Played {
    pub tape: Tape,
    /// The final status of each plan, in order.
    pub statuses: Vec<String>,
    /// Failures that the round itself detected, apart from the trace rules.
    pub troubles: Vec<String>,
    /// Whether the fault was injected while the plan was running.
    pub struck: bool,
}

/// Runs a round with the script's own fault.
pub async fn play(ground: &mut Ground, script: &Script) -> Played {
    play_with(ground, script, async |ground, observer, target, sha256| {
        strike(ground, observer, script, target, sha256).await
    })
    .await
}

/// Runs a round in which `strike` injects the fault. It receives the target node and the release's
/// digest.
pub async fn play_with<Strike>(ground: &mut Ground, script: &Script, strike: Strike) -> Played
where
    Strike: AsyncFnOnce(&mut Ground, &Observer, &str, &str) -> Result<Fault, String>,
{
    let before = ground.cluster.installed.clone();
    if script.trouble == Trouble::Added {
        ground.invite().await;
    }
    let mut watchers = Watchers::start(ground, script).await;
    let (release, body) = publish(ground, script).await;
    let plan = execute(ground, script, &release, &body).await;
    let upkeep = script
        .maintained
        .then(|| Upkeep::start(&ground.cluster, plan));
    let sampler = Sampler::start(
        ground.api().clone(),
        plan.to_string(),
        ground.cluster.tools.clock,
    );
    let mut lines = vec![Line::Plan(described(plan, &release, script))];
    let mut troubles = Vec::new();
    let target = whom(ground, &mut watchers, script, plan).await;
    let struck = match target {
        Some(target) => {
            let observer = &watchers.observer;
            Some(strike(ground, observer, &target, &release.sha256).await)
        }
        None => None,
    };
    match struck {
        Some(Ok(ref fault)) => lines.push(Line::Fault(fault.clone())),
        Some(Err(ref why)) => troubles.push(why.clone()),
        None => {}
    }
    let rest = come_to_rest(ground, &mut watchers, plan).await;
    let mut statuses = vec![rest.status.clone()];
    lines.push(Line::Rest(rest));
    lines.extend(sampler.finish());
    if statuses == ["Completed"] {
        ground.cluster.installed = release.clone();
    }
    if statuses == ["Completed"] && script.back {
        statuses.push(go_back(ground, &mut watchers, script, plan, &before, &mut lines).await);
    }
    if let Some(upkeep) = upkeep {
        lines.extend(upkeep.finish(&ground.cluster).await);
    }
    if script.trouble == Trouble::Added {
        troubles.extend(guest_leaves(ground).await);
        troubles.extend(watchers.touched(GUEST).await);
    }
    let tape = evidence::gather(ground, watchers, lines, &before).await;
    // A database that ignores SIGTERM blocks every release, so no command can recover it.
    if script.release != Kind::IgnoreTerm {
        troubles.extend(type_what_is_printed(ground, release, before).await);
    }
    Played {
        tape,
        statuses,
        troubles,
        struck: matches!(struck, Some(Ok(_))),
    }
}

/// Rolls back a completed plan, and returns the resulting status.
async fn go_back(
    ground: &mut Ground,
    watchers: &mut Watchers,
    script: &Script,
    plan: PlanId,
    before: &Release,
    lines: &mut Vec<Line>,
) -> String {
    let back = take_back(ground, script, plan).await;
    let refused = back.clone().err();
    lines.push(Line::Back { plan, refused });
    let Ok(back) = back else {
        return "back refused".to_owned();
    };
    lines.push(Line::Plan(Plan {
        // A database that ignores SIGTERM also blocks the rollback.
        sound: script.release != Kind::IgnoreTerm,
        harms_clients: false,
        ..described(back, before, script)
    }));
    let rest = come_to_rest(ground, watchers, back).await;
    if rest.status == "Completed" {
        ground.cluster.installed = before.clone();
    }
    let status = format!("back {}", rest.status);
    lines.push(Line::Rest(rest));
    status
}

async fn guest_leaves(ground: &mut Ground) -> Option<String> {
    match ground.guest.take() {
        // The fault's step was never reached, so the host never joined.
        Some(_) => None,
        None => members::leave(ground).await.err(),
    }
}

/// Runs the commands that `status` suggests until the cluster is healthy on one of the two
/// releases. Returns the error if that fails.
async fn type_what_is_printed(
    ground: &mut Ground,
    release: Release,
    before: Release,
) -> Option<String> {
    match way_out::walk(ground).await {
        Ok(version) if version == release.version => ground.cluster.installed = release,
        Ok(_) => ground.cluster.installed = before,
        Err(why) => return Some(why),
    }
    None
}

impl Watchers {
    async fn start(ground: &Ground, script: &Script) -> Self {
        let cluster = &ground.cluster;
        let clock = cluster.tools.clock;
        let observed = ground.looked_at().map(|host| host.observed()).collect();
        let observer = Observer::start(observed, clock).unwrap();
        stage::all_healthy(cluster, &observer).await;
        let paths = ground.looked_at();
        let paths = paths.map(|host| (host.name.clone(), host.install_path()));
        let install = Install::start(paths.collect(), clock).unwrap();
        let front = front(ground, script).await;
        let all = async || front.in_rotation().len() == cluster.hosts.len();
        wait_until(PATIENCE, "every database is in rotation", all).await;
        let plan = load::Plan {
            balancer: front.address(),
            connections: CONNECTIONS,
            rate_per_s: RATE_PER_S,
            write_every: load::WRITE_EVERY,
            prefix: format!("round-{}", script.seed),
        };
        let load = Load::start(&plan, clock);
        wait_until(PATIENCE, "the load runs", async || load.sent() > 50).await;
        let mut journal = Journal::new(cluster.api.clone());
        journal.read_on().await.unwrap();
        Self {
            begin: journal.records.len(),
            from_ms: clock.now_ms(),
            front,
            load,
            observer,
            install,
            journal,
        }
    }

    /// Reports a violation if this node, which is in no plan, received a grant.
    async fn touched(&mut self, name: &str) -> Option<String> {
        let facts = self.facts().await;
        let granted = facts
            .iter()
            .find(|fact| matches!(fact, Fact::Granted { node, .. } if node.as_str() == name));
        granted.map(|fact| format!("{name} is in no plan: {fact:?}"))
    }

    /// Returns the facts since the round started. After a failed read, the next call catches up.
    async fn facts(&mut self) -> Vec<Fact> {
        let _ = self.journal.read_on().await;
        let records = self.journal.records[self.begin..].iter();
        records.map(|record| record.fact.clone()).collect()
    }
}

async fn front(ground: &Ground, script: &Script) -> Box<dyn Front> {
    let cluster = &ground.cluster;
    if script.haproxy {
        return Box::new(Haproxy::start(cluster, AGENT_EVERY).unwrap());
    }
    let backends = cluster.hosts.iter().map(|host| host.backend()).collect();
    let any = std::net::SocketAddr::from(([127, 0, 0, 1], 0));
    let balancer = Balancer::start(any, backends, cluster.tools.clock);
    Box::new(balancer.await.unwrap())
}

/// Waits for the script's step, and returns the fault's target node. Returns `None` if the plan
/// ends first.
async fn whom(
    ground: &Ground,
    watchers: &mut Watchers,
    script: &Script,
    plan: PlanId,
) -> Option<String> {
    let end = Instant::now() + REST_WITHIN;
    let in_hand = loop {
        let facts = watchers.facts().await;
        let mut entered = facts.iter().filter_map(|fact| match fact {
            Fact::StepEntered { node, step, .. }
                if script.trouble != Trouble::FlipStaged && *step == script.step =>
            {
                Some(node.to_string())
            }
            Fact::NodeStatus { node, to, .. }
                if script.trouble == Trouble::FlipStaged && to == "Staged" =>
            {
                Some(node.to_string())
            }
            _ => None,
        });
        if let Some(node) = entered.nth(script.passed as usize) {
            break node;
        }
        if ended(&facts, plan).is_some() || Instant::now() >= end {
            return None;
        }
        sleep(LAP).await;
    };
    let leads = watchers.journal.leader().map(ToString::to_string);
    Some(match script.whose {
        _ if script.trouble == Trouble::Added => GUEST.to_owned(),
        _ if !script.trouble.keeps_backups() => members::leaver(ground, &in_hand, leads.as_deref()),
        Whose::InHand => in_hand,
        Whose::Leader => match leads {
            Some(leads) => leads,
            None => leader(ground).await,
        },
        Whose::Other => {
            let names = ground.cluster.names();
            let other = names.into_iter().find(|name| *name != in_hand);
            other.unwrap()
        }
    })
}

/// Returns the plan's latest status if the plan has ended or paused.
fn ended(facts: &[Fact], plan: PlanId) -> Option<String> {
    let last = facts.iter().rev().find_map(|fact| match fact {
        Fact::PlanStatus { plan: of, to, .. } if *of == plan => Some(to.clone()),
        _ => None,
    })?;
    let rests = ["Completed", "Failed", "RolledBack", "Cancelled", "Paused"];
    rests.contains(&last.as_str()).then_some(last)
}

/// Waits until the plan has ended or paused, and every host that can be ready is.
async fn come_to_rest(ground: &mut Ground, watchers: &mut Watchers, plan: PlanId) -> Rest {
    let end = Instant::now() + REST_WITHIN;
    let mut ended_status = None;
    while Instant::now() < end {
        ground.restart_ended().await;
        ended_status = ended(&watchers.facts().await, plan);
        if ended_status.is_some() {
            break;
        }
        sleep(LAP).await;
    }
    let seen = || watchers.observer.record();
    let (at_ms, ready) = rest::settled(&ground.cluster, seen, PATIENCE).await;
    let path = format!("/plans/{plan}");
    let view = ground.api().get(&path, PATIENCE).await.unwrap_or_default();
    let view = &view["plan"];
    Rest {
        at_ms,
        plan: plan.to_string(),
        status: ended_status
            .or_else(|| view["status"].as_str().map(str::to_owned))
            .unwrap_or_default(),
        mixed: view["mixed"].as_bool().unwrap_or_default(),
        next: view["next"].as_array().map_or(0, Vec::len),
        ready,
    }
}
