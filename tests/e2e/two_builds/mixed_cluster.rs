//! A test cluster of real daemons, each of which can be switched between the released and the
//! current build of aegis-updates while a plan updates the databases. A failed assertion prints
//! every member's state and log.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use aegis_updates_model::base::version::Supported;
use aegis_updates_model::plans::strategy::OnNodeFailure;
use aegis_updates_testbed::api::ApiResponse;
use aegis_updates_testbed::cluster::{Cluster, Options};
use aegis_updates_testbed::stage::WAIT_TIMEOUT;
use aegis_updates_testbed::timings::Timings;
use aegis_updates_testbed::{scenarios, stage};
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::digests::STATE_PATH;
use super::raft_snapshot;

/// Time for a plan over all nodes on a busy machine, during which every daemon is replaced once.
const PLAN_TIMEOUT: Duration = Duration::from_secs(240);
const POLL_INTERVAL: Duration = Duration::from_millis(150);
/// How many lines of each daemon's log to print on a failure.
const LOG_TAIL_LINES: usize = 40;
const ACTIVE_STATUSES: [&str; 3] = ["InProgress", "Paused", "RollingBack"];

/// The newest cluster version that the current build supports.
pub const NEWEST_VERSION: u32 = Supported::THIS_BUILD.newest.0;

/// The build that each host runs, by node name.
pub type Builds = BTreeMap<String, Build>;

pub struct MixedCluster {
    pub cluster: Cluster,
    pub builds: watch::Sender<Builds>,
    /// The newest cluster version that the released build supports. The cluster starts at it.
    pub released_version: u32,
    /// The directory of the daemon's binary. An upgrade replaces the binary as a package does, so
    /// that the database supervisors switch to it too.
    install_dir: tempfile::TempDir,
    /// How many daemons have been replaced so far.
    pub replaced_daemons: usize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Build {
    /// The release that `RELEASED_BUILD` names.
    Released,
    /// The build under test.
    Current,
}

impl Build {
    pub fn program(self) -> PathBuf {
        match self {
            Self::Released => std::env::var_os("RELEASED_BUILD")
                .expect("run this test with `cargo xtask upgrade`")
                .into(),
            Self::Current => env!("CARGO_BIN_EXE_aegis-updates").into(),
        }
    }

    /// Atomically replaces the binary in `directory`, and returns its path.
    pub fn install(self, directory: &Path) -> PathBuf {
        let (new, path) = (directory.join("new"), directory.join("aegis-updates"));
        let copied = Command::new("cp").arg(self.program()).arg(&new).status();
        assert!(copied.unwrap().success());
        std::fs::rename(new, &path).unwrap();
        path
    }
}

impl MixedCluster {
    /// Forms a cluster with the released build.
    pub async fn form(timings: Timings) -> Self {
        let binary_dir = tempfile::tempdir().unwrap();
        let mut tools = stage::tools(timings);
        tools.updater = Build::Released.install(binary_dir.path());
        tools.environment = raft_snapshot::environment();
        let cluster = stage::form(tools, Options::default()).await;
        let formed = cluster.get("/cluster").await;
        let builds = cluster
            .names()
            .into_iter()
            .map(|name| (name, Build::Released));
        Self {
            builds: watch::Sender::new(builds.collect()),
            cluster,
            released_version: serde_json::from_value(formed["version"].clone()).unwrap(),
            install_dir: binary_dir,
            replaced_daemons: 0,
        }
    }

    /// Whether the current build supports a cluster version that the released build does not.
    /// If not, `cluster finalize` changes nothing and the API cannot tell the builds apart.
    pub fn has_newer_version(&self) -> bool {
        self.released_version < NEWEST_VERSION
    }

    /// Stops a host's daemon gracefully, and starts `build` in its place.
    pub async fn replace_daemon(&mut self, name: &str, build: Build) {
        self.stop(name).await;
        self.start(name, build).await;
        self.replaced_daemons += 1;
    }

    pub async fn stop(&mut self, name: &str) {
        let exit_status = self.cluster.host_mut(name).unwrap().stop().await.unwrap();
        let exit_status = format!("{exit_status}");
        // The daemon must exit cleanly.
        self.ensure(
            exit_status == "exit status: 0",
            &format!("{name} stopped with {exit_status}"),
        )
        .await;
    }

    /// Installs and starts `build` on a host. Returns once both the member and the leader report
    /// the cluster versions of that build.
    pub async fn start(&mut self, name: &str, build: Build) {
        build.install(self.install_dir.path());
        self.builds.send_modify(|builds| {
            builds.insert(name.to_owned(), build);
        });
        self.cluster.start_daemon(name).unwrap();
        let api_result = self.cluster.wait_for_api(name).await;
        let is_up = api_result.is_ok();
        self.ensure(is_up, &format!("{name} as {build:?}: {api_result:?}"))
            .await;
        let newest = match build {
            Build::Released => self.released_version,
            Build::Current => NEWEST_VERSION,
        };
        let member = self.address(name);
        let description = format!("{name} has rejoined with the {build:?} build");
        self.poll_until(WAIT_TIMEOUT, &description, async |mixed| {
            let local = mixed.request(&member, "GET", STATE_PATH, None).await?;
            let members = mixed
                .request(&member, "GET", "/cluster/members", None)
                .await?;
            // Until the leader hears from the new daemon, it reports what the previous one
            // supported. In `local`, the field `asked` describes the responding member.
            let mut members = members.body["members"].as_array()?.iter();
            let leader_knows =
                members.any(|entry| entry["node"] == name && entry["supports"]["newest"] == newest);
            (leader_knows && local.body["asked"]["supports"]["newest"] == newest).then_some(())
        })
        .await;
    }

    pub fn address(&self, name: &str) -> String {
        self.cluster.host(name).unwrap().ports.api.address()
    }

    /// Sends one request to one member.
    pub async fn request(
        &self,
        member: &str,
        method: &str,
        path: &str,
        body: Option<&Value>,
    ) -> Option<ApiResponse> {
        let pending = self.cluster.api.request(member, method, path, body, None);
        pending.await.ok()
    }

    /// Repeats a POST to one member until the response is not a 503.
    pub async fn post_until_available(&self, name: &str, path: &str, body: &Value) -> ApiResponse {
        let member = self.address(name);
        let description = format!("POST {path} at {name} returns a status other than 503");
        self.poll_until(WAIT_TIMEOUT, &description, async |mixed| {
            let response = mixed.request(&member, "POST", path, Some(body)).await?;
            (response.status.as_u16() != 503).then_some(response)
        })
        .await
    }

    /// Starts a plan for these nodes, and waits until one of them is being updated. Returns the
    /// plan's ID.
    pub async fn begin_plan(&mut self, version: &str, nodes: &[&str]) -> String {
        let (release, url) = self.cluster.publish_healthy(version, version).await;
        let mut body =
            scenarios::plan_body(&self.cluster, &release, &url, OnNodeFailure::RollbackNode);
        body["nodes"] = json!(nodes);
        let api = self.cluster.api.clone();
        let key = format!("create-{version}");
        let created = api.post("/plan", &body, &key, WAIT_TIMEOUT).await.unwrap();
        let plan = created["plan"]["id"].as_str().unwrap().to_owned();
        let execute = json!({ "plan_id": plan });
        self.poll_until(WAIT_TIMEOUT, "the plan is executed", async |mixed| {
            let member = &mixed.cluster.api.members[0];
            let response = mixed
                .request(member, "POST", "/execute", Some(&execute))
                .await?;
            // An earlier attempt may have started the plan although its response was lost.
            let already_started =
                response.body["code"] == "wrong_status" || response.body["code"] == "plan_live";
            (response.status.is_success() || already_started).then_some(())
        })
        .await;
        self.poll_until(WAIT_TIMEOUT, "a node is being updated", async |mixed| {
            let nodes = mixed.cluster.api.get("/nodes", WAIT_TIMEOUT).await.ok()?;
            let mut nodes = nodes["nodes"].as_array()?.iter();
            // `in_hand` is the API's name for a node that is being updated.
            nodes.any(|node| node["in_hand"] == true).then_some(())
        })
        .await;
        plan
    }

    pub async fn status(&self, plan: &str) -> Option<String> {
        let path = format!("/plans/{plan}");
        let response = self.cluster.api.get(&path, WAIT_TIMEOUT).await.ok()?;
        response["plan"]["status"].as_str().map(str::to_owned)
    }

    pub async fn wait_for_completion(&self, plan: &str) {
        let final_status = self
            .poll_until(PLAN_TIMEOUT, &format!("{plan} ends"), async |mixed| {
                let status = mixed.status(plan).await?;
                (!ACTIVE_STATUSES.contains(&status.as_str())).then_some(status)
            })
            .await;
        self.ensure(
            final_status == "Completed",
            &format!("{plan} ended {final_status}"),
        )
        .await;
    }

    /// Polls `condition` until it returns a value. Panics with diagnostics on a timeout.
    pub async fn poll_until<T>(
        &self,
        timeout: Duration,
        description: &str,
        mut condition: impl AsyncFnMut(&Self) -> Option<T>,
    ) -> T {
        let deadline = Instant::now() + timeout;
        loop {
            if let Some(value) = condition(self).await {
                return value;
            }
            if Instant::now() >= deadline {
                self.ensure(
                    false,
                    &format!("timed out after {timeout:?} waiting until {description}"),
                )
                .await;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Panics with `message` and diagnostics unless `condition` is true.
    pub async fn ensure(&self, condition: bool, message: &str) {
        if !condition {
            panic!("{message}\n{}", self.diagnostics().await);
        }
    }

    /// Returns every member's local state and the end of its log.
    async fn diagnostics(&self) -> String {
        let mut report = String::new();
        for host in &self.cluster.hosts {
            let member = host.ports.api.address();
            report += &format!("\n--- {} (pid {:?})\n", host.name, host.daemon_pid());
            for path in [
                STATE_PATH,
                "/nodes?consistency=local",
                "/plans?consistency=local",
            ] {
                let response = self.request(&member, "GET", path, None).await;
                let body = response.map(|response| response.body.to_string());
                report += &format!("GET {path}: {}\n", body.unwrap_or_default());
            }
            let log = std::fs::read_to_string(host.daemon_log()).unwrap_or_default();
            let lines: Vec<_> = log.lines().collect();
            report += &lines[lines.len().saturating_sub(LOG_TAIL_LINES)..].join("\n");
        }
        report
    }
}
