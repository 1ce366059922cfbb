//! Runs one round in a turmoil simulation.
//!
//! The round is a turmoil client. Only code outside the simulation can start or crash a host, so
//! the round queues an `Order`, which is carried out between two simulation steps.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use aegis_updates_core::base::digest::Digest;
use aegis_updates_raft::platform::replayed;
use tokio::sync::oneshot;
use turmoil::{Builder, Sim};

use super::platform;
use crate::chaos::coverage::Met;
use crate::chaos::round;
use crate::chaos::round::Ended;
use crate::chaos::round_config::Setting;

/// The code that a turmoil host runs until it is crashed.
pub type Software = Box<dyn FnOnce() -> Pin<Box<dyn Future<Output = turmoil::Result>>>>;

/// A request to start a host, or to crash it and confirm.
pub enum Order {
    Start(IpAddr, Software),
    End(IpAddr, oneshot::Sender<()>),
}

/// The length of a simulation step, which is also the minimum latency of a message.
const STEP: Duration = Duration::from_millis(2);
const LATENCY_MAX: Duration = Duration::from_millis(12);
/// Longer than any round may take to settle.
const LASTS_MAX: Duration = Duration::from_secs(1_800);

thread_local! {
    static PANICS: RefCell<Option<Vec<String>>> = const { RefCell::new(None) };
    static ORDERS: RefCell<VecDeque<Order>> = const { RefCell::new(VecDeque::new()) };
}

/// Installs a panic hook that records panics as violations of the seed that this thread is running.
pub fn listen() {
    let usual = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        PANICS.with_borrow_mut(|panics| match panics {
            Some(panics) => panics.push(panic.to_string()),
            None => usual(panic),
        });
    }));
}

pub fn order(order: Order) {
    ORDERS.with_borrow_mut(|orders| orders.push_back(order));
}

/// Runs the round for one seed and returns its result, including any panics.
pub fn play(seed: u64, setting: Setting, met: Arc<Met>) -> Ended {
    PANICS.set(Some(Vec::new()));
    let played = catch_unwind(AssertUnwindSafe(|| act(seed, setting, met)));
    let mut wrong = PANICS.take().unwrap_or_default();
    match played {
        Ok(Ok(ended)) if wrong.is_empty() => return ended,
        Ok(Ok(ended)) => wrong.extend(ended.wrong),
        Ok(Err(error)) => wrong.push(error.to_string()),
        Err(_) => {}
    }
    Ended {
        wrong,
        told: "not played to its end".to_owned(),
        trace: Digest::of(b""),
    }
}

fn act(seed: u64, setting: Setting, met: Arc<Met>) -> turmoil::Result<Ended> {
    ORDERS.with_borrow_mut(VecDeque::clear);
    platform::begin();
    replayed::begin(seed);
    let mut sim = Builder::new()
        .rng_seed(seed)
        .tick_duration(STEP)
        .max_message_latency(LATENCY_MAX)
        .simulation_duration(LASTS_MAX)
        .enable_random_order()
        .build();
    let result = Rc::new(RefCell::new(None));
    let ended = result.clone();
    sim.client("round", async move {
        let round = round::run(seed, setting, met).await;
        ended.replace(Some(round));
        Ok(())
    });
    let mut hosts = Hosts::default();
    while !sim.step()? {
        hosts.obey(&mut sim);
    }
    let ended = result.take();
    Ok(ended.expect("a round that is over has a result"))
}

/// The code that each host runs at its next start.
#[derive(Default)]
struct Hosts(BTreeMap<IpAddr, Rc<RefCell<Option<Software>>>>);

impl Hosts {
    fn obey(&mut self, sim: &mut Sim<'_>) {
        while let Some(order) = ORDERS.with_borrow_mut(VecDeque::pop_front) {
            match order {
                Order::End(address, done) => {
                    sim.crash(address);
                    // The requester may have been dropped.
                    let _ = done.send(());
                }
                Order::Start(address, software) => match self.0.get(&address) {
                    Some(next) => {
                        next.replace(Some(software));
                        sim.bounce(address);
                    }
                    None => {
                        let next = Rc::new(RefCell::new(Some(software)));
                        self.0.insert(address, next.clone());
                        sim.host(address, move || {
                            let software = next.take().expect("a host is started with software");
                            software()
                        });
                    }
                },
            }
        }
    }
}
