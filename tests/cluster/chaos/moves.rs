//! Members that come and go, one of them at times put back from its host's backup.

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

/// What a member acknowledged is known to the others within ten seconds, and a cut may last for some. A younger copy nobody
/// could tell from the newest, and no backup is as young.
const REMEMBERED: Duration = Duration::from_secs(20);

impl Trouble {
    /// One comes, and then one goes: the founder stays, since it has the CA's key. At times the one that goes was put
    /// back from an older copy of its directory, as its host's backup has it.
    pub async fn move_members(&mut self) {
        self.moves_members = false;
        let Some(gone) = self.one_that_may_go() else {
            return;
        };
        let backup = match self.random.percent(50) {
            true => self.back_up(&gone).await,
            false => None,
        };
        // Never left half way: a member that was admitted and has no daemon would be a trouble without end.
        self.world.clone().join().await;
        self.world.met.count("join");
        // Nor is a member that takes no part any more.
        let outdated = match backup {
            Some((backup, at)) => {
                sleep_until(at + REMEMBERED).await;
                self.put_back(&gone, backup).await
            }
            None => false,
        };
        // Refused while a node is in hand, and for a time while a plan counts on it: asked again.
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

    /// Also when the answer was lost: asked again, the cluster knows no such node.
    fn has_left(&self, gone: &NodeName) -> bool {
        let states = self.world.states();
        let newest = states.iter().max_by_key(|(_, state)| state.head.applied);
        newest.is_some_and(|(_, state)| {
            let mut voters = state.head.membership.voters.iter();
            !state.nodes.contains_key(gone)
                && voters.all(|voter| state.node_of_member(*voter).is_some())
        })
    }

    /// Nobody leaves while a node is in hand, or stays down with what a plan brought: that is taken back first, as `status`
    /// advises, and without the one that goes.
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
        // Refused or unheard, it is asked again.
        if let Some(plan) = state.live_plan().map(|plan| plan.id) {
            let node = gone.clone();
            let skip = Command::SkipNode(SkipNode { plan, node });
            operator.say(plan, "skip", skip).await;
            let direction = Some(Direction::Back);
            let command = Command::ResumePlan(ResumePlan { plan, direction });
            operator.say(plan, "resume", command).await;
        }
        // The one before may have brought what a node does not run with either. Only one of them can begin.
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

    /// True: others remember more of it than its store holds.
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

    /// What is done to its directory between two lives; none if somebody else troubles it.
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
