//! `cargo xtask bench`: compares aegis-updates with etcd and with scripted runbooks, and prints the
//! table in `docs/reference/benchmarks.md`.
//!
//! Each benchmark is an ignored test that prints `name=value` fields, which this module parses. All
//! figures come from one run on one machine. Absolute times depend on the machine, so each row also
//! has a ratio.

mod benchmarks;

use self::benchmarks::Benchmarks;
use crate::shell::Failure;
use crate::{lab, packages, setup};

const IDLE_S: u64 = 30;
const ROTATION_TESTS: &str = "real_aegis::rotation_time";

/// One row of the table: a measurement and its baseline. Lower is better.
struct Row {
    label: String,
    ours: f64,
    baseline: f64,
    baseline_name: &'static str,
    unit: &'static str,
}

pub fn execute(arguments: &[String]) -> Result<(), Failure> {
    if !arguments.is_empty() {
        return Err(Failure("bench takes no arguments".to_owned()));
    }
    packages::install_missing(&[
        ("etcd", "etcd-server"),
        ("etcdctl", "etcd-client"),
        lab::PYTHON_REQUESTS,
    ])?;
    let suite = Benchmarks::build(&setup::test_env()?)?;
    let mut rows = vec![etcd_roll_row(&suite)?];
    rows.extend(failover_rows(&suite)?);
    rows.extend(cost_rows(&suite)?);
    rows.extend(direct_client_rows(&suite)?);
    // These free gigabytes of memory, after which a virtual machine can stall any sync for 200 ms.
    rows.extend(conversion_rows(&suite)?);
    rows.extend(rotation_rows(&suite)?);
    print!("{}", format_table(&rows));
    // This fails if there is an election.
    suite.run_daemon_benchmark(
        "measure::leadership::calm",
        &[("MINUTES", "2"), ("BUSY", "8")],
    )?;
    println!("\nNo election in 2 minutes with 8 busy threads and constant disk syncs.");
    Ok(())
}

/// Measures an Aegis node's time out of rotation. Each case has a row for each baseline script.
fn rotation_rows(suite: &Benchmarks) -> Result<Vec<Row>, Failure> {
    let mut rows = Vec::new();
    for (test, size) in [("small", "little data"), ("large", "300 MB")] {
        let output = suite.run_daemon_benchmark(&format!("{ROTATION_TESTS}::{test}"), &[])?;
        for plan in ["roll", "rollback"] {
            for (script, baseline_name) in [("copying", "copying script"), ("bare", "bare script")]
            {
                rows.push(Row {
                    label: format!("Time out of rotation in a {plan}, {size}"),
                    ours: find_value(&output, &format!("{plan}_ms"))?,
                    baseline: find_value(&output, &format!("{plan}_{script}_ms"))?,
                    baseline_name,
                    unit: "ms",
                });
            }
        }
    }
    let output =
        suite.run_daemon_benchmark(&format!("{ROTATION_TESTS}::secrets::thousand"), &[])?;
    rows.push(Row {
        label: "Time behind the fence, 1,000 secrets".to_owned(),
        ours: find_value(&output, "roll_ms")?,
        baseline: find_value(&output, "roll_script_ms")?,
        baseline_name: "script",
        unit: "ms",
    });
    Ok(rows)
}

/// Measures what clients see without a load balancer. The daemon treats connections from a peer's
/// address differently from others, so each kind has its own rows.
fn direct_client_rows(suite: &Benchmarks) -> Result<Vec<Row>, Failure> {
    let output = suite.run_daemon_benchmark(&format!("{ROTATION_TESTS}::direct::clients"), &[])?;
    let mut rows = Vec::new();
    for plan in ["roll", "rollback"] {
        for (source, clients) in [("own", "own address"), ("peer", "a peer's address")] {
            for (label, field, unit) in [
                ("Failed requests", "failed", "requests"),
                ("Longest wait", "longest_ms", "ms"),
            ] {
                rows.push(Row {
                    label: format!("{label} in a {plan}, no balancer, from {clients}"),
                    ours: find_value(&output, &format!("{plan}_{source}_{field}"))?,
                    baseline: find_value(&output, &format!("{plan}_bare_{source}_{field}"))?,
                    baseline_name: "bare script",
                    unit,
                });
            }
        }
    }
    Ok(rows)
}

/// Measures how the cost of a conversion grows with the number of documents.
fn conversion_rows(suite: &Benchmarks) -> Result<Vec<Row>, Failure> {
    let run = |count: u32| {
        let test = format!("{ROTATION_TESTS}::conversion::documents_{count}");
        suite.run_daemon_benchmark(&test, &[])
    };
    let (few, many) = (run(10_000)?, run(100_000)?);
    let row = |label: &str, name: &str, divisor: f64, unit| {
        Ok::<_, Failure>(Row {
            label: format!("Conversion of 100,000 documents, {label}"),
            ours: find_value(&many, name)? / divisor,
            baseline: find_value(&few, name)? / divisor,
            baseline_name: "10,000 documents",
            unit,
        })
    };
    Ok(vec![
        row("time", "rollback_step_BackingUp_ms", 1_000.0, "s")?,
        row("peak memory", "peak_kib", 1024.0, "MiB")?,
    ])
}

fn etcd_roll_row(suite: &Benchmarks) -> Result<Row, Failure> {
    let etcd = suite.run_daemon_benchmark("measure::etcd_roll::etcd_roll", &[])?;
    Ok(Row {
        label: "Longest write pause in an etcd roll".to_owned(),
        ours: find_value(&etcd, "rolled_us")? / 1_000.0,
        baseline: find_value(&etcd, "scripted_us")? / 1_000.0,
        baseline_name: "script",
        unit: "ms",
    })
}

fn failover_rows(suite: &Benchmarks) -> Result<Vec<Row>, Failure> {
    let ours = suite.run_daemon_benchmark("measure::write_outage::ours", &[])?;
    let etcd = suite.run_daemon_benchmark("measure::write_outage::etcd", &[])?;
    let rows = [
        ("Leader frozen, until the next write", "frozen_ms"),
        ("Leader killed, until the next write", "killed_ms"),
    ];
    let row = |(label, name)| {
        let values = (find_value(&ours, name)?, find_value(&etcd, name)?);
        Ok(Row::against_etcd(label, values, "ms"))
    };
    rows.into_iter().map(row).collect()
}

/// Measures idle cost, growth with the number of nodes, and write throughput.
fn cost_rows(suite: &Benchmarks) -> Result<Vec<Row>, Failure> {
    let commits = suite.run_commits()?;
    let run_idle =
        |test: &str| suite.run_daemon_benchmark(test, &[("SECONDS", &IDLE_S.to_string())]);
    let etcd = run_idle("measure::idle::etcd")?;
    let ours = run_idle("measure::idle::idle")?;
    let follower_max = |idle: &str, name: &str| {
        let followers = idle.lines().filter(|line| line.contains("leads=false"));
        followers
            .filter_map(|line| parse_field(line, name))
            .fold(f64::NAN, f64::max)
    };
    let memory = (
        follower_max(&ours, "resident") / 1024.0,
        follower_max(&etcd, "resident") / 1024.0,
    );
    let growth = suite.run_growth()?;
    let growth_row = |label: &str, name: &str, unit| {
        Ok::<_, Failure>(Row {
            label: label.to_owned(),
            ours: find_value(&growth, &format!("{name}_1000"))?,
            baseline: find_value(&growth, &format!("{name}_10"))?,
            baseline_name: "10 nodes",
            unit,
        })
    };
    // A rate becomes the time per write, so that lower is better in every row.
    let write_us = |system: &str| {
        let prefix = format!("who={system} ");
        let mut lines = commits.lines();
        let line = lines.find(|line| line.contains(&prefix) && line.contains("writers=64 "));
        find_value(line.unwrap_or_default(), "rate").map(|rate| 1_000_000.0 / rate)
    };
    let writes = (write_us("ours")?, write_us("etcd")?);
    Ok(vec![
        Row::against_etcd(
            "Idle follower, share of one core",
            (follower_max(&ours, "core"), follower_max(&etcd, "core")),
            "%",
        ),
        Row::against_etcd("Idle follower, resident memory", memory, "MiB"),
        growth_row("CPU per node in a roll of 1,000 nodes", "cpu_ms", "ms")?,
        growth_row("Log size per node in a roll of 1,000 nodes", "bytes", "B")?,
        Row::against_etcd("Time per Raft write, 64 writers", writes, "µs"),
    ])
}

impl Row {
    fn against_etcd(label: &str, (ours, baseline): (f64, f64), unit: &'static str) -> Self {
        Self {
            label: label.to_owned(),
            ours,
            baseline,
            baseline_name: "etcd",
            unit,
        }
    }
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
        "| Measurement | aegis-updates | Baseline | Ratio |\n|---|---|---|---|\n".to_owned();
    for row in rows {
        let Row {
            label,
            ours,
            baseline,
            baseline_name,
            unit,
        } = row;
        let ratio = ours / baseline;
        text += &format!(
            "| {label} | {ours:.1} {unit} | {baseline:.1} {unit} ({baseline_name}) | {ratio:.2} |\n"
        );
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_fields_and_formats_ratios() {
        let line = "measure idle: n2 leads=false core=0.48% resident=18432 KiB";
        assert_eq!(parse_field(line, "core"), Some(0.48));
        assert_eq!(parse_field(line, "resident"), Some(18_432.0));
        assert_eq!(parse_field(line, "sident"), None);
        let row = |ours| Row {
            label: "this".to_owned(),
            ours,
            baseline: 2.0,
            baseline_name: "that",
            unit: "ms",
        };
        let text = format_table(&[row(1.0), row(3.0)]);
        assert!(text.contains("| 0.50 |\n") && text.contains("| 1.50 |\n"));
    }
}
