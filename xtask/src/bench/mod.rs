//! `cargo xtask bench`: compares aegis-updates with etcd, `curl`, a manual update and fixed
//! targets, and prints a Markdown table.
//!
//! Each benchmark is an ignored test that prints `name=value` fields, which this module parses. All
//! figures come from one run on one machine. Absolute times depend on the machine, so each row is
//! judged by its ratio. The prefixes `P0` to `P7` group and sort the rows.

mod benchmarks;
mod etcd;

use std::time::Duration;

use etcd::Etcd;

use self::benchmarks::{Benchmarks, time_demo};
use crate::setup;
use crate::shell::{Failure, log};

/// Number of leader kills measured, for each of etcd and aegis-updates.
const KILLS: usize = 20;
const IDLE_S: u64 = 30;
/// How much longer than in a manual update a node may be out of the load balancer's rotation.
const OUT_OF_ROTATION_MARGIN_MS: f64 = 50.0;

/// One row of the table: a measurement and its baseline. Lower is better.
struct Row {
    label: &'static str,
    ours: f64,
    baseline: f64,
    baseline_name: &'static str,
    unit: &'static str,
    /// The highest acceptable ratio of `ours` to `baseline`.
    max_ratio: f64,
}

impl Row {
    /// Creates a row that shows a baseline but is judged against the absolute `target`.
    fn with_baseline(
        label: &'static str,
        ours: f64,
        (baseline, baseline_name): (f64, &'static str),
        target: f64,
        unit: &'static str,
    ) -> Self {
        Self {
            label,
            ours,
            baseline,
            baseline_name,
            unit,
            max_ratio: target / baseline,
        }
    }

    /// Creates a row that has no baseline and is compared with `target` only.
    fn with_target(label: &'static str, ours: f64, target: f64, unit: &'static str) -> Self {
        Self::with_baseline(label, ours, (target, "target"), target, unit)
    }
}

pub fn execute(arguments: &[String]) -> Result<(), Failure> {
    if !arguments.is_empty() {
        return Err(Failure("bench takes no arguments".to_owned()));
    }
    let build_env = setup::build_env()?;
    let suite = Benchmarks::build(&build_env)?;
    let mut rows = roll_rows(&suite)?;
    rows.extend(etcd_rows(&suite)?);
    rows.extend(growth_rows(&suite)?);
    rows.push(Row::with_target(
        "P7 demo from a fresh clone",
        time_demo(&build_env)?,
        120.0,
        "s",
    ));
    rows.sort_by_key(|row| row.label.get(..2));
    print!("{}", format_table(&rows));
    Ok(())
}

/// Measures a rolling update: each node's time out of rotation (`away`), and the release download
/// that hosts share with each other (`sharing`).
fn roll_rows(suite: &Benchmarks) -> Result<Vec<Row>, Failure> {
    let rotation_output = suite.run_daemon_benchmark("measure::away::away", ("N", "5"))?;
    let download_output =
        suite.run_daemon_benchmark("measure::sharing::sharing", ("MEGABYTES", "200"))?;
    let (manual, curl) = (
        find_value(&rotation_output, "by_hand_ms")?,
        find_value(&download_output, "plain_ms")?,
    );
    Ok(vec![
        Row::with_baseline(
            "P0 time out of rotation per node (median)",
            find_value(&rotation_output, "rolled_ms")?,
            (manual, "manual update"),
            manual + OUT_OF_ROTATION_MARGIN_MS,
            "ms",
        ),
        Row::with_target(
            "P1 overhead per node (median)",
            find_value(&rotation_output, "own_ms")?,
            50.0,
            "ms",
        ),
        Row::with_baseline(
            "P4 download of 200 MB to three hosts",
            find_value(&download_output, "shared_ms")?,
            (curl, "curl and sha256sum on three hosts"),
            // The target is 90% of curl's throughput.
            curl / 0.9,
            "ms",
        ),
        Row::with_target(
            "P4 share of the file read from the origin",
            100.0 * find_value(&download_output, "origin_sent")?,
            110.0,
            "%",
        ),
    ])
}

/// Measures writes, leader changes and idle cost, for both etcd and aegis-updates.
fn etcd_rows(suite: &Benchmarks) -> Result<Vec<Row>, Failure> {
    let mut etcd = Etcd::start()?;
    log("etcd: measuring idle cost, then failover");
    let (cpu, memory) = etcd.measure_idle(Duration::from_secs(IDLE_S))?;
    let failover = etcd.measure_failover(KILLS)?;
    let mut rows = commit_rows(&suite.run_commits(&etcd.leader_address()?)?)?;
    drop(etcd);
    let (kills, seconds) = (KILLS.to_string(), IDLE_S.to_string());
    let failover_output =
        suite.run_daemon_benchmark("measure::failover::failover", ("N", &kills))?;
    log(format!(
        "the `members` check blocked progress after {} of {KILLS} kills; P2 covers the others",
        find_value(&failover_output, "gated")?
    ));
    let handoff = suite.run_daemon_benchmark("measure::leadership::handoff", ("N", &kills))?;
    let idle = suite.run_daemon_benchmark("measure::idle::idle", ("SECONDS", &seconds))?;
    let follower_max = |name| {
        let followers = idle.lines().filter(|line| line.contains("leads=false"));
        followers
            .filter_map(|line| parse_field(line, name))
            .fold(f64::NAN, f64::max)
    };
    rows.extend([
        Row::with_baseline(
            "P2 leader kill to next entry (median)",
            find_value(&failover_output, "median_ms")?,
            (failover, "etcd"),
            700.0,
            "ms",
        ),
        Row::with_target(
            "P2 leader kill to next entry (maximum)",
            find_value(&failover_output, "max_ms")?,
            1_500.0,
            "ms",
        ),
        Row::with_target(
            "P2 planned handoff (median)",
            find_value(&handoff, "median_ms")?,
            50.0,
            "ms",
        ),
        Row::with_baseline(
            "P5 idle follower, share of one core",
            follower_max("core"),
            (cpu, "etcd"),
            0.5,
            "%",
        ),
        Row::with_baseline(
            "P5 idle follower, memory",
            follower_max("resident") / 1024.0,
            (memory / 1024.0, "etcd"),
            24.0,
            "MiB",
        ),
    ]);
    Ok(rows)
}

/// Measures how cost grows with the number of nodes and of past plans.
fn growth_rows(suite: &Benchmarks) -> Result<Vec<Row>, Failure> {
    let (nodes, history) = (
        suite.run_growth("growth::nodes")?,
        suite.run_growth("growth::history")?,
    );
    let per_node_row = |label, name: &str, unit| {
        let (few, many) = (
            find_value(&nodes, &format!("{name}_10"))?,
            find_value(&nodes, &format!("{name}_1000"))?,
        );
        Ok::<_, Failure>(Row::with_baseline(
            label,
            many,
            (few, "10 nodes"),
            // The cost per node may grow by 20% from 10 to 1,000 nodes.
            few * 1.2,
            unit,
        ))
    };
    Ok(vec![
        per_node_row("P6 1,000 nodes, log size per node", "bytes", "B")?,
        per_node_row("P6 1,000 nodes, CPU per node", "cpu_ms", "ms")?,
        Row::with_target(
            "P6 100,000 plans, status (p99)",
            find_value(&history, "status_ms")?,
            5.0,
            "ms",
        ),
        Row::with_target(
            "P6 100,000 plans, restart",
            find_value(&history, "restart_ms")?,
            2_000.0,
            "ms",
        ),
    ])
}

/// Builds the write throughput and latency rows from the output of `measure::commits`. Each writer
/// waits for one write to commit before it sends the next.
fn commit_rows(output: &str) -> Result<Vec<Row>, Failure> {
    let read_metric = |system: &str, writers: &str, name: &str| {
        let (system, writers) = (format!("who={system} "), format!("writers={writers} "));
        let mut lines = output.lines();
        let line = lines.find(|line| line.contains(&system) && line.contains(&writers));
        let missing = || {
            Failure(format!(
                "{name} is missing from the benchmark output:\n{output}"
            ))
        };
        line.and_then(|line| parse_field(line, name))
            .ok_or_else(missing)
    };
    let row = |label, writers, name, unit, max| {
        Ok::<_, Failure>(Row {
            label,
            ours: read_metric("ours", writers, name)?,
            baseline: read_metric("etcd", writers, name)?,
            baseline_name: "etcd",
            unit,
            max_ratio: max,
        })
    };
    // Convert a rate to time per write, so that lower is better in every row.
    let rate = |label, writers, min_speedup: f64| {
        let Row { ours, baseline, .. } = row(label, writers, "rate", "", 0.0)?;
        Ok::<_, Failure>(Row {
            label,
            ours: 1_000_000.0 / ours,
            baseline: 1_000_000.0 / baseline,
            baseline_name: "etcd",
            unit: "µs",
            max_ratio: 1.0 / min_speedup,
        })
    };
    Ok(vec![
        row("P3 one writer, latency (median)", "1", "p50_ms", "ms", 0.6)?,
        rate("P3 64 writers, time per write", "64", 3.0)?,
        row("P3 64 writers, latency (p99)", "64", "p99_ms", "ms", 1.0)?,
        rate("P3 256 writers, time per write", "256", 2.0)?,
        row("P3 256 writers, latency (p99)", "256", "p99_ms", "ms", 1.0)?,
    ])
}

fn find_value(text: &str, name: &str) -> Result<f64, Failure> {
    let value = text.lines().find_map(|line| parse_field(line, name));
    value.ok_or_else(|| {
        Failure(format!(
            "{name} is missing from the benchmark output:\n{text}"
        ))
    })
}

/// Parses the number in a field such as `name=12.5%`.
fn parse_field(line: &str, name: &str) -> Option<f64> {
    let mut words = line.split_whitespace();
    let value = words.find_map(|word| word.strip_prefix(name)?.strip_prefix('='))?;
    value.trim_end_matches('%').parse().ok()
}

fn format_table(rows: &[Row]) -> String {
    let mut text =
        "| Measurement | aegis-updates | Baseline | Ratio | Maximum ratio |\n|---|---|---|---|---|\n"
            .to_owned();
    for row in rows {
        let Row {
            label,
            ours,
            baseline,
            baseline_name,
            unit,
            max_ratio: max,
        } = row;
        let ratio = ours / baseline;
        let missed = if ratio > *max { ", missed" } else { "" };
        text += &format!(
            "| {label} | {ours:.1} {unit} | {baseline:.1} {unit} ({baseline_name}) | {ratio:.2} | {max:.2}{missed} |\n"
        );
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_fields_and_flags_missed_targets() {
        let line = "measure idle: n2 leads=false core=0.48% resident=18432 KiB";
        assert_eq!(parse_field(line, "core"), Some(0.48));
        assert_eq!(parse_field(line, "resident"), Some(18_432.0));
        assert_eq!(parse_field(line, "sident"), None);
        let row = |ours| Row {
            label: "this",
            ours,
            baseline: 2.0,
            baseline_name: "that",
            unit: "ms",
            max_ratio: 1.0,
        };
        let text = format_table(&[row(1.0), row(3.0)]);
        assert!(text.contains("| 0.50 | 1.00 |") && text.contains("| 1.50 | 1.00, missed |"));
    }
}
