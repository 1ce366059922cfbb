//! Runs one fuzz target: first on every seed (a valid input), then on mutations of the seeds.
//!
//! Each mutated input is derived from its number alone, so a violation can print the command that
//! reproduces it. A run ends with one line of statistics.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::{Duration, Instant};

use aegis_updates_testbed::simulation::random::Random;
use serde_json::Value;

use crate::mutate::{self, Kinds};
use crate::number;
use crate::shape::Pool;

/// The time limit for one input. It is far above the normal time, even on a busy machine.
const TIME_MAX: Duration = Duration::from_secs(10);
/// The limit on a target's peak memory, including its corpus.
const MEMORY_MAX_KB: u64 = 1 << 20;
/// A run stops after this many violations.
const SHOWN_MAX: usize = 3;

/// How a target handled an input that caused no violation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Verdict {
    /// The input could not be decoded.
    Unread,
    /// The input was decoded and then rejected.
    Refused,
    Accepted,
}

/// Checks one input, and returns `Err` with a description of any violation. The first argument is
/// the index of the seed that the input was derived from.
pub type Judge<'a> = dyn Fn(usize, &[u8]) -> Result<Verdict, String> + 'a;

/// Converts inputs to and from JSON values, so that single fields can be mutated.
pub struct Shape<'a> {
    pub read: &'a dyn Fn(&[u8]) -> Option<Value>,
    pub write: &'a dyn Fn(Value) -> Option<Vec<u8>>,
}

/// A fuzz target: its valid inputs and the check to run on their mutations.
pub struct Target<'a> {
    /// The name of the test, which is printed in the command that reproduces a violation.
    pub name: &'static str,
    pub seeds: Vec<Vec<u8>>,
    pub shape: Option<Shape<'a>>,
    /// The default number of mutated inputs, as used in CI.
    pub inputs: u64,
    pub judge: &'a Judge<'a>,
}

#[derive(Default)]
struct Met {
    runs: u64,
    kinds: Kinds,
    verdicts: BTreeMap<Verdict, u64>,
    longest: Duration,
    wrong: Vec<String>,
}

impl Target<'_> {
    /// Runs the target and panics on any violation. A full run also fails unless some mutations
    /// decode and some do not.
    pub fn run(&self) {
        let began = now();
        let mut met = Met::default();
        for (base, seed) in self.seeds.iter().enumerate() {
            let label = format!("seed value {base}");
            let verdict = self.put(&mut met, &label, base, seed);
            if verdict == Some(Verdict::Unread) {
                met.wrong
                    .push(format!("{label} is valid, but cannot be decoded"));
            }
        }
        let pool = self.pool();
        let (from, inputs) = (number("FROM", 0), number("SEEDS", self.inputs));
        let hours = number("HOURS", 0);
        let end = Duration::from_secs(hours * 3_600);
        let mut input = from;
        while (input - from < inputs || began.elapsed() < end) && met.wrong.len() < SHOWN_MAX {
            let (base, bytes) = self.input(input, &pool, &mut met.kinds);
            let label = format!(
                "again: FROM={input} SEEDS=1 cargo nextest run --features testing --test fuzz {}",
                self.name
            );
            self.put(&mut met, &label, base, &bytes);
            input += 1;
        }
        let memory = peak_memory_kb();
        self.print(&met, began.elapsed(), memory);
        assert!(met.wrong.is_empty(), "{}", met.wrong.join("\n\n"));
        assert!(memory < MEMORY_MAX_KB, "peak memory was {memory} kB");
        let unread = met.verdicts.get(&Verdict::Unread).copied().unwrap_or(0);
        if inputs >= self.inputs {
            assert!(unread > 0, "no mutation failed to decode");
            assert!(
                met.runs - unread > self.seeds.len() as u64,
                "no mutation could be decoded"
            );
        }
    }

    /// Generates the input with this number deterministically. Returns the index of its seed and
    /// its bytes.
    fn input(&self, number: u64, pool: &Pool, kinds: &mut Kinds) -> (usize, Vec<u8>) {
        let mut random = Random::new(number);
        let base = random.between(0, self.seeds.len() as u64 - 1) as usize;
        let mut of = &self.seeds[base];
        if random.percent(20) {
            // Mutate a different seed, so that the input does not match the context of `base`.
            of = random.pick(&self.seeds).unwrap_or(of);
        }
        if let Some(shape) = &self.shape
            && random.percent(70)
            && let Some(mut value) = (shape.read)(of)
        {
            pool.change(&mut random, &mut value);
            if let Some(bytes) = (shape.write)(value) {
                *kinds.entry("part").or_default() += 1;
                return (base, bytes);
            }
        }
        (base, mutate::bytes(&mut random, of, &self.seeds, kinds))
    }

    fn pool(&self) -> Pool {
        let Some(shape) = &self.shape else {
            return Pool::default();
        };
        Pool::of(self.seeds.iter().filter_map(|seed| (shape.read)(seed)))
    }

    /// Checks one input and records the result. A panic or a timeout counts as a violation.
    fn put(&self, met: &mut Met, label: &str, base: usize, bytes: &[u8]) -> Option<Verdict> {
        let began = now();
        let judged = catch_unwind(AssertUnwindSafe(|| (self.judge)(base, bytes)));
        let took = began.elapsed();
        met.runs += 1;
        met.longest = met.longest.max(took);
        let judged = judged.unwrap_or_else(|_| Err("panicked, see above".to_owned()));
        let judged = match judged {
            Ok(_) if took > TIME_MAX => Err(format!("took {took:?}")),
            judged => judged,
        };
        match judged {
            Ok(verdict) => {
                *met.verdicts.entry(verdict).or_default() += 1;
                Some(verdict)
            }
            Err(why) => {
                let shown = &bytes[..bytes.len().min(2_000)];
                let text = String::from_utf8_lossy(shown);
                met.wrong.push(format!(
                    "{}, from seed value {base}: {why}\n{label}\n{text:?}\n{}",
                    self.name,
                    hex::encode(shown)
                ));
                None
            }
        }
    }

    fn print(&self, met: &Met, took: Duration, memory_kb: u64) {
        let faults: Vec<String> = met
            .kinds
            .iter()
            .map(|(kind, count)| format!("{kind}={count}"))
            .collect();
        let of = |verdict| met.verdicts.get(&verdict).copied().unwrap_or(0);
        println!(
            "net fuzz: runs={} violations={} seconds={} faults: {} covered: {} unread={} refused={} accepted={} \
             longest={}ms memory={}MB",
            met.runs,
            met.wrong.len(),
            took.as_secs(),
            faults.join(" "),
            self.name,
            of(Verdict::Unread),
            of(Verdict::Refused),
            of(Verdict::Accepted),
            met.longest.as_millis(),
            memory_kb >> 10,
        );
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "how long an input takes is what is measured; no input depends on it"
)]
fn now() -> Instant {
    Instant::now()
}

/// Returns the peak resident memory of this process.
fn peak_memory_kb() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
    let number = line.and_then(|line| line.split_whitespace().next());
    number.and_then(|text| text.parse().ok()).unwrap_or(0)
}
