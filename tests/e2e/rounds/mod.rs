//! Randomized fault-injection rounds.
//!
//! Each round updates three databases under traffic while one fault is injected. The release, the
//! fault and its timing are derived from the round's number. External observers write a trace,
//! which is checked against the invariants both in memory and after it is read back from its file.
//!
//! `ROUNDS=n FROM=number` runs `n` rounds from that number. By default, two dissimilar rounds run.

mod approved;
mod evidence;
pub mod ground;
mod links;
pub mod machine;
mod members;
mod orders;
pub mod play;
pub mod script;
pub mod strike;
mod upkeep;
mod way_out;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use aegis_updates_core::plans::progress::Step;
use aegis_updates_testbed::haproxy::Haproxy;
use aegis_updates_testbed::rules;
use aegis_updates_testbed::tape::Tape;
use ground::{Ground, TIMINGS};
use play::play;
use script::{BAD, Kind, Script, TROUBLES, Trouble};
use tokio::time::Instant;

/// The default rounds: a partition while a good release rolls, and a killed daemon while a bad
/// release fails.
const ORDINARY: [u64; 2] = [3, 286];
/// A single cause can produce hundreds of violations.
const VIOLATIONS_SHOWN: usize = 5;
/// The number of rounds that covers every pair of fault and step. A run this long must inject each
/// fault at least `MIN_INJECTIONS` times. The minimum is low because a bad release may end the plan
/// before the step is reached.
const ROUNDS_THAT_COVER: usize = 198;
const TROUBLES_MIN: usize = 3;

#[tokio::test(flavor = "multi_thread")]
async fn rounds() {
    let seeds = match number("ROUNDS") {
        Some(count) => {
            let from = number("FROM").unwrap_or(0);
            (from..from + count).collect()
        }
        None => ORDINARY.to_vec(),
    };
    let haproxy = Haproxy::is_here();
    let mut tally = Tally::default();
    let begun = Instant::now();
    let mut present: Option<(Ground, bool)> = None;
    for seed in seeds {
        let mut script = Script::of(seed);
        println!("{script}");
        if let Some(tool) = machine::lacks(script.trouble) {
            println!("  left out: needs {tool}");
            *tally.faults.entry("left_out").or_default() += 1;
            continue;
        }
        if script.haproxy && !haproxy {
            println!("  behind the tests' own balancer, HAProxy skipped: needs haproxy");
            script.haproxy = false;
        }
        // Daemons that HAProxy has polled warn when it is gone, so a round without it needs a new
        // cluster.
        let mut ground = match present.take_if(|(_, asked)| script.haproxy || !*asked) {
            Some((ground, _)) => ground,
            None => Ground::new(TIMINGS).await,
        };
        let bad = one(&mut ground, &script, &mut tally).await;
        // A database that ignores SIGTERM would block every later round.
        let stubborn = script.release == Kind::IgnoreTerm;
        // The plan skipped the node that rejoined as a new member, so it runs a different release.
        let uneven = script.trouble == Trouble::OldId;
        if bad.is_empty() && !stubborn && !uneven {
            present = Some((ground, script.haproxy));
        } else if !bad.is_empty() {
            let directory = ground.cluster.keep().display();
            println!(
                "  kept: {directory}\n  again: ROUNDS=1 FROM={seed} cargo nextest run --test daemons rounds::rounds --no-capture"
            );
        }
        tally.violations.extend(bad);
    }
    tally.print(begun.elapsed().as_secs());
    let lacking = tally.lacking();
    assert!(tally.violations.is_empty(), "{:#?}", tally.violations);
    assert!(tally.runs > 0);
    assert!(
        lacking.is_empty(),
        "faults injected too rarely: {lacking:?}"
    );
}

/// Runs one round and returns its violations.
async fn one(ground: &mut Ground, script: &Script, tally: &mut Tally) -> Vec<String> {
    let played = play(ground, script).await;
    let path = record_path(script.seed);
    played.tape.write(&path).unwrap();
    let mut bad = played.troubles;
    bad.extend(rules::violations(&played.tape));
    if judged_from_file(&path) != rules::violations(&played.tape) {
        bad.push(format!(
            "{} is judged otherwise from its file",
            path.display()
        ));
    }
    let bad: Vec<String> = bad
        .into_iter()
        .map(|violation| format!("round {}: {violation}", script.seed))
        .collect();
    println!("  {:?}, {} violations", played.statuses, bad.len());
    let shown = bad.iter().take(VIOLATIONS_SHOWN);
    shown.for_each(|violation| println!("  {violation}"));
    tally.runs += 1;
    if played.struck {
        tally
            .pairs
            .insert((script.trouble.name(), script.step.name()));
        *tally.faults.entry(script.trouble.name()).or_default() += 1;
    } else {
        *tally.faults.entry("not_reached").or_default() += 1;
    }
    *tally
        .covered
        .entry(format!("{:?}", script.release))
        .or_default() += 1;
    if script.maintained {
        *tally.covered.entry("approved".to_owned()).or_default() += 1;
    }
    if script.haproxy {
        *tally.covered.entry("haproxy".to_owned()).or_default() += 1;
    }
    for what in played.tape.lines.iter().filter_map(upkeep::counted) {
        *tally.covered.entry(what.to_owned()).or_default() += 1;
    }
    for status in played.statuses {
        *tally.covered.entry(status.replace(' ', "_")).or_default() += 1;
    }
    bad
}

/// Returns the violations in a saved trace, as `cargo xtask demo --check` would.
pub fn judged_from_file(path: &Path) -> Vec<String> {
    rules::violations(&Tape::read(path).unwrap())
}

fn record_path(seed: u64) -> PathBuf {
    let directory = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join("rounds");
    std::fs::create_dir_all(&directory).unwrap();
    directory.join(format!("round-{seed}.jsonl"))
}

pub fn number(variable: &str) -> Option<u64> {
    let text = std::env::var(variable).ok()?;
    Some(text.parse().unwrap())
}

#[derive(Default)]
struct Tally {
    runs: usize,
    violations: Vec<String>,
    faults: BTreeMap<&'static str, usize>,
    covered: BTreeMap<String, usize>,
    /// The pairs of fault and step that were injected.
    pairs: BTreeSet<(&'static str, &'static str)>,
}

impl Tally {
    /// Returns the faults that this machine supports but that were injected too rarely. Empty for a
    /// short run.
    fn lacking(&self) -> Vec<&'static str> {
        if self.runs < ROUNDS_THAT_COVER {
            return Vec::new();
        }
        println!("at least: every trouble {TROUBLES_MIN} times");
        let come = |trouble: &Trouble| self.faults.get(trouble.name()).copied().unwrap_or(0);
        let lacking = TROUBLES
            .iter()
            .filter(|trouble| machine::lacks(**trouble).is_none() && come(trouble) < TROUBLES_MIN);
        lacking.map(|trouble| trouble.name()).collect()
    }

    fn print(&self, seconds: u64) {
        let list = |counts: Vec<(String, usize)>| {
            let words = counts.iter().map(|(name, count)| format!("{name}={count}"));
            words.collect::<Vec<_>>().join(" ")
        };
        let faults = self.faults.iter();
        let faults = faults.map(|(name, count)| ((*name).to_owned(), *count));
        let mut covered = self.covered.clone();
        covered.insert("pairs".to_owned(), self.pairs.len());
        println!(
            "net daemons: runs={} violations={} seconds={seconds} faults: {} covered: {}",
            self.runs,
            self.violations.len(),
            list(faults.collect()),
            list(covered.into_iter().collect())
        );
    }
}

#[test]
fn consecutive_rounds_meet_every_pair_and_most_upgrades_go_back() {
    let count = TROUBLES.len() * Step::OF_ROLL.len();
    let rounds: Vec<Script> = (0..count as u64).map(Script::of).collect();
    let pairs: BTreeSet<_> = rounds
        .iter()
        .map(|round| (round.trouble, round.step.name()))
        .collect();
    assert_eq!(pairs.len(), count);
    let back = rounds.iter().filter(|round| round.back).count();
    assert!(back * 2 > count, "{back} of {count}");
    assert!(ORDINARY.iter().all(|seed| !Script::of(*seed).haproxy));
    assert!(Script::of(ORDINARY[0]).maintained);
    assert!(rounds.iter().any(|round| round.irreversible));
    for kind in BAD {
        assert!(rounds.iter().any(|round| round.release == kind), "{kind:?}");
    }
}
