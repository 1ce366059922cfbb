//! The choices that a seed makes for one upgrade.

use std::time::Duration;

use crate::rounds::script::Random;

const NAMES: [&str; 5] = ["n1", "n2", "n3", "n4", "n5"];
const SIZES: [usize; 4] = [1, 2, 3, 5];
/// The longest exceeds the cluster's grace period for a lost quorum.
const PAUSES_MS: [u64; 4] = [0, 0, 1_500, 8_000];
/// A daemon converts its store and finds a leader within about this time.
const START_MS: u64 = 1_200;

#[derive(Debug)]
pub struct Script {
    pub names: &'static [&'static str],
    /// Whether a roll is in progress when the upgrade begins.
    pub has_open_plan: bool,
    pub steps: Vec<Step>,
}

/// The upgrade of one host.
#[derive(Debug)]
pub struct Step {
    pub host: &'static str,
    /// Whether the old daemon is killed, and not stopped.
    pub is_killed: bool,
    /// How long the host has no daemon.
    pub downtime: Duration,
    /// The new daemon is killed this long after its first start.
    pub interruption: Option<Duration>,
    /// A host whose daemon crashes afterwards, and restarts with the build that it had.
    pub crash: Option<&'static str>,
    /// How long the operator waits before the next host.
    pub pause: Duration,
}

impl Script {
    /// Any 12 consecutive seeds have every size with and without an open plan.
    pub fn new(seed: u64) -> Self {
        let mut random = Random::new(seed);
        let names = &NAMES[..SIZES[seed as usize % SIZES.len()]];
        let mut remaining = names.to_vec();
        let mut steps = Vec::new();
        while !remaining.is_empty() {
            let next = random.below(remaining.len() as u64);
            steps.push(Step::new(
                remaining.remove(next as usize),
                names,
                &mut random,
            ));
        }
        Self {
            names,
            has_open_plan: seed % 3 == 2,
            steps,
        }
    }
}

impl Step {
    fn new(host: &'static str, names: &[&'static str], random: &mut Random) -> Self {
        let interruption = Duration::from_millis(random.below(START_MS));
        let crash = choose(names, random);
        Self {
            host,
            is_killed: random.below(2) == 0,
            downtime: Duration::from_millis(choose(&PAUSES_MS, random)),
            interruption: (random.below(2) == 0).then_some(interruption),
            crash: (random.below(3) == 0).then_some(crash),
            pause: Duration::from_millis(choose(&PAUSES_MS, random)),
        }
    }
}

fn choose<T: Copy>(items: &[T], random: &mut Random) -> T {
    items[random.below(items.len() as u64) as usize]
}
