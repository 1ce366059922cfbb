//! Runs one chaos round deterministically, in the `turmoil` network simulator.
//!
//! The round is a turmoil client. Only code outside the simulation can start or crash a host, so
//! the round queues a `HostCommand`, which is carried out between two simulation steps.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use aegis_updates_model::base::digest::Digest;
use aegis_updates_raft::platform::replayed;
use tokio::sync::oneshot;
use turmoil::{Builder, Sim};

use super::platform;
use crate::chaos::harness::coverage::Coverage;
use crate::chaos::harness::round;
use crate::chaos::harness::round::RoundResult;
use crate::chaos::harness::round_config::RoundConfig;

/// The code that a turmoil host runs until it is crashed.
pub type HostMain = Box<dyn FnOnce() -> Pin<Box<dyn Future<Output = turmoil::Result>>>>;

/// A request to start a host, or to crash it and confirm.
pub enum HostCommand {
    Start(IpAddr, HostMain),
    Crash(IpAddr, oneshot::Sender<()>),
}

/// The length of a simulation step, which is also the minimum latency of a message.
const STEP: Duration = Duration::from_millis(2);
const LATENCY_MAX: Duration = Duration::from_millis(12);
/// Longer than any round may take to settle.
const SIMULATION_TIMEOUT: Duration = Duration::from_secs(1_800);

thread_local! {
    /// The panics of the current run, or `None` if this thread is not running a seed.
    static PANICS: RefCell<Option<Vec<String>>> = const { RefCell::new(None) };
    static COMMANDS: RefCell<VecDeque<HostCommand>> = const { RefCell::new(VecDeque::new()) };
}

/// Installs a panic hook that records panics as violations of the seed that this thread is running.
pub fn install_panic_hook() {
    let default_hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        PANICS.with_borrow_mut(|panics| match panics {
            Some(panics) => panics.push(panic.to_string()),
            None => default_hook(panic),
        });
    }));
}

pub fn enqueue(command: HostCommand) {
    COMMANDS.with_borrow_mut(|commands| commands.push_back(command));
}

/// Runs the round for one seed and returns its result, including any panics.
pub fn run_seed(seed: u64, config: RoundConfig, coverage: Arc<Coverage>) -> RoundResult {
    PANICS.set(Some(Vec::new()));
    let outcome = catch_unwind(AssertUnwindSafe(|| simulate(seed, config, coverage)));
    let mut violations = PANICS.take().unwrap_or_default();
    match outcome {
        Ok(Ok(result)) if violations.is_empty() => return result,
        Ok(Ok(result)) => violations.extend(result.violations),
        Ok(Err(error)) => violations.push(error.to_string()),
        // The panic hook has already recorded this panic.
        Err(_) => {}
    }
    RoundResult {
        violations,
        summary: "the round did not finish".to_owned(),
        trace: Digest::of(b""),
    }
}

fn simulate(
    seed: u64,
    config: RoundConfig,
    coverage: Arc<Coverage>,
) -> turmoil::Result<RoundResult> {
    COMMANDS.with_borrow_mut(VecDeque::clear);
    platform::reset();
    replayed::reset(seed);
    let mut sim = Builder::new()
        .rng_seed(seed)
        .tick_duration(STEP)
        .max_message_latency(LATENCY_MAX)
        .simulation_duration(SIMULATION_TIMEOUT)
        .enable_random_order()
        .build();
    let result = Rc::new(RefCell::new(None));
    let client_result = result.clone();
    sim.client("round", async move {
        let round = round::run(seed, config, coverage).await;
        client_result.replace(Some(round));
        Ok(())
    });
    let mut hosts = Hosts::default();
    while !sim.step()? {
        hosts.apply_commands(&mut sim);
    }
    Ok(result.take().expect("a finished round has a result"))
}

/// The code that each host runs at its next start.
#[derive(Default)]
struct Hosts(BTreeMap<IpAddr, Rc<RefCell<Option<HostMain>>>>);

impl Hosts {
    fn apply_commands(&mut self, sim: &mut Sim<'_>) {
        while let Some(command) = COMMANDS.with_borrow_mut(VecDeque::pop_front) {
            match command {
                HostCommand::Crash(address, done) => {
                    sim.crash(address);
                    // The requester may have been dropped.
                    let _ = done.send(());
                }
                // Restart a known host with its new code, or register a new host.
                HostCommand::Start(address, host_main) => match self.0.get(&address) {
                    Some(next) => {
                        next.replace(Some(host_main));
                        sim.bounce(address);
                    }
                    None => {
                        let next = Rc::new(RefCell::new(Some(host_main)));
                        self.0.insert(address, next.clone());
                        sim.host(address, move || {
                            let host_main =
                                next.take().expect("a started host has a main function");
                            host_main()
                        });
                    }
                },
            }
        }
    }
}
