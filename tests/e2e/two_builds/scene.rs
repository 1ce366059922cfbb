//! A cluster whose daemons can be replaced by another build while plans run. A failed assertion
//! prints every member's state and log.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use aegis_updates_core::plans::strategy::OnNodeFailure;
use aegis_updates_testbed::api::Answer;
use aegis_updates_testbed::cluster::Cluster;
use aegis_updates_testbed::releases::Recipe;
use aegis_updates_testbed::stage::PATIENCE;
use aegis_updates_testbed::timings::Timings;
use aegis_updates_testbed::{acts, stage};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::digests::STATE;

/// Time for a plan over all nodes on a busy machine, during which every daemon is replaced once.
const PLAN_PATIENCE: Duration = Duration::from_secs(240);
const LAP: Duration = Duration::from_millis(150);
/// How many lines of each daemon's log to print on a failure.
const LAST_LINES: usize = 40;
const LIVE: [&str; 3] = ["InProgress", "Paused", "RollingBack"];

pub struct Scene {
    pub cluster: Cluster,
    /// The installed binary. An upgrade replaces it as a package does, so supervisors follow it.
    installed: tempfile::TempDir,
    /// How many daemons have been replaced so far.
    pub exchanged: usize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Build {
    Released,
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
    fn install(self, directory: &Path) -> PathBuf {
        let (new, path) = (directory.join("new"), directory.join("aegis-updates"));
        let copied = Command::new("cp").arg(self.program()).arg(&new).status();
        assert!(copied.unwrap().success());
        std::fs::rename(new, &path).unwrap();
        path
    }
}

impl Scene {
    /// Forms a cluster with the released build.
    pub async fn form(timings: Timings) -> Self {
        let installed = tempfile::tempdir().unwrap();
        let mut tools = stage::tools(timings);
        tools.updater = Build::Released.install(installed.path());
        let cluster = Cluster::form(tools, &Recipe::sound("1.0.0")).await.unwrap();
        Self {
            cluster,
            installed,
            exchanged: 0,
        }
    }

    /// Stops a host's daemon gracefully, and starts `build` in its place.
    pub async fn exchange(&mut self, name: &str, build: Build) {
        let ended = self.cluster.host_mut(name).unwrap().stop().await.unwrap();
        let ended = format!("{ended}");
        self.must(ended == "exit status: 0", &format!("{name} ended: {ended}"))
            .await;
        self.start(name, build).await;
        self.exchanged += 1;
    }

    /// Installs and starts `build` on a host. Returns once both the member and the leader report
    /// that build.
    pub async fn start(&mut self, name: &str, build: Build) {
        build.install(self.installed.path());
        self.cluster.start_daemon(name).unwrap();
        let answers = self.cluster.answers(name).await;
        let well = answers.is_ok();
        self.must(well, &format!("{name} as {build:?}: {answers:?}"))
            .await;
        let newest = match build {
            Build::Released => 1,
            Build::Current => 2,
        };
        let member = self.address(name);
        let what = format!("{name} is a member again, as {build:?}");
        self.until(PATIENCE, &what, async |scene| {
            let local = scene.ask(&member, "GET", STATE, None).await?;
            let members = scene.ask(&member, "GET", "/cluster/members", None).await?;
            // Until the leader hears from the new daemon, it reports what the previous one
            // supported.
            let mut members = members.body["members"].as_array()?.iter();
            let heard =
                members.any(|one| one["node"] == name && one["supports"]["newest"] == newest);
            (heard && local.body["asked"]["supports"]["newest"] == newest).then_some(())
        })
        .await;
    }

    pub fn address(&self, name: &str) -> String {
        self.cluster.host(name).unwrap().ports.api.address()
    }

    /// Sends one request to one member.
    pub async fn ask(
        &self,
        member: &str,
        method: &str,
        path: &str,
        body: Option<&Value>,
    ) -> Option<Answer> {
        let asked = self.cluster.api.at(member, method, path, body, None);
        asked.await.ok()
    }

    /// Repeats a POST to one member until the response is not a 503.
    pub async fn settled(&self, name: &str, path: &str, body: &Value) -> Answer {
        let member = self.address(name);
        let what = format!("POST {path} at {name} is answered");
        self.until(PATIENCE, &what, async |scene| {
            let answer = scene.ask(&member, "POST", path, Some(body)).await?;
            (answer.status.as_u16() != 503).then_some(answer)
        })
        .await
    }

    /// Starts a plan for these nodes, and waits until one of them is being updated.
    pub async fn begin_plan(&mut self, version: &str, nodes: &[&str]) -> String {
        let published = self.cluster.publish(&Recipe::sound(version), version).await;
        let (release, url) = published.unwrap();
        let mut body = acts::body(&self.cluster, &release, &url, OnNodeFailure::RollbackNode);
        body["nodes"] = json!(nodes);
        let api = self.cluster.api.clone();
        let key = format!("create-{version}");
        let created = api.post("/plan", &body, &key, PATIENCE).await.unwrap();
        let plan = created["plan"]["id"].as_str().unwrap().to_owned();
        let execute = json!({ "plan_id": plan });
        self.until(PATIENCE, "the plan is executed", async |scene| {
            let member = &scene.cluster.api.members[0];
            let answer = scene
                .ask(member, "POST", "/execute", Some(&execute))
                .await?;
            let live = answer.body["code"] == "wrong_status" || answer.body["code"] == "plan_live";
            (answer.status.is_success() || live).then_some(())
        })
        .await;
        self.until(PATIENCE, "a node is being updated", async |scene| {
            let nodes = scene.cluster.api.get("/nodes", PATIENCE).await.ok()?;
            let mut nodes = nodes["nodes"].as_array()?.iter();
            nodes.any(|node| node["in_hand"] == true).then_some(())
        })
        .await;
        plan
    }

    pub async fn status(&self, plan: &str) -> Option<String> {
        let path = format!("/plans/{plan}");
        let shown = self.cluster.api.get(&path, PATIENCE).await.ok()?;
        shown["plan"]["status"].as_str().map(str::to_owned)
    }

    pub async fn completes(&self, plan: &str) {
        let ended = self
            .until(PLAN_PATIENCE, &format!("{plan} ends"), async |scene| {
                let status = scene.status(plan).await?;
                (!LIVE.contains(&status.as_str())).then_some(status)
            })
            .await;
        self.must(ended == "Completed", &format!("{plan} ended {ended}"))
            .await;
    }

    /// Polls `question` until it returns a value. Panics with diagnostics on a timeout.
    pub async fn until<T>(
        &self,
        patience: Duration,
        what: &str,
        mut question: impl AsyncFnMut(&Self) -> Option<T>,
    ) -> T {
        let end = Instant::now() + patience;
        loop {
            if let Some(answer) = question(self).await {
                return answer;
            }
            if Instant::now() >= end {
                self.must(
                    false,
                    &format!("timed out after {patience:?} waiting until {what}"),
                )
                .await;
            }
            sleep(LAP).await;
        }
    }

    /// Panics with diagnostics unless `holds` is true.
    pub async fn must(&self, holds: bool, what: &str) {
        if !holds {
            panic!("{what}\n{}", self.said().await);
        }
    }

    /// Returns every member's local state and the end of its log.
    async fn said(&self) -> String {
        let mut told = String::new();
        for host in &self.cluster.hosts {
            let member = host.ports.api.address();
            told += &format!("\n--- {} (pid {:?})\n", host.name, host.daemon_pid());
            for path in [
                STATE,
                "/nodes?consistency=local",
                "/plans?consistency=local",
            ] {
                let answer = self.ask(&member, "GET", path, None).await;
                let body = answer.map(|answer| answer.body.to_string());
                told += &format!("GET {path}: {}\n", body.unwrap_or_default());
            }
            let log = std::fs::read_to_string(host.daemon_log()).unwrap_or_default();
            let lines: Vec<_> = log.lines().collect();
            told += &lines[lines.len().saturating_sub(LAST_LINES)..].join("\n");
        }
        told
    }
}
