//! Membership changes during a chaos round: one member joins and another is removed, sometimes
//! after it was restored from an old copy of its directory.

use std::path::Path;
use std::time::Duration;

use aegis_updates_core::base::ids::NodeName;
use aegis_updates_core::plans::plan::{Direction, Plan};
use aegis_updates_core::state_machine::commands::{
    CloseMembership, Command, ResumePlan, RollBackPlan, SkipNode,
};
use aegis_updates_core::state_machine::state::Reply;
use aegis_updates_raft::view::Participation;
use aegis_updates_server::control::service::{MembershipAct, Service};
use tokio::time::{Instant, sleep_until, timeout};

use super::backup::{Backup, until_closed};
use super::clients::Client;
use super::round::RESTS_WITHIN;
use super::trouble::{Trouble, restart};
use super::world::PATIENCE;
use crate::support::client;

/// The minimum age of a backup before it is restored.
///
/// The other members learn within ten seconds what a member has acknowledged, and a partition can
/// add several more. They could not tell a younger copy from the current one, and real backups are
/// older.
const REMEMBERED: Duration = Duration::from_secs(20);

impl Trouble {
    /// Adds a member and then removes another, which is sometimes restored from a backup first. The
    /// founder is never removed, because it holds the CA's key.
    pub async fn move_members(&mut self) {
        self.moves_members = false;
        let Some(gone) = self.one_that_may_go() else {
            return;
        };
        let backup = if self.random.percent(50) {
            self.back_up(&gone).await
        } else {
            None
        };
        // Always finish the join. An admitted member without a daemon would be a permanent fault.
        self.world.clone().join().await;
        self.world.met.count("join");
        // Likewise, an outdated member no longer participates, so it must be removed even after the
        // fault phase.
        let outdated = match backup {
            Some((backup, at)) => {
                sleep_until(at + REMEMBERED).await;
                self.put_back(&gone, backup).await
            }
            None => false,
        };
        // Retry, because removal is rejected while a node is being updated, and temporarily while a
        // plan depends on the member.
        let mut over = None;
        while outdated || !self.is_over() {
            let actor = client(Command::CloseMembership(CloseMembership { done: true })).actor;
            let (asked, named) = (self.world.any(), gone.clone());
            let removed = self.world.on(&asked, async move |member_service| {
                let act = MembershipAct::Remove;
                member_service.change_member(actor, None, named, act).await
            });
            let removed = removed.await;
            if removed == Some(Ok(Reply::Done)) || self.has_left(&gone) {
                self.world.met.count("remove");
                return;
            }
            tracing::warn!(%gone, ?removed, "not removed yet");
            if self.is_over() {
                let over = over.get_or_insert_with(Instant::now);
                if over.elapsed() > RESTS_WITHIN {
                    let why = format!("{gone} was never removed: {removed:?}");
                    return self.world.watch.wrong(why);
                }
                self.take_back(&gone).await;
            }
            self.lasts(200, 600).await;
        }
    }

    /// Returns whether the node has been removed. This covers a lost response, after which a retry
    /// fails because the node is unknown.
    fn has_left(&self, gone: &NodeName) -> bool {
        let states = self.world.states();
        let newest = states.iter().max_by_key(|(_, state)| state.head.applied);
        newest.is_some_and(|(_, state)| {
            let mut voters = state.head.membership.voters.iter();
            !state.nodes.contains_key(gone)
                && voters.all(|voter| state.node_of_member(*voter).is_some())
        })
    }

    /// Rolls back the plans that block the removal, skipping the node to be removed, as `status`
    /// advises. No member can be removed while a node is being updated or is down because of a
    /// plan's release.
    async fn take_back(&self, gone: &NodeName) {
        let states = self.world.states();
        let newest = states.iter().max_by_key(|(_, state)| state.head.applied);
        let Some((_, state)) = newest else { return };
        let operator = Client {
            world: self.world.clone(),
            random: self.world.random(),
            steers: 0,
            pause: (0, 0),
            traces: 0,
            number: u64::MAX,
        };
        // Ignore failures, because the caller retries.
        if let Some(plan) = state.live_plan().map(|plan| plan.id) {
            let node = gone.clone();
            let skip = Command::SkipNode(SkipNode { plan, node });
            operator.say(plan, "skip", skip).await;
            let direction = Some(Direction::Back);
            let command = Command::ResumePlan(ResumePlan { plan, direction });
            operator.say(plan, "resume", command).await;
        }
        // An earlier plan may also have installed a bad release, so try each. Only one rollback can
        // start.
        let changed =
            |plan: &&Plan| plan.status.is_live() || plan.nodes.values().any(|node| node.permitted);
        for plan in state.plans.values().rev().filter(changed) {
            let (plan, nodes) = (plan.id, None);
            let command = Command::RollBackPlan(RollBackPlan {
                plan,
                nodes,
                data: Default::default(),
            });
            operator.say(plan, "rollback", command).await;
        }
    }

    fn one_that_may_go(&mut self) -> Option<NodeName> {
        let seats = self.world.seats.lock().unwrap();
        let others = seats.iter();
        let others = others.filter(|(_, seat)| seat.place.authority.is_none());
        let names: Vec<NodeName> = others.map(|(name, _)| name.clone()).collect();
        self.random.pick(&names).cloned()
    }

    async fn back_up(&mut self, name: &NodeName) -> Option<(Backup, Instant)> {
        let backup = self.while_dead(name, Backup::of).await?;
        Some((backup, Instant::now()))
    }

    /// Restores the member from `backup`. Returns true if it is now outdated, which means that the
    /// other members have seen it acknowledge more than its store holds.
    async fn put_back(&mut self, name: &NodeName, backup: Backup) -> bool {
        let fleet = self.world.fleet.clone();
        let put_back = self.while_dead(name, |dir| {
            backup.put_back(dir);
            fleet.with(|hosts| hosts.put_back(name));
        });
        if put_back.await.is_none() {
            return false;
        }
        self.world.met.count("put_back");
        let participation = {
            let seats = self.world.seats.lock().unwrap();
            let life = seats.get(name).and_then(|seat| seat.life.as_ref());
            life.map(|life| life.member_service.replica().member().participation())
        };
        let Some(mut participation) = participation else {
            return false;
        };
        let asks = |now: &Participation| *now != Participation::Asking;
        let known = timeout(PATIENCE, participation.wait_for(asks)).await;
        let is_outdated = !matches!(known, Ok(Ok(now)) if *now == Participation::Full);
        if is_outdated {
            self.world.fleet.with(|hosts| hosts.outdated(name));
        }
        is_outdated
    }

    /// Kills the daemon, runs `act` on its directory and restarts it. Returns `None` if another
    /// fault is already affecting the member.
    async fn while_dead<T>(&self, name: &NodeName, act: impl FnOnce(&Path) -> T) -> Option<T> {
        let place = {
            let mut seats = self.world.seats.lock().unwrap();
            let seat = seats.get_mut(name).filter(|seat| !seat.in_trouble)?;
            seat.in_trouble = true;
            seat.place.clone()
        };
        let mut done = None;
        let acts = async {
            until_closed(place.dir.path()).await;
            done = Some(act(place.dir.path()));
        };
        restart(&self.world, name, acts).await;
        self.leave(name);
        done
    }
}
