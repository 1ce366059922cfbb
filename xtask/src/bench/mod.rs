//! `cargo xtask bench`: this program beside what people know, on this machine and in one run. What is compared is a ratio;
//! the times themselves belong to the machine.

mod etcd;
mod ours;

use std::time::Duration;

use etcd::Etcd;
use ours::{Tests, demo_s};

use crate::setup;
use crate::step::{Failure, say};

/// Leaders that are killed, of either.
const KILLS: usize = 20;
const IDLE_S: u64 = 30;
/// Than a careful person needs, a node may be away longer in a roll.
const AWAY_MORE_MS: f64 = 50.0;

/// One line of the table.
struct Row {
    what: &'static str,
    ours: f64,
    theirs: f64,
    beside: &'static str,
    unit: &'static str,
    /// Ours may be so many times theirs.
    most: f64,
}

impl Row {
    /// `bar`: ours may be so much, whatever theirs is.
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

    /// Where nobody else does the same.
    fn alone(what: &'static str, ours: f64, bar: f64, unit: &'static str) -> Self {
        Self::up_to(what, ours, (bar, "the bar"), bar, unit)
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
        "P7 the demo from a fresh clone",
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
            "P0 a node out of the balancer (median)",
            value(&away, "rolled_ms")?,
            (by_hand, "a careful person"),
            by_hand + AWAY_MORE_MS,
            "ms",
        ),
        Row::alone(
            "P1 our own time for a node (median)",
            value(&away, "own_ms")?,
            50.0,
            "ms",
        ),
        Row::up_to(
            "P4 200 MB until three hosts hold it",
            value(&shared, "shared_ms")?,
            (curl, "three curl and sha256sum"),
            curl / 0.9,
            "ms",
        ),
        Row::alone(
            "P4 read at the origin",
            100.0 * value(&shared, "origin_sent")?,
            110.0,
            "%",
        ),
    ])
}

fn beside_etcd(tests: &Tests) -> Result<Vec<Row>, Failure> {
    let mut etcd = Etcd::start()?;
    say("etcd: idle, then its leaders are killed");
    let (cpu, memory) = etcd.idle(Duration::from_secs(IDLE_S))?;
    let failover = etcd.failovers(KILLS)?;
    let mut rows = commits(&tests.commits(&etcd.leads_at()?)?)?;
    drop(etcd);
    let (kills, seconds) = (KILLS.to_string(), IDLE_S.to_string());
    let killed = tests.of_daemons("measure::failover::failover", ("N", &kills))?;
    say(format!(
        "after {} of {KILLS} kills the gate `members` allowed no progress; P2 is of the others",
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
            "P2 leader killed, until the next entry (median)",
            value(&killed, "median_ms")?,
            (failover, "etcd"),
            700.0,
            "ms",
        ),
        Row::alone(
            "P2 the same, slowest",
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
            "P5 idle follower, of a core",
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
        each("P6 1,000 nodes, log for each", "bytes", "B")?,
        each("P6 1,000 nodes, CPU for each", "cpu_ms", "ms")?,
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

/// Writes in a second, and how long one takes, by writers that wait for each.
fn commits(told: &str) -> Result<Vec<Row>, Failure> {
    let found = |who: &str, writers: &str, name: &str| {
        let (who, writers) = (format!("who={who} "), format!("writers={writers} "));
        let mut lines = told.lines();
        let line = lines.find(|line| line.contains(&who) && line.contains(&writers));
        let missing = || Failure(format!("no {name} was measured:\n{told}"));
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
    // Of a rate the ratio is turned round: more is better.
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
        row("P3 one writer, a write (median)", "1", "p50_ms", "ms", 0.6)?,
        rate("P3 64 writers, time for each write", "64", 3.0)?,
        row(
            "P3 64 writers, slowest of a hundred",
            "64",
            "p99_ms",
            "ms",
            1.0,
        )?,
        rate("P3 256 writers, time for each write", "256", 2.0)?,
        row(
            "P3 256 writers, slowest of a hundred",
            "256",
            "p99_ms",
            "ms",
            1.0,
        )?,
    ])
}

fn value(text: &str, name: &str) -> Result<f64, Failure> {
    let found = text.lines().find_map(|line| number(line, name));
    found.ok_or_else(|| Failure(format!("no {name} was measured:\n{text}")))
}

/// Of `name=12.5%`.
fn number(line: &str, name: &str) -> Option<f64> {
    let mut words = line.split_whitespace();
    let value = words.find_map(|word| word.strip_prefix(name)?.strip_prefix('='))?;
    value.trim_end_matches('%').parse().ok()
}

fn table(rows: &[Row]) -> String {
    let mut text =
        "| what | aegis-updates | beside it | ratio | at most |\n|---|---|---|---|---|\n"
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
