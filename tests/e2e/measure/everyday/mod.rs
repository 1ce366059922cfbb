//! Compares the cost of each everyday command on a usual cluster and on one with ten times the history.
//!
//! The goal is that CPU time and memory at most double, unless the command's result grows by more. The
//! two clusters take turns, because the machine's speed varies. `N` sets the number of rounds.

mod commands;
mod history;
mod runner;

use aegis_updates_testbed::variables::env_number;
use tokio::time::Instant;

use self::history::History;
use self::runner::{Cost, Interface, Runner};
use super::median;

const SCALE: usize = 10;
const RATIO_MAX: f64 = 2.0;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a measurement: `cargo xtask measure everyday`"]
async fn everyday() {
    let began = Instant::now();
    let (usual, large) = tokio::join!(History::build(1), History::build(SCALE));
    let build_s = began.elapsed().as_secs();
    let mut runners: [Runner; 2] = tokio::join!(Runner::new(usual), Runner::new(large)).into();
    let [usual_idle, large_idle] = runners.each_ref().map(|it| it.idle_rate * 100.0);
    println!("measure everyday: build_s={build_s} idle_core={usual_idle:.1}%/{large_idle:.1}%");

    let cli = commands::CLI.iter().map(|it| (Interface::Cli, it));
    let http = commands::HTTP.iter().map(|it| (Interface::Http, it));
    let mut missed = Vec::new();
    for (interface, command) in http.chain(cli) {
        if !compare(&mut runners, interface, command).await {
            missed.push(command);
        }
    }
    assert!(missed.is_empty(), "these miss the goal: {missed:?}");
}

/// Prints the command's ratios and its figures as `usual/large`, and returns whether it meets the goal.
async fn compare(runners: &mut [Runner; 2], interface: Interface, command: &str) -> bool {
    let [usual, large] = runners;
    let sizes = [
        usual.sizes(interface, command).await,
        large.sizes(interface, command).await,
    ];
    let mut costs = [Vec::new(), Vec::new()];
    for _ in 0..env_number("N").unwrap_or(3) {
        costs[0].push(usual.cost(interface, command).await);
        costs[1].push(large.cost(interface, command).await);
    }
    let medians = |figure: fn(&Cost) -> u64| {
        let costs = costs.each_ref();
        costs.map(|rounds| median(rounds.iter().map(figure).collect()))
    };
    let result_bytes = sizes.each_ref().map(|it| it.result_bytes);
    let cli_kib = sizes.each_ref().map(|it| it.cli_kib);
    let daemon_kib = medians(|it| it.daemon_kib);
    let cpu = ratio(medians(|it| it.cli_us + it.daemons_us));
    let memory = ratio(cli_kib).max(ratio(daemon_kib));
    let result = ratio(result_bytes);
    let meets_goal = cpu.max(memory) <= RATIO_MAX.max(result);
    let figures = [
        ("cli_us", medians(|it| it.cli_us)),
        ("daemons_us", medians(|it| it.daemons_us)),
        ("cli_kib", cli_kib),
        ("daemon_kib", daemon_kib),
        ("result_bytes", result_bytes),
    ];
    let figures = figures.map(|(name, [usual, large])| format!("{name}={usual}/{large}"));
    println!(
        "measure everyday: {} cpu={cpu:.2} memory={memory:.2} result={result:.2} `{command}` {}",
        if meets_goal { "ok  " } else { "MISS" },
        figures.join(" ")
    );
    meets_goal
}

fn ratio([usual, large]: [u64; 2]) -> f64 {
    large as f64 / usual.max(1) as f64
}
