//! `cargo xtask bench`: compares aegis-updates with etcd, `curl`, a manual update and fixed
//! targets, and prints a Markdown table.
//!
//! All figures come from one run on one machine. Absolute times depend on the machine, so each row
//! is judged by its ratio. The prefixes `P0` to `P7` group and sort the rows.

mod etcd;
mod ours;

use std::time::Duration;

use etcd::Etcd;
use ours::{Tests, demo_s};

use crate::setup;
use crate::step::{Failure, say};

/// Number of leader kills measured, for each of etcd and aegis-updates.
const KILLS: usize = 20;
const IDLE_S: u64 = 30;
/// How much longer than in a manual update a node may be out of rotation.
const AWAY_MORE_MS: f64 = 50.0;

/// One row of the table: a measurement and its baseline. Lower is better.
struct Row {
    what: &'static str,
    ours: f64,
    theirs: f64,
    beside: &'static str,
    unit: &'static str,
    /// The highest acceptable ratio of `ours` to `baseline`.
    most: f64,
}

impl Row {
    /// Creates a row that shows a baseline but is judged against the absolute `target`.
    fn up_to(
        what: &'static str,
        ours: f64,
        (theirs, beside): (f64, &'static str),
        bar: f64,
        unit: &'static str,
    ) -> Self {
        Self {
            what,
            ours,
            theirs,
            beside,
            unit,
            most: bar / theirs,
        }
    }

    /// Creates a row that has no baseline and is compared with `target` only.
    fn alone(what: &'static str, ours: f64, bar: f64, unit: &'static str) -> Self {
        Self::up_to(what, ours, (bar, "target"), bar, unit)
    }
}

pub fn verb(arguments: &[String]) -> Result<(), Failure> {
    if !arguments.is_empty() {
        return Err(Failure("bench takes no arguments".to_owned()));
    }
    let ready = setup::ready()?;
    let tests = Tests::built(&ready)?;
    let mut rows = rolls(&tests)?;
    rows.extend(beside_etcd(&tests)?);
    rows.extend(growth(&tests)?);
    rows.push(Row::alone(
        "P7 demo from a fresh clone",
        demo_s(&ready)?,
        120.0,
        "s",
    ));
    rows.sort_by_key(|row| row.what.get(..2));
    print!("{}", table(&rows));
    Ok(())
}

fn rolls(tests: &Tests) -> Result<Vec<Row>, Failure> {
    let away = tests.of_daemons("measure::away::away", ("N", "5"))?;
    let shared = tests.of_daemons("measure::sharing::sharing", ("MEGABYTES", "200"))?;
    let (by_hand, curl) = (value(&away, "by_hand_ms")?, value(&shared, "plain_ms")?);
    Ok(vec![
        Row::up_to(
            "P0 time out of rotation per node (median)",
            value(&away, "rolled_ms")?,
            (by_hand, "manual update"),
            by_hand + AWAY_MORE_MS,
            "ms",
        ),
        Row::alone(
            "P1 overhead per node (median)",
            value(&away, "own_ms")?,
            50.0,
            "ms",
        ),
        Row::up_to(
            "P4 download of 200 MB to three hosts",
            value(&shared, "shared_ms")?,
            (curl, "curl and sha256sum on three hosts"),
            curl / 0.9,
            "ms",
        ),
        Row::alone(
            "P4 share of the file read from the origin",
            100.0 * value(&shared, "origin_sent")?,
            110.0,
            "%",
        ),
    ])
}

fn beside_etcd(tests: &Tests) -> Result<Vec<Row>, Failure> {
    let mut etcd = Etcd::start()?;
    say("etcd: measuring idle cost, then failover");
    let (cpu, memory) = etcd.idle(Duration::from_secs(IDLE_S))?;
    let failover = etcd.failovers(KILLS)?;
    let mut rows = commits(&tests.commits(&etcd.leads_at()?)?)?;
    drop(etcd);
    let (kills, seconds) = (KILLS.to_string(), IDLE_S.to_string());
    let killed = tests.of_daemons("measure::failover::failover", ("N", &kills))?;
    say(format!(
        "the `members` check blocked progress after {} of {KILLS} kills; P2 covers the others",
        value(&killed, "gated")?
    ));
    let handed = tests.of_daemons("measure::leadership::handoff", ("N", &kills))?;
    let idle = tests.of_daemons("measure::idle::idle", ("SECONDS", &seconds))?;
    let most = |name| {
        let followers = idle.lines().filter(|line| line.contains("leads=false"));
        followers
            .filter_map(|line| number(line, name))
            .fold(f64::NAN, f64::max)
    };
    rows.extend([
        Row::up_to(
            "P2 leader kill to next entry (median)",
            value(&killed, "median_ms")?,
            (failover, "etcd"),
            700.0,
            "ms",
        ),
        Row::alone(
            "P2 leader kill to next entry (maximum)",
            value(&killed, "max_ms")?,
            1_500.0,
            "ms",
        ),
        Row::alone(
            "P2 planned handoff (median)",
            value(&handed, "median_ms")?,
            50.0,
            "ms",
        ),
        Row::up_to(
            "P5 idle follower, share of one core",
            most("core"),
            (cpu, "etcd"),
            0.5,
            "%",
        ),
        Row::up_to(
            "P5 idle follower, memory",
            most("resident") / 1024.0,
            (memory / 1024.0, "etcd"),
            24.0,
            "MiB",
        ),
    ]);
    Ok(rows)
}

fn growth(tests: &Tests) -> Result<Vec<Row>, Failure> {
    let (nodes, history) = (
        tests.growth("growth::nodes")?,
        tests.growth("growth::history")?,
    );
    let each = |what, name: &str, unit| {
        let (few, many) = (
            value(&nodes, &format!("{name}_10"))?,
            value(&nodes, &format!("{name}_1000"))?,
        );
        Ok::<_, Failure>(Row::up_to(what, many, (few, "10 nodes"), few * 1.2, unit))
    };
    Ok(vec![
        each("P6 1,000 nodes, log size per node", "bytes", "B")?,
        each("P6 1,000 nodes, CPU per node", "cpu_ms", "ms")?,
        Row::alone(
            "P6 100,000 plans, status (p99)",
            value(&history, "status_ms")?,
            5.0,
            "ms",
        ),
        Row::alone(
            "P6 100,000 plans, restart",
            value(&history, "restart_ms")?,
            2_000.0,
            "ms",
        ),
    ])
}

/// Builds the write throughput and latency rows from the output of `measure::commits`. Each writer
/// waits for one write to commit before it sends the next.
fn commits(told: &str) -> Result<Vec<Row>, Failure> {
    let found = |who: &str, writers: &str, name: &str| {
        let (who, writers) = (format!("who={who} "), format!("writers={writers} "));
        let mut lines = told.lines();
        let line = lines.find(|line| line.contains(&who) && line.contains(&writers));
        let missing = || {
            Failure(format!(
                "{name} is missing from the benchmark output:\n{told}"
            ))
        };
        line.and_then(|line| number(line, name)).ok_or_else(missing)
    };
    let row = |what, writers, name, unit, most| {
        Ok::<_, Failure>(Row {
            what,
            ours: found("ours", writers, name)?,
            theirs: found("etcd", writers, name)?,
            beside: "etcd",
            unit,
            most,
        })
    };
    // Convert a rate to time per write, so that lower is better in every row.
    let rate = |what, writers, least: f64| {
        let Row { ours, theirs, .. } = row(what, writers, "rate", "", 0.0)?;
        Ok::<_, Failure>(Row {
            what,
            ours: 1_000_000.0 / ours,
            theirs: 1_000_000.0 / theirs,
            beside: "etcd",
            unit: "µs",
            most: 1.0 / least,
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

fn value(text: &str, name: &str) -> Result<f64, Failure> {
    let found = text.lines().find_map(|line| number(line, name));
    found.ok_or_else(|| {
        Failure(format!(
            "{name} is missing from the benchmark output:\n{text}"
        ))
    })
}

/// Parses the number in a field such as `name=12.5%`.
fn number(line: &str, name: &str) -> Option<f64> {
    let mut words = line.split_whitespace();
    let value = words.find_map(|word| word.strip_prefix(name)?.strip_prefix('='))?;
    value.trim_end_matches('%').parse().ok()
}

fn table(rows: &[Row]) -> String {
    let mut text =
        "| Measurement | aegis-updates | Baseline | Ratio | Maximum ratio |\n|---|---|---|---|---|\n"
            .to_owned();
    for row in rows {
        let Row {
            what,
            ours,
            theirs,
            beside,
            unit,
            most,
        } = row;
        let ratio = ours / theirs;
        let missed = if ratio > *most { ", missed" } else { "" };
        text += &format!(
            "| {what} | {ours:.1} {unit} | {theirs:.1} {unit} ({beside}) | {ratio:.2} | {most:.2}{missed} |\n"
        );
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_number_is_read_and_a_missed_bar_is_named() {
        let line = "measure idle: n2 leads=false core=0.48% resident=18432 KiB";
        assert_eq!(number(line, "core"), Some(0.48));
        assert_eq!(number(line, "resident"), Some(18_432.0));
        assert_eq!(number(line, "sident"), None);
        let row = |ours| Row {
            what: "this",
            ours,
            theirs: 2.0,
            beside: "that",
            unit: "ms",
            most: 1.0,
        };
        let text = table(&[row(1.0), row(3.0)]);
        assert!(text.contains("| 0.50 | 1.00 |") && text.contains("| 1.50 | 1.00, missed |"));
    }
}
