//! Runs one fuzz target: first on every seed, then on mutations of the seeds.
//!
//! Each mutated input is derived from its number alone, so a violation can print the command that
//! reproduces it. A run ends with one line of statistics.
//!
//! The environment variable `SEEDS` sets the number of mutated inputs, not of seeds. `FROM` sets
//! the first input's number, and `HOURS` a minimum duration.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::{Duration, Instant};

use aegis_updates_testbed::simulation::random::Random;
use aegis_updates_testbed::support::own_process::passed_in_own_process;
use aegis_updates_testbed::variables::env_number;
use rustix::time::{ClockId, clock_gettime};
use serde_json::Value;

use crate::mutate::{self, MutationCounts};
use crate::structured::ValuePool;

/// The limit on the CPU time of one input.
const TIME_MAX: Duration = Duration::from_secs(10);
/// The limit on a target's peak memory, including its corpus.
const MEMORY_MAX_KB: u64 = 1 << 20;
/// A run stops after this many violations.
const VIOLATIONS_MAX: usize = 3;

/// How a target handled an input that caused no violation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Verdict {
    /// The input could not be decoded.
    Undecodable,
    /// The input was decoded and then rejected.
    Rejected,
    Accepted,
}

/// Checks one input, and returns `Err` with a description of any violation. The first argument is
/// the index of the seed that the input was derived from.
pub type CheckFn<'a> = dyn Fn(usize, &[u8]) -> Result<Verdict, String> + 'a;

/// Converts inputs to and from JSON values, so that single fields can be mutated.
pub struct JsonCodec<'a> {
    pub decode: &'a dyn Fn(&[u8]) -> Option<Value>,
    pub encode: &'a dyn Fn(Value) -> Option<Vec<u8>>,
}

/// A fuzz target: its valid inputs and the check to run on their mutations.
pub struct Target<'a> {
    /// The name of the test, which is printed in the command that reproduces a violation.
    pub name: &'static str,
    pub seeds: Vec<Vec<u8>>,
    /// If this is `None`, only byte-level mutations are used.
    pub codec: Option<JsonCodec<'a>>,
    /// The default number of mutated inputs, as used in CI.
    pub inputs: u64,
    pub check: &'a CheckFn<'a>,
}

#[derive(Default)]
struct RunStats {
    runs: u64,
    mutations: MutationCounts,
    verdicts: BTreeMap<Verdict, u64>,
    longest: Duration,
    violations: Vec<String>,
}

impl Target<'_> {
    /// Runs the target and panics on any violation. A full run also fails unless some mutations
    /// decode and some do not.
    pub fn run(&self) {
        // CPU time and peak memory are measured for the whole process.
        if passed_in_own_process() {
            return;
        }
        let started = now();
        let mut stats = RunStats::default();
        // Every unmodified seed must decode.
        for (seed_index, seed) in self.seeds.iter().enumerate() {
            let label = format!("seed value {seed_index}");
            let verdict = self.check_input(&mut stats, &label, seed_index, seed);
            if verdict == Some(Verdict::Undecodable) {
                stats
                    .violations
                    .push(format!("{label} is valid, but cannot be decoded"));
            }
        }
        // Check mutated inputs until both the input count and the minimum duration are reached.
        let pool = self.build_value_pool();
        let (from, input_count) = (
            env_number("FROM").unwrap_or(0),
            env_number("SEEDS").unwrap_or(self.inputs),
        );
        let hours = env_number("HOURS").unwrap_or(0);
        let min_duration = Duration::from_secs(hours * 3_600);
        let mut input_number = from;
        while (input_number - from < input_count || started.elapsed() < min_duration)
            && stats.violations.len() < VIOLATIONS_MAX
        {
            let (seed_index, bytes) =
                self.generate_input(input_number, &pool, &mut stats.mutations);
            let label = format!(
                "to reproduce: FROM={input_number} SEEDS=1 cargo test --test fuzz {}",
                self.name
            );
            self.check_input(&mut stats, &label, seed_index, &bytes);
            input_number += 1;
        }
        // Report the results.
        let memory = peak_memory_kb();
        self.print(&stats, started.elapsed(), memory);
        assert!(
            stats.violations.is_empty(),
            "{}",
            stats.violations.join("\n\n")
        );
        assert!(memory < MEMORY_MAX_KB, "peak memory was {memory} kB");
        let undecodable = stats
            .verdicts
            .get(&Verdict::Undecodable)
            .copied()
            .unwrap_or(0);
        if input_count >= self.inputs {
            assert!(undecodable > 0, "no mutation failed to decode");
            assert!(
                stats.runs - undecodable > self.seeds.len() as u64,
                "no mutation could be decoded"
            );
        }
    }

    /// Generates the input with this number deterministically. Returns the index of its seed and
    /// its bytes.
    fn generate_input(
        &self,
        number: u64,
        pool: &ValuePool,
        mutation_counts: &mut MutationCounts,
    ) -> (usize, Vec<u8>) {
        let mut random = Random::new(number);
        let seed_index = random.between(0, self.seeds.len() as u64 - 1) as usize;
        let mut original = &self.seeds[seed_index];
        if random.percent(20) {
            // Mutate a random seed but still report `seed_index`, so that the check gets an input
            // that does not fit its context, such as a log entry for another state.
            original = random.pick(&self.seeds).unwrap_or(original);
        }
        // Usually mutate one part of the decoded value, and otherwise the raw bytes.
        if let Some(codec) = &self.codec
            && random.percent(70)
            && let Some(mut value) = (codec.decode)(original)
        {
            pool.mutate(&mut random, &mut value);
            if let Some(bytes) = (codec.encode)(value) {
                *mutation_counts.entry("part").or_default() += 1;
                return (seed_index, bytes);
            }
        }
        (
            seed_index,
            mutate::bytes(&mut random, original, &self.seeds, mutation_counts),
        )
    }

    /// Collects the field values of all seeds, as replacements for structure-aware mutation.
    fn build_value_pool(&self) -> ValuePool {
        let Some(codec) = &self.codec else {
            return ValuePool::default();
        };
        ValuePool::from_values(self.seeds.iter().filter_map(|seed| (codec.decode)(seed)))
    }

    /// Checks one input and records the result. A panic or a timeout counts as a violation.
    fn check_input(
        &self,
        stats: &mut RunStats,
        label: &str,
        seed_index: usize,
        bytes: &[u8],
    ) -> Option<Verdict> {
        let started = cpu_time();
        let result = catch_unwind(AssertUnwindSafe(|| (self.check)(seed_index, bytes)));
        let elapsed = cpu_time() - started;
        stats.runs += 1;
        stats.longest = stats.longest.max(elapsed);
        let result = result.unwrap_or_else(|_| Err("panicked, see above".to_owned()));
        let result = match result {
            Ok(_) if elapsed > TIME_MAX => Err(format!("took {elapsed:?}")),
            result => result,
        };
        match result {
            Ok(verdict) => {
                *stats.verdicts.entry(verdict).or_default() += 1;
                Some(verdict)
            }
            Err(message) => {
                let shown = &bytes[..bytes.len().min(2_000)];
                let text = String::from_utf8_lossy(shown);
                stats.violations.push(format!(
                    "{}, from seed value {seed_index}: {message}\n{label}\n{text:?}\n{}",
                    self.name,
                    hex::encode(shown)
                ));
                None
            }
        }
    }

    /// Prints the summary line, in the format that `cargo xtask suites` parses.
    fn print(&self, stats: &RunStats, elapsed: Duration, memory_kb: u64) {
        let faults: Vec<String> = stats
            .mutations
            .iter()
            .map(|(kind, count)| format!("{kind}={count}"))
            .collect();
        let count_verdicts = |verdict| stats.verdicts.get(&verdict).copied().unwrap_or(0);
        println!(
            "net fuzz: runs={} violations={} seconds={} faults: {} covered: {} unread={} refused={} accepted={} \
             longest={}ms memory={}MB",
            stats.runs,
            stats.violations.len(),
            elapsed.as_secs(),
            faults.join(" "),
            self.name,
            count_verdicts(Verdict::Undecodable),
            count_verdicts(Verdict::Rejected),
            count_verdicts(Verdict::Accepted),
            stats.longest.as_millis(),
            memory_kb >> 10,
        );
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "only measures how long a run takes; no input depends on the clock"
)]
fn now() -> Instant {
    Instant::now()
}

/// Returns the CPU time that this process has used.
fn cpu_time() -> Duration {
    clock_gettime(ClockId::ProcessCPUTime).try_into().unwrap()
}

/// Returns the peak resident memory of this process.
fn peak_memory_kb() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
    let number = line.and_then(|line| line.split_whitespace().next());
    number.and_then(|text| text.parse().ok()).unwrap_or(0)
}
