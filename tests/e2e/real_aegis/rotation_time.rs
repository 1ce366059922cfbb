//! Measures how long the shipped HAProxy configuration keeps a real Aegis node out of rotation under
//! writes, in a roll and in a rollback that converts no data. `script` has the baselines. `N` sets
//! the number of rounds, and `BASELINES` lists other builds to measure in the same rounds.

mod audit_log;
mod conversion;
pub(super) mod data;
mod direct;
mod one_node;
mod pm2;
mod profile;
mod script;
mod secrets;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use aegis_updates_testbed::journal::Journal;
use aegis_updates_testbed::releases::Release;
use aegis_updates_testbed::stage::{self, run_cli_ok};
use aegis_updates_testbed::timings::Timings;
use aegis_updates_testbed::variables::env_number;
use futures_util::future::{join, join_all};
use tokio::time::{Instant, sleep, timeout};

use self::pm2::Pm2;
use self::profile::{record_effects, record_rollback_forecast, record_steps};
use super::traffic::{Client, Model, Traffic};
use super::{NEW, OLD, assert_nothing_missing, prebuilt_server, seed};
use crate::balancers::haproxy::ShippedHaproxy;
use crate::measure::median;

const POLL_INTERVAL: Duration = Duration::from_millis(20);
const TIMEOUT: Duration = Duration::from_secs(600);

/// Durations in milliseconds, by what was measured.
type Samples = BTreeMap<String, Vec<u64>>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Size {
    /// Every node has a few records.
    Small,
    /// The first node has 300 MB, and only that node is updated.
    Large,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Manager {
    /// The built-in supervisor, or the script itself.
    Own,
    Pm2,
}

impl Size {
    /// Returns the models that receive writes, SQL first. Documents would need a conversion, and
    /// each write to a large model would rewrite 100 MB.
    const fn models(self) -> &'static [Model] {
        match self {
            Self::Small => &[Model::Sql, Model::Keys, Model::TimeSeries, Model::Graph],
            Self::Large => &[Model::Sql, Model::TimeSeries],
        }
    }

    const fn updated_nodes(self) -> usize {
        match self {
            Self::Small => 3,
            Self::Large => 1,
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a benchmark: cargo xtask measure away"]
async fn small() {
    measure(Size::Small, Manager::Own, env_number("N").unwrap_or(2)).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a benchmark: cargo xtask measure away-large"]
async fn large() {
    measure(Size::Large, Manager::Own, env_number("N").unwrap_or(3)).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a benchmark: cargo xtask measure away-pm2"]
async fn small_under_pm2() {
    measure(Size::Small, Manager::Pm2, env_number("N").unwrap_or(2)).await;
}

/// Returns the builds to measure, each after the prefix of its figures.
fn builds() -> Vec<(String, PathBuf)> {
    let mut builds = vec![(String::new(), stage::updater())];
    if let Some(baselines) = std::env::var_os("BASELINES") {
        for path in std::env::split_paths(&baselines) {
            builds.push((format!("{}_", path.file_name().unwrap().display()), path));
        }
    }
    builds
}

fn add_samples(samples: &mut Samples, prefix: &str, of_build: Samples) {
    for (name, values) in of_build {
        samples
            .entry(format!("{prefix}{name}"))
            .or_default()
            .extend(values);
    }
}

async fn measure(size: Size, manager: Manager, rounds: u64) {
    let [old, new] = [OLD, NEW].map(prebuilt_server);
    let mut samples = Samples::new();
    for _ in 0..rounds {
        for (prefix, updater) in builds() {
            let mut of_build = Samples::new();
            roll_and_roll_back(&updater, size, manager, &old, &new, &mut of_build).await;
            add_samples(&mut samples, &prefix, of_build);
        }
        script::run(size, manager, &old, &new, &mut samples).await;
    }
    let benchmark = match manager {
        Manager::Own => format!("away {size:?}"),
        Manager::Pm2 => format!("away-pm2 {size:?}"),
    };
    print_medians(&benchmark, &samples);
    for name in ["roll", "rollback"] {
        print_ratios(&benchmark, &samples, name, &format!("{name}_copying"));
        print_accuracy(
            &benchmark,
            &samples,
            &format!("{name}_forecast"),
            &format!("{name}_held"),
        );
    }
    print_accuracy(
        &benchmark,
        &samples,
        "rollback_early_forecast",
        "rollback_held",
    );
    print_accuracy(&benchmark, &samples, "rollback_estimate", "rollback_total");
}

/// Prints a forecast beside the real time, and whether it is within a factor of 1.5, or a second.
fn print_accuracy(benchmark: &str, samples: &Samples, forecast: &str, real: &str) {
    let median_of = |name: &str| samples.get(name).cloned().map(median);
    let Some((forecast_ms, real_ms)) = median_of(forecast).zip(median_of(real)) else {
        println!("measure {benchmark}: {forecast} or {real} was not recorded");
        return;
    };
    let ratio = forecast_ms as f64 / real_ms as f64;
    let is_accurate = ratio.max(ratio.recip()) <= 1.5 || forecast_ms.abs_diff(real_ms) <= 1_000;
    println!(
        "measure {benchmark}: {forecast}_ms={forecast_ms} {real}_ms={real_ms} ratio={ratio:.2} accurate={is_accurate}"
    );
}

fn print_ratios(benchmark: &str, samples: &Samples, name: &str, script: &str) {
    let script = median(samples[script].clone()) as f64;
    for (prefix, _) in builds() {
        let ours = median(samples[&format!("{prefix}{name}")].clone()) as f64;
        println!(
            "measure {benchmark}: {prefix}{name}_ratio={:.2}",
            ours / script
        );
    }
}

fn print_medians(benchmark: &str, samples: &Samples) {
    for (name, values) in samples {
        let median = median(values.clone());
        println!("measure {benchmark}: {name}_ms={median} from {values:?}");
    }
}

/// Runs `update`, which brings `nodes` to `version`. Records each node's time out of rotation and
/// the total under `name`.
async fn time_update(
    balancer: &ShippedHaproxy,
    nodes: &[Client],
    version: &str,
    name: &str,
    update: impl Future<Output = ()>,
    samples: &mut Samples,
) {
    let time_node = async |index: usize| {
        let server = format!("n{}", index + 1);
        loop {
            let mut times = Vec::new();
            for expected in [false, true] {
                while balancer.is_in_rotation(&server).await != Some(expected) {
                    sleep(POLL_INTERVAL).await;
                }
                times.push(Instant::now());
            }
            let duration_ms = (times[1] - times[0]).as_millis() as u64;
            if data::wait_until_healthy(&nodes[index].address).await == version {
                return duration_ms;
            }
            // A node that stalls while it saves its data fails HAProxy's health check.
            println!(
                "measure {name}: {server} was also out for {duration_ms} ms before its update"
            );
        }
    };
    let started = Instant::now();
    let timed = join(update, join_all((0..nodes.len()).map(time_node)));
    let ((), durations) = timeout(TIMEOUT, timed).await.expect(name);
    samples
        .entry(name.to_owned())
        .or_default()
        .extend(durations);
    samples
        .entry(format!("{name}_total"))
        .or_default()
        .push(started.elapsed().as_millis() as u64);
}

/// Uses the default settings. Only the soak period, which is spent in rotation, is omitted.
async fn roll_and_roll_back(
    updater: &Path,
    size: Size,
    manager: Manager,
    old: &Release,
    new: &Release,
    samples: &mut Samples,
) {
    let mut tools = stage::tools(Timings::DEMO);
    tools.updater = updater.to_owned();
    let mut cluster = stage::cluster_of(tools, old).await;
    stage::observe(&cluster).await;
    let _pm2 = match manager {
        Manager::Own => None,
        Manager::Pm2 => Some(Pm2::take_over(&mut cluster).await),
    };
    let (release, url) = cluster.publish_existing(new).await.unwrap();
    let mut roll: Vec<&str> = vec!["--yes", "roll", NEW, "--soak", "0s"];
    roll.extend(["--url", url.as_str(), "--sha256", release.sha256.as_str()]);
    roll.extend(["--accept-loss", "moved-writes"]);
    if size == Size::Large {
        let source = cluster.directory().join("generated");
        data::write_large(&source);
        data::load(&cluster, &source).await;
        roll.extend(["--nodes", "n1"]);
    }
    let balancer = ShippedHaproxy::for_cluster(&cluster, "balancer").await;
    let nodes: Vec<_> = cluster.databases().into_values().map(Client::new).collect();
    let mut written = seed(&nodes, &size.models()[1..]).await;
    let mut journal = Journal::new(cluster.api.clone());
    let traffic = Traffic::start(Client::new(balancer.port.address()), size.models(), 1000);
    let updated = &nodes[..size.updated_nodes()];
    let rollback = vec!["--yes", "rollback"];
    for (name, version, arguments) in [("roll", NEW, roll), ("rollback", OLD, rollback)] {
        data::wait_until_idle(data::database_pid(&cluster.hosts[0])).await;
        if name == "rollback" {
            record_rollback_forecast(&cluster, samples).await;
        }
        let began = jiff::Timestamp::now();
        let update = run_cli_ok(&cluster, "n1", &arguments);
        time_update(&balancer, updated, version, name, update, samples).await;
        record_steps(&mut journal, name, samples).await;
        record_effects(&cluster, began, name, samples);
    }
    traffic.finish(&mut written).await;
    if size == Size::Large {
        data::assert_large(&nodes[0]).await;
        // A save can outlast Aegis's replication timeout, and the peer then repeats its statement.
        written.remove(&Model::Sql);
    }
    assert_nothing_missing(&nodes, &written, "after the rollback").await;
}
