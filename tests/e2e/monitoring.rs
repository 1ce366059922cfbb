//! Tests the metrics of a failed rolling update. A real Prometheus scrapes all daemons, and every
//! panel of the bundled Grafana dashboard must return data.

use std::fs;
use std::process::{Child, Command, Stdio};

use aegis_updates_testbed::cluster::Cluster;
use aegis_updates_testbed::releases::Recipe;
use aegis_updates_testbed::stage;
use aegis_updates_testbed::stage::WAIT_TIMEOUT;
use aegis_updates_testbed::support::http::request;
use aegis_updates_testbed::support::ports::{Port, lease};
use aegis_updates_testbed::support::wait::{wait_for, wait_until};
use serde_json::Value;

use crate::inputs::run_cases;

const DASHBOARD: &str = include_str!("../../deploy/grafana/aegis-updates.json");

/// A running Prometheus server. Dropping it kills the process.
pub struct Prometheus {
    process: Child,
    pub address: String,
    _port: Port,
}

impl Prometheus {
    /// Starts a Prometheus that scrapes the cluster.
    pub fn start(cluster: &Cluster) -> Self {
        let probes = cluster.hosts.iter().map(|host| host.ports.probes.address());
        let targets: Vec<String> = probes.map(|address| format!("\"{address}\"")).collect();
        // Also scrape the file `numbers` on the origin, in which a test can publish its own
        // metrics.
        let origin = cluster.origin.as_ref().unwrap().url("");
        let origin = origin.trim_start_matches("http://").trim_end_matches('/');
        let config = format!(
            "global: {{ scrape_interval: 250ms, scrape_timeout: 250ms }}\nscrape_configs:\n  - job_name: aegis-updates\n    \
             static_configs: [ {{ targets: [{}] }} ]\n  - job_name: numbers\n    metrics_path: /numbers\n    \
             static_configs: [ {{ targets: [\"{origin}\"] }} ]\n",
            targets.join(", ")
        );
        let directory = cluster.directory().join("prometheus");
        fs::create_dir(&directory).unwrap();
        fs::write(directory.join("prometheus.yml"), config).unwrap();
        let port = lease();
        let address = port.address();
        let mut command = Command::new("prometheus");
        command.current_dir(&directory);
        command.arg(format!("--web.listen-address={address}"));
        command.args(["--config.file=prometheus.yml", "--storage.tsdb.path=data"]);
        command.stdout(Stdio::null()).stderr(Stdio::null());
        let process = command.spawn().expect("this test needs Prometheus");
        Self {
            process,
            address,
            _port: port,
        }
    }

    /// Returns the number of series that the query matched at any time in the last ten minutes.
    async fn series_count(&self, query: &str) -> usize {
        let range_query = format!("last_over_time(({query})[10m:250ms])");
        let range_query: String =
            url::form_urlencoded::byte_serialize(range_query.as_bytes()).collect();
        let path = format!("/api/v1/query?query={range_query}");
        let response = request("GET", &self.address, &path, None).await;
        let response = response.map(|response| response.json()).unwrap_or_default();
        response["data"]["result"].as_array().map_or(0, Vec::len)
    }
}

impl Drop for Prometheus {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Prometheus: cargo xtask test --real"]
async fn every_dashboard_panel_has_data_after_rollback() {
    let cluster = stage::cluster().await;
    stage::observe(&cluster).await;
    let prometheus = Prometheus::start(&cluster);
    let all_healthy_query = "sum(aegis_updates_node_healthy) == 3";
    wait_for(
        WAIT_TIMEOUT,
        "Prometheus has scraped every daemon",
        async || (prometheus.series_count(all_healthy_query).await == 1).then_some(()),
    )
    .await;
    // Roll a release that never becomes healthy.
    let bad = Recipe::faulty("1.1.0", "never-healthy");
    let failed_roll = stage::roll(&cluster, "n2", &bad, &["--verify-deadline", "8s"]).await;
    // Exit code 11: the update was rolled back.
    assert_eq!(failed_roll.status.code(), Some(11), "{failed_roll:?}");

    // Each of these conditions must have held at some time during the roll.
    for query in [
        "aegis_updates_rollback_total{class=\"health_gate_failed\"} == 1",
        "aegis_updates_step_duration_seconds{step=\"Verifying\"} > 0",
        "aegis_updates_node_drained == 1",
        "aegis_updates_token_expiry_seconds > 86400",
        "aegis_updates_artifact_bytes_total{source=\"origin\"} > 1e6",
        "aegis_updates_artifact_bytes_total{source=\"member\"} > 1e6",
    ] {
        wait_until(WAIT_TIMEOUT, query, async || {
            prometheus.series_count(query).await > 0
        })
        .await;
    }
    let lint = format!(
        "curl -sf {}/metrics -o metrics; promtool check metrics < metrics",
        cluster.hosts[0].ports.probes.address()
    );
    run_cases(&cluster, &[("promtool", &lint)]).await;

    let dashboard: Value = serde_json::from_str(DASHBOARD).unwrap();
    for panel in dashboard["panels"].as_array().unwrap() {
        let query = panel["targets"][0]["expr"].as_str().unwrap();
        wait_for(WAIT_TIMEOUT, query, async || {
            (prometheus.series_count(query).await > 0).then_some(())
        })
        .await;
    }
}
