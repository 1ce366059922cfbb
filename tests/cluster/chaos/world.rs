//! The shared state of one chaos round: the members, the network, the model databases and the
//! checkers. Other modules form the cluster, inject faults and run the clients.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use aegis_updates_core::base::digest::Digest;
use aegis_updates_core::base::ids::{MemberId, NodeName};
use aegis_updates_core::state_machine::state::State;
use aegis_updates_raft::pki::Authority;
use aegis_updates_server::control::member_service::MemberService;
use aegis_updates_server::control::reconciler::Probe;
use aegis_updates_server::control::service::Service;
use aegis_updates_testbed::simulation::random::Random;
use aegis_updates_testbed::simulation::world::host::{Behaviour, Release, Shelf};
use tokio::time::timeout;

use super::daemon::Place;
use super::fleet::Fleet;
use super::history::History;
use super::member::Life;
use super::met::Met;
use super::setting::Setting;
use super::watched::Watch;
use super::weather::Weather;
use crate::support::{CLUSTER, eventually, wall_now};

/// Longer than any response takes from a member that is not frozen.
pub const PATIENCE: Duration = Duration::from_secs(4);

pub struct World {
    pub setting: Setting,
    pub weather: Arc<Weather>,
    pub fleet: Arc<Fleet>,
    pub watch: Arc<Watch>,
    pub met: Arc<Met>,
    pub history: History,
    pub seats: Mutex<BTreeMap<NodeName, Seat>>,
    /// Daemons that exited because their disk stalled. `supervise` restarts them.
    pub fallen: Mutex<Vec<NodeName>>,
    random: Mutex<Random>,
    pub authority: Authority,
    numbers: AtomicU64,
}

/// A member's host and its daemon, which is `None` while it is dead.
pub struct Seat {
    pub place: Arc<Place>,
    pub life: Option<Life>,
    /// Whether a fault injector is currently killing or freezing the member.
    pub in_trouble: bool,
}

impl World {
    /// Forms the cluster and waits until every member is a voter.
    pub async fn form(seed: u64, setting: Setting, met: Arc<Met>) -> Arc<Self> {
        let mut random = Random::new(seed);
        let old = Digest::of(b"1.0.0");
        let release = Release {
            binary: aegis_updates_core::plans::spec::Binary {
                version: "1.0.0".to_owned(),
                digest: old,
            },
            form: 0,
            usual: Behaviour::Good,
            on: BTreeMap::new(),
        };
        let allowed = setting.strategy.max_unavailable as usize;
        let fleet = Arc::new(Fleet::new(Shelf::from([(old, release)]), old, allowed));
        let watch = Watch::new(setting.strategy.clone(), fleet.clone(), met.clone());
        let world = Arc::new(Self {
            weather: Arc::new(Weather::new(random.split(), met.clone())),
            watch: Arc::new(watch),
            fleet,
            met,
            history: History::default(),
            seats: Mutex::default(),
            fallen: Mutex::default(),
            random: Mutex::new(random),
            authority: Authority::create(CLUSTER, wall_now()).unwrap(),
            numbers: AtomicU64::new(1),
            setting,
        });
        world.clone().found().await;
        for _ in 1..world.setting.members {
            world.clone().join().await;
        }
        let members = world.setting.members;
        eventually("all vote", async || {
            let seats = world.seats.lock().unwrap();
            seats
                .values()
                .filter_map(|seat| seat.life.as_ref())
                .all(|life| {
                    let seen = life.member_service.consensus();
                    seen.voters.len() == members && !seen.changing
                })
        })
        .await;
        world
    }

    pub fn random(&self) -> Random {
        self.random.lock().unwrap().split()
    }

    /// Returns a number that is unique within the round.
    pub fn number(&self) -> u64 {
        self.numbers.fetch_add(1, Ordering::Relaxed)
    }

    /// Picks a random member, preferring those whose daemon is running.
    pub fn any(&self) -> NodeName {
        let seats = self.seats.lock().unwrap();
        let living = seats.iter().filter(|(_, seat)| seat.life.is_some());
        let mut names: Vec<NodeName> = living.map(|(name, _)| name.clone()).collect();
        if names.is_empty() {
            names.extend(seats.keys().cloned());
        }
        drop(seats);
        let mut random = self.random.lock().unwrap();
        random
            .pick(&names)
            .cloned()
            .expect("the cluster has a member")
    }

    /// Runs a request on a member's runtime, with a client's timeout. Returns `None` if the member
    /// is dead, dies or does not respond. The request may still take effect in that case.
    pub async fn on<T: Send + 'static, F>(
        &self,
        name: &NodeName,
        ask: impl FnOnce(Arc<MemberService>) -> F,
    ) -> Option<T>
    where
        F: Future<Output = T> + Send + 'static,
    {
        self.on_within(PATIENCE, name, ask).await
    }

    pub async fn on_within<T: Send + 'static, F>(
        &self,
        within: Duration,
        name: &NodeName,
        ask: impl FnOnce(Arc<MemberService>) -> F,
    ) -> Option<T>
    where
        F: Future<Output = T> + Send + 'static,
    {
        let asked = {
            let seats = self.seats.lock().unwrap();
            let life = seats.get(name)?.life.as_ref()?;
            life.handle().spawn(ask(life.member_service.clone()))
        };
        timeout(within, asked).await.ok()?.ok()
    }

    /// Returns the applied state of every running member.
    pub fn states(&self) -> Vec<(MemberId, Arc<State>)> {
        let seats = self.seats.lock().unwrap();
        let lives = seats.values().filter_map(|seat| {
            let life = seat.life.as_ref()?;
            Some((seat.place.id, life.published.state()))
        });
        lives.collect()
    }

    /// Formats each member's view of the Raft group for a failure message.
    pub fn told(&self) -> String {
        let seats = self.seats.lock().unwrap();
        let told = seats.values().filter_map(|seat| {
            let view = seat.life.as_ref()?.member_service.replica().consensus();
            Some(format!("{}: {view:?}", seat.place.id))
        });
        told.collect::<Vec<_>>().join("\n")
    }

    /// Returns the probe with which the leader checks the database of an unreachable host.
    pub fn probe(&self) -> Probe {
        let fleet = self.fleet.clone();
        Arc::new(move |address| {
            let serves = fleet.with(|hosts| {
                let now = aegis_updates_host::boot::now_ms();
                let mut all = hosts.all.iter();
                all.any(|(name, one)| {
                    address == format!("http://{name}:1") && one.host.is_healthy(now)
                })
            });
            Box::pin(async move { serves })
        })
    }
}
