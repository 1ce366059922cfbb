//! Truncates, corrupts and deletes each file of a real daemon. Either the daemon recovers, or it
//! and `doctor` name the file and the commands in the runbook repair it. The database keeps running.
//!
//! `FLIPS=n` tests `n` positions in each file, and follows the runbook in every case. By default,
//! a file outside RocksDB that needs a new membership is repaired once and otherwise put back.

use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use aegis_updates_host_os::proc;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_testbed::cluster::Cluster;
use aegis_updates_testbed::cluster::host::Host;
use aegis_updates_testbed::stage::{self, WAIT_TIMEOUT};
use aegis_updates_testbed::tally::Tally;
use aegis_updates_testbed::variables::env_number;
use serde_json::Value;
use tokio::process::Command;
use tokio::time::{Instant, sleep};

use crate::fail_points::control;
use crate::helpers::host;

const RUNBOOK: &str = include_str!("../../docs/runbooks/damaged-file.md");
const REJOIN: &str = "replace-the-membership";
const NODE: &str = "n3";
const HEALTHY_NODE: &str = "n1";
const MARKER: &str = "../*.aegis-updates-cluster";
const POLL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Harm {
    Truncate,
    Corrupt,
    Delete,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    /// The daemon recovers. The files of the row that exist are damaged together.
    Harmless,
    /// Any harm is named.
    Required,
    /// Any harm but deletion is named.
    Optional,
    /// Like `Optional`, but an idle host has no such file, so the test writes one.
    Occasional,
    /// Deletion is named. Other harm can hit unused bytes, or look like a power cut.
    Store,
}

/// Paths in the data directory. A `*` matches part of a file name.
const TABLE: &[(Kind, &[&str])] = &[
    (
        Kind::Harmless,
        &[
            "address.json",
            "balancers.json",
            "boot.json",
            "manager.json",
            "artifacts/*",
            "ledger/executor.lock",
            "ledger/ledger.json.mirror",
            "raft/db/IDENTITY",
            "raft/db/LOCK",
            "raft/db/LOG*",
            "raft/db/OPTIONS-*",
            "raft/images/*",
            "supervisor/database.json",
            "supervisor/data-location.json",
            "supervisor/*.log",
            "data-checks/*.lock",
            "*.log",
        ],
    ),
    (Kind::Optional, &[MARKER]),
    (Kind::Optional, &["tls/ca.key"]),
    (Kind::Occasional, &["supervisor/allowed.json"]),
    (Kind::Occasional, &["joining.json"]),
    (Kind::Occasional, &["ledger/executor.lock.acting"]),
    (Kind::Occasional, &["trust/root.json"]),
    (Kind::Occasional, &["trust/expected-root"]),
    (Kind::Occasional, &["trust/metadata/timestamp.json"]),
    (Kind::Occasional, &["data-checks/state.json"]),
    (Kind::Occasional, &["data-checks/carried.json"]),
    (Kind::Required, &["member.json"]),
    (Kind::Harmless, &["ledger/ledger.json"]),
    (Kind::Required, &["tls/ca.pem"]),
    (Kind::Required, &["tls/member.pem"]),
    (Kind::Required, &["tls/member.key"]),
    (
        Kind::Optional,
        &["ledger/ledger.json", "ledger/ledger.json.mirror"],
    ),
    (Kind::Required, &["raft/format"]),
    (Kind::Required, &["raft/db/CURRENT"]),
    (Kind::Store, &["raft/db/MANIFEST-*"]),
    (Kind::Store, &["raft/db/*.log"]),
    (Kind::Store, &["raft/db/*.sst"]),
];

#[derive(Debug, PartialEq, Eq)]
enum Startup {
    Agrees,
    Exited,
    Outdated,
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a slow sweep: cargo xtask test --real"]
async fn daemon_reports_or_repairs_corrupt_files() {
    let flips = env_number("FLIPS").unwrap_or(1) as usize;
    let mut tally = Tally::new("damaged-host");
    let cluster = control::cluster().await;
    let data_dir = host(&cluster, NODE).directory.join("updater");
    let mut rig = Rig {
        cluster,
        data_dir,
        log_offset: 0,
    };
    rig.wait_until_healthy().await.unwrap();
    assert!(rig.database_pid().is_some());
    tally.record("table", rig.check_table_is_complete());
    tally.record("previous-binary", rig.damage_previous_binary().await);
    for flip in 1..=flips {
        for (kind, patterns) in TABLE {
            for harm in [Harm::Truncate, Harm::Corrupt, Harm::Delete] {
                let outcome = rig.run_cell(*kind, patterns, harm, (flip, flips + 1)).await;
                let has_failed = outcome.is_err();
                tally.record(&format!("{}:{harm:?}", patterns[0]), outcome);
                if has_failed {
                    rig.reset(*kind, patterns).await.unwrap();
                }
            }
        }
    }
    tally.record("refused-joins", rig.refuse_joins().await);
    tally.record("one-host", rig.repair_one_host_cluster().await);
    tally.finish();
}

struct Rig {
    cluster: Cluster,
    data_dir: PathBuf,
    /// The length of the daemon's log before its last start.
    log_offset: usize,
}

impl Rig {
    async fn run_cell(
        &mut self,
        kind: Kind,
        patterns: &[&str],
        harm: Harm,
        position: (usize, usize),
    ) -> Result<String, String> {
        let database = self.database_pid();
        let paths = self.stop_and_select(kind, patterns).await?;
        let first = paths.first().ok_or("there is no such file")?;
        let original = fs::read(first).unwrap();
        for path in &paths {
            damage(path, harm, position);
        }
        let report = self.doctor().await?;
        let must_be_named = match kind {
            Kind::Harmless => false,
            Kind::Required => true,
            Kind::Optional | Kind::Occasional => harm != Harm::Delete,
            Kind::Store => harm == Harm::Delete || report.is_some(),
        };
        ensure(
            report.is_some() == must_be_named,
            format!("doctor reports {report:?}"),
        )?;
        self.start();
        let startup = self.wait_for_startup().await?;
        let name = first.file_name().unwrap().to_str().unwrap();
        if name == "ca.key" && harm == Harm::Truncate {
            ensure(
                startup == Startup::Agrees,
                "a truncated ca.key stopped the daemon",
            )?;
        }
        // The number of a deleted write-ahead log is unknown, and opening a store renumbers its
        // manifest.
        let names_file =
            |text: &str| text.contains(name) || text.contains(patterns[0].trim_end_matches('*'));
        let outcome = match (report, startup) {
            (None, Startup::Agrees) => "healed",
            (None, Startup::Outdated) if kind == Kind::Store => {
                self.follow(REJOIN, first).await?;
                "outdated"
            }
            (None, startup) => {
                return Err(format!("doctor passes, but {startup:?}: {}", self.log()));
            }
            (Some(report), startup) => {
                ensure(
                    names_file(&report),
                    format!("doctor does not name {name}: {report}"),
                )?;
                // The daemon notices a damaged table only when it reads that block.
                let is_unread = kind == Kind::Store && startup == Startup::Agrees;
                let log = self.log();
                ensure(
                    is_unread || names_file(&log),
                    format!("the log does not name {name}: {log}"),
                )?;
                let section = report.rsplit('#').next().unwrap();
                if kind == Kind::Required && harm != Harm::Delete && position.1 == 2 {
                    self.stop().await;
                    fs::write(first, original).unwrap();
                    ensure(self.database_pid() == database, "the database restarted")?;
                    return Ok("named".to_owned());
                }
                self.follow(section, first).await?;
                if section == "replace-the-ledger" {
                    self.follow(REJOIN, first).await?;
                }
                "repaired"
            }
        };
        self.wait_until_healthy().await?;
        if outcome != "healed" {
            let report = self.doctor().await?;
            ensure(report.is_none(), format!("after the repair: {report:?}"))?;
        }
        ensure(self.database_pid() == database, "the database restarted")?;
        Ok(outcome.to_owned())
    }

    /// Stops the daemon and returns the files to damage.
    async fn stop_and_select(
        &mut self,
        kind: Kind,
        patterns: &[&str],
    ) -> Result<Vec<PathBuf>, String> {
        // RocksDB writes its first tables when it opens a store again.
        if kind == Kind::Store && self.matching(patterns).is_empty() {
            self.stop().await;
            self.start();
            self.wait_until_healthy().await?;
        }
        let deadline = Instant::now() + WAIT_TIMEOUT;
        while kind == Kind::Optional && self.matching(patterns).len() < patterns.len() {
            pause(deadline, "the daemon did not write the file again").await?;
        }
        self.stop().await;
        if kind == Kind::Occasional && self.matching(patterns).is_empty() {
            let path = self.data_dir.join(patterns[0]);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, r#"{"format":2}"#).unwrap();
        }
        let mut paths = self.matching(patterns);
        // The newest table can be the unreferenced output of an interrupted compaction.
        if patterns[0].ends_with(".sst") {
            paths.truncate(1);
        }
        Ok(paths)
    }

    /// Repairs the host after a failed cell, so that the remaining cells can run.
    async fn reset(&mut self, kind: Kind, patterns: &[&str]) -> Result<(), String> {
        self.stop().await;
        if kind != Kind::Harmless {
            for path in self.matching(patterns) {
                fs::remove_file(path).unwrap();
            }
        }
        self.follow(REJOIN, Path::new("")).await?;
        self.wait_until_healthy().await
    }

    fn check_table_is_complete(&self) -> Result<String, String> {
        let mut unknown = files_under(&self.data_dir);
        let mut known = self.matching(&["backups/*"]);
        known.extend(
            TABLE
                .iter()
                .flat_map(|(_, patterns)| self.matching(patterns)),
        );
        // Hidden files and `*.new` are writes in progress. A `job-*` file lasts while its helper runs.
        let is_temporary = |path: &Path| {
            let name = path.file_name().unwrap().to_string_lossy();
            name.starts_with('.') || name.ends_with(".new") || name.starts_with("job-")
        };
        unknown.retain(|path| !known.contains(path) && !is_temporary(path) && path.exists());
        ensure(unknown.is_empty(), format!("the table lacks {unknown:?}"))?;
        Ok("complete".to_owned())
    }

    /// Only `doctor` reads a previous binary before a rollback needs it.
    async fn damage_previous_binary(&mut self) -> Result<String, String> {
        let name = Digest::of(b"binary").to_string();
        let path = self.data_dir.join("backups").join(&name);
        self.stop().await;
        let mut reports = Vec::new();
        for content in ["binary", "bin", "binarz"] {
            fs::write(&path, content).unwrap();
            reports.push(self.doctor().await?.map(|report| report.contains(&name)));
        }
        self.follow("set-the-file-aside", &path).await?;
        self.wait_until_healthy().await?;
        ensure(
            reports == [None, Some(true), Some(true)],
            format!("{reports:?}"),
        )?;
        Ok("repaired".to_owned())
    }

    /// Each obstacle fails the join without admitting the host, and the token stays usable.
    async fn refuse_joins(&mut self) -> Result<String, String> {
        self.stop().await;
        stage::remove_member(&self.cluster, NODE).await;
        self.retry(
            HEALTHY_NODE,
            "aegis-updates cluster join-token > join.token",
            &[],
        )
        .await?;
        let join = "aegis-updates cluster join --config \"$CONFIG\" --join-token-file join.token";
        let listener = std::net::TcpListener::bind(self.host().ports.probes.socket()).unwrap();
        let mut results = vec![("listen.probes", self.shell(NODE, join, &[]).await)];
        drop(listener);
        for (pattern, harm, expected) in [
            ("member.json", Harm::Delete, "member.json"),
            ("ledger/ledger.json*", Harm::Corrupt, "ledger.json"),
            (MARKER, Harm::Truncate, "ownership marker"),
        ] {
            let mut originals = Vec::new();
            for path in self.matching(&[pattern]) {
                originals.push((path.clone(), fs::read(&path).unwrap()));
                damage(&path, harm, (1, 2));
            }
            results.push((expected, self.shell(NODE, join, &[]).await));
            for (path, bytes) in originals {
                fs::write(path, bytes).unwrap();
            }
        }
        results.retain(|(expected, result)| {
            !result.as_ref().is_err_and(|why| why.contains(*expected))
        });
        ensure(results.is_empty(), format!("{results:?}"))?;
        let nodes = self.cluster.get("/nodes").await;
        ensure(
            nodes["nodes"].as_array().unwrap().len() == 2,
            "the host was admitted",
        )?;
        self.retry(NODE, join, &[]).await?;
        Ok("refused".to_owned())
    }

    /// The first round makes the host a one-host cluster, and the second repairs that cluster.
    async fn repair_one_host_cluster(&mut self) -> Result<String, String> {
        let database = self.database_pid();
        for file in ["tls/member.key", "raft/db/CURRENT"] {
            self.stop().await;
            let path = self.data_dir.join(file);
            damage(&path, Harm::Corrupt, (1, 2));
            let report = self.doctor().await?.unwrap_or_default();
            ensure(
                report.contains(file),
                format!("doctor does not name {file}: {report}"),
            )?;
            self.follow("create-a-new-cluster", &path).await?;
            self.retry(NODE, "aegis-updates status | grep 'n3 .*serving'", &[])
                .await?;
        }
        ensure(self.database_pid() == database, "the database restarted")?;
        Ok("repaired".to_owned())
    }

    /// Runs the commands in a section of the runbook, which must keep the operator's files.
    async fn follow(&mut self, anchor: &str, file: &Path) -> Result<(), String> {
        let is_section = |text: &&str| text.to_lowercase().replace(' ', "-").starts_with(anchor);
        let section = RUNBOOK.split("\n## ").find(is_section);
        let section = section.ok_or_else(|| format!("the runbook has no section {anchor}"))?;
        let aside = tempfile::tempdir_in(self.cluster.directory()).unwrap();
        let marker = aegis_updates_host_os::installation::marker::path(&self.host().install_path());
        let variables = [
            ("FILE", file),
            ("ASIDE", aside.path()),
            ("MARKER", marker.as_path()),
        ];
        let kept = ["backups/kept", "data-checks/kept"].map(|name| self.data_dir.join(name));
        let mut node = NODE;
        for line in section.split("```").nth(1).unwrap().lines().skip(1) {
            match line {
                "systemctl stop \"$UNIT\"" => {
                    self.stop().await;
                    for path in &kept {
                        fs::create_dir_all(path.parent().unwrap()).unwrap();
                        fs::write(path, "").unwrap();
                    }
                }
                "systemctl start \"$UNIT\"" => {
                    for path in &kept {
                        fs::remove_file(path)
                            .map_err(|_| format!("{} was deleted", path.display()))?;
                    }
                    self.start();
                }
                "# On a healthy member" => node = HEALTHY_NODE,
                _ if line.starts_with("# On the damaged host") => node = NODE,
                _ if line.contains("aegis-updates ") => self.retry(node, line, &variables).await?,
                // The daemon may have deleted a damaged file that it no longer needs.
                _ if line.contains("$FILE") && !file.exists() => {}
                _ => self.shell(node, line, &variables).await?,
            }
        }
        Ok(())
    }

    /// Repeats a command, which can fail during an election.
    async fn retry(
        &self,
        node: &str,
        line: &str,
        variables: &[(&str, &Path)],
    ) -> Result<(), String> {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        while let Err(why) = self.shell(node, line, variables).await {
            pause(deadline, &why).await?;
        }
        Ok(())
    }

    async fn shell(
        &self,
        node: &str,
        line: &str,
        variables: &[(&str, &Path)],
    ) -> Result<(), String> {
        let target = host(&self.cluster, node);
        let script = line.replace("aegis-updates ", "\"$UPDATER\" --yes ");
        let output = Command::new("sh")
            .args(["-ec", script.as_str()])
            .current_dir(self.cluster.directory())
            .env("UPDATER", &self.cluster.tools.updater)
            .env("CONFIG", target.config_path())
            .env(
                "AEGIS_UPDATES_CONTROL_SOCKET",
                target.directory.join("control.sock"),
            )
            .env("NODE", NODE)
            .env("DATA_DIR", &self.data_dir)
            .envs(variables.iter().copied())
            .output()
            .await
            .unwrap();
        ensure(
            output.status.success(),
            format!("{line}: {}", String::from_utf8_lossy(&output.stderr)),
        )
    }

    /// Returns what `doctor` reports about the stored files. It must leave the store unchanged.
    async fn doctor(&self) -> Result<Option<String>, String> {
        let read_store = || -> Vec<_> {
            let paths = files_under(&self.data_dir.join("raft")).into_iter();
            paths.map(|path| (fs::read(&path).ok(), path)).collect()
        };
        let before = self.host().daemon_pid().is_none().then(read_store);
        let config = self.host().config_path();
        let arguments = ["doctor", "-o", "json", "--config", config.to_str().unwrap()];
        let output = stage::run_cli(&self.cluster, NODE, &arguments).await;
        ensure(
            before.is_none_or(|before| before == read_store()),
            "doctor changed the store",
        )?;
        let body: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
        let mut checks = body["checks"].as_array().into_iter().flatten();
        let check = checks.find(|check| check["name"] == "stored files");
        let check = check.ok_or_else(|| format!("doctor did not check the files: {output:?}"))?;
        Ok(check["message"].as_str().map(str::to_owned))
    }

    async fn wait_for_startup(&mut self) -> Result<Startup, String> {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        loop {
            if let Some(reason) = self.cluster.host_mut(NODE).unwrap().unexpected_exit() {
                ensure(!reason.contains("signal:"), reason)?;
                return Ok(Startup::Exited);
            }
            if self.log().contains("restored from an older copy") {
                return Ok(Startup::Outdated);
            }
            let own = self.journal_head(NODE).await;
            if own.is_some() && own == self.journal_head(HEALTHY_NODE).await {
                return Ok(Startup::Agrees);
            }
            pause(
                deadline,
                &format!("the members do not agree: {}", self.log()),
            )
            .await?;
        }
    }

    async fn wait_until_healthy(&mut self) -> Result<(), String> {
        let startup = self.wait_for_startup().await?;
        ensure(
            startup == Startup::Agrees,
            format!("{startup:?}: {}", self.log()),
        )?;
        self.retry(
            NODE,
            r#"grep '"established":true' "$DATA_DIR/member.json""#,
            &[],
        )
        .await
    }

    /// Returns the head of a member's journal, once it is in contact with a cluster of three voters.
    async fn journal_head(&self, node: &str) -> Option<Value> {
        let member = host(&self.cluster, node).ports.api.address();
        let response = self
            .cluster
            .api
            .request(&member, "GET", "/cluster", None, None);
        let body = response.await.ok()?.body;
        body.get("voters")?.get(2)?;
        body.get("journal").filter(|head| !head.is_null()).cloned()
    }

    fn matching(&self, patterns: &[&str]) -> Vec<PathBuf> {
        let mut paths = Vec::new();
        for pattern in patterns {
            let (directory, pattern) = pattern.rsplit_once('/').unwrap_or(("", *pattern));
            let is_match = |name: &str| match pattern.split_once('*') {
                Some((start, end)) => name.starts_with(start) && name.ends_with(end),
                None => name == pattern,
            };
            paths.extend(
                entries(&self.data_dir.join(directory))
                    .into_iter()
                    .filter(|path| {
                        path.is_file() && is_match(path.file_name().unwrap().to_str().unwrap())
                    }),
            );
        }
        paths
    }

    fn host(&self) -> &Host {
        host(&self.cluster, NODE)
    }

    fn database_pid(&self) -> Option<u32> {
        proc::listening(self.host().ports.database.socket().port())
            .ok()?
            .pid
    }

    fn log(&self) -> String {
        let bytes = fs::read(self.host().daemon_log()).unwrap();
        String::from_utf8_lossy(&bytes[self.log_offset..]).into_owned()
    }

    fn start(&mut self) {
        self.log_offset = fs::read(self.host().daemon_log()).unwrap().len();
        self.cluster.start_daemon(NODE).unwrap();
    }

    async fn stop(&mut self) {
        // This fails if the daemon has already exited.
        let _ = self.cluster.host_mut(NODE).unwrap().kill().await;
    }
}

/// Damages a file at the fraction `position.0 / position.1` of its length without padding.
fn damage(path: &Path, harm: Harm, position: (usize, usize)) {
    let length = fs::read(path).unwrap().trim_ascii_end().len();
    let offset = (length * position.0 / position.1) as u64;
    let file = fs::OpenOptions::new().write(true).open(path).unwrap();
    match harm {
        Harm::Truncate => file.set_len(offset).unwrap(),
        Harm::Corrupt => file.write_all_at(&[1; 4], offset).unwrap(),
        Harm::Delete => fs::remove_file(path).unwrap(),
    }
}

fn entries(directory: &Path) -> Vec<PathBuf> {
    let mut paths = aegis_updates_host_os::files::entries(directory).unwrap_or_default();
    paths.sort();
    paths
}

fn files_under(path: &Path) -> Vec<PathBuf> {
    if path.is_file() {
        return vec![path.to_owned()];
    }
    entries(path)
        .iter()
        .flat_map(|entry| files_under(entry))
        .collect()
}

fn ensure(holds: bool, failure: impl Into<String>) -> Result<(), String> {
    if holds { Ok(()) } else { Err(failure.into()) }
}

/// Waits before the next attempt, or fails with `failure` after `deadline`.
async fn pause(deadline: Instant, failure: &str) -> Result<(), String> {
    sleep(POLL_INTERVAL).await;
    ensure(Instant::now() < deadline, failure)
}
