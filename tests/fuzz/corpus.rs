//! Valid inputs for the fuzz targets, collected from runs of the deterministic cluster simulator
//! (`World`): Raft log entries, cluster states and ledgers.

use aegis_updates_cluster::state_machine::apply::{apply, apply_first_of_term, apply_membership};
use aegis_updates_cluster::state_machine::state::State;
use aegis_updates_cluster::state_machine::submission::{Position, Submission};
use aegis_updates_node::host_machine::Ledger;
use aegis_updates_testbed::simulation::config::WorldConfig;
use aegis_updates_testbed::simulation::random::Random;
use aegis_updates_testbed::simulation::world::World;
use aegis_updates_testbed::simulation::world::log::Payload;

/// Simulation seeds that pass, and that cover good and bad releases, rollbacks, pauses and faults.
const SEEDS: std::ops::RangeInclusive<u64> = 1..=12;
/// The maximum number of entries per command type and seed, so that reports and ticks do not crowd
/// out rare commands.
const PER_KIND: usize = 12;
/// The interval at which ledgers are sampled, in simulated time.
const LEDGERS_EVERY_MS: u64 = 2_000;

/// A log entry, with the state just before it was applied.
pub struct EntrySample {
    pub state: State,
    pub position: Position,
    pub submission: Submission,
}

/// Replays the log of each simulation seed and collects a sample of its entries.
pub fn entry_samples() -> Vec<EntrySample> {
    let mut samples = Vec::new();
    for seed in SEEDS {
        let mut world = world(seed);
        world.run();
        let mut counts_by_kind = std::collections::BTreeMap::<_, usize>::new();
        let mut state = State::default();
        for index in 0..world.log.len() {
            let (position, entry) = world.log.entry(index);
            match &entry.payload {
                // The empty entry that a new leader appends.
                Payload::Blank => apply_first_of_term(&mut state, position),
                Payload::Membership {
                    voters,
                    members,
                    joint,
                } => {
                    apply_membership(&mut state, position, voters, members, *joint);
                }
                Payload::Submission(submission) => {
                    let kind = submission.command.name();
                    let count = counts_by_kind.entry(kind).or_default();
                    if *count < PER_KIND {
                        *count += 1;
                        samples.push(EntrySample {
                            state: state.clone(),
                            position,
                            submission: (**submission).clone(),
                        });
                    }
                    apply(&mut state, position, submission);
                }
            }
        }
    }
    samples
}

/// Collects the distinct ledgers that simulated hosts had on disk while they had an operation
/// recorded. Samples the first two simulated minutes of each seed.
pub fn ledgers() -> Vec<Ledger> {
    let mut ledgers: Vec<Ledger> = Vec::new();
    for seed in SEEDS {
        let mut world = world(seed);
        for _ in 0..60 {
            let until = world.now + LEDGERS_EVERY_MS;
            world.run_until(LEDGERS_EVERY_MS, |world| world.now >= until);
            for member in &world.members {
                let ledger = &member.agent.disk;
                if ledger.work.is_some() && !ledgers.contains(ledger) {
                    ledgers.push(ledger.clone());
                }
            }
        }
    }
    ledgers
}

/// Creates the simulated cluster for a seed.
fn world(seed: u64) -> World {
    let mut random = Random::new(seed);
    let config = WorldConfig::generate(&mut random.split());
    // `false` disables the event trace.
    let mut world = World::new(random.next(), config, false);
    world.form();
    world
}
