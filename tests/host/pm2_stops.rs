//! Tests with the real PM2 that each kind of stop lets the database finish its save, and that the next
//! process has the operator's `kill_timeout` (R21). A stop must also hold against PM2's own restart.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use aegis_updates_host_managers::pm2::Pm2;
use aegis_updates_host_managers::{ExternalManager, ProcessManager as _, StopMethod};
use aegis_updates_host_os::{Install, proc};
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::settings::Edit;
use aegis_updates_testbed::support::node::NODE_TIMEOUT;
use aegis_updates_testbed::support::programs::run_checked;
use aegis_updates_testbed::support::wait::wait_until;
use rustix::process::Signal;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::test_host::CONFIGURED;

const KILL_TIMEOUT: &str = "200";
/// The database is a copy of Bash, whose save outlasts `KILL_TIMEOUT`.
/// Like Aegis, it logs before it saves, and so dies if its output has no reader.
const DATABASE: &str =
    "trap 'sleep 0.7; echo saving; touch saved.$$; exit' INT TERM; touch ready.$$
    for _ in {1..600}; do sleep 0.2; done";

/// A PM2 daemon, which is killed with its applications when this is dropped.
struct Daemon {
    root: TempDir,
    program: PathBuf,
}

impl Daemon {
    /// Creates the database's binary `db` and its script `db.sh`.
    fn new() -> Self {
        let program =
            std::env::var_os("TESTED_PM2").expect("`cargo xtask test --real` installs PM2");
        let daemon = Self {
            root: TempDir::new().unwrap(),
            program: program.into(),
        };
        run_checked(Command::new("cp").arg("/bin/bash").arg(daemon.path("db")));
        fs::write(daemon.path("db.sh"), DATABASE).unwrap();
        daemon
    }

    fn path(&self, name: &str) -> PathBuf {
        self.root.path().canonicalize().unwrap().join(name)
    }

    fn command(&self) -> Command {
        let directory = self.program.parent().unwrap().display();
        let mut command = Command::new(&self.program);
        command
            .current_dir(self.path(""))
            .env("PM2_HOME", self.path("pm2"))
            .env(
                "PATH",
                format!("{directory}:{}", std::env::var("PATH").unwrap()),
            );
        command
    }

    fn start(&self, apps: &[Value]) {
        fs::write(self.path("apps.json"), json!({ "apps": apps }).to_string()).unwrap();
        run_checked(self.command().args(["start", "apps.json"]));
    }

    /// Returns what PM2 has stored for its first application.
    fn settings(&self) -> Value {
        let list = self.command().arg("jlist").output().unwrap().stdout;
        serde_json::from_slice::<Value>(&list).unwrap()[0]["pm2_env"].take()
    }

    /// Restarts the database as a plan does.
    async fn restart(&self, manager: &ExternalManager, own: &Path, stays_down: bool) {
        let old = manager.find_process().await.unwrap().unwrap();
        let kill_timeout = proc::environment(old.pid).unwrap()["kill_timeout"].clone();
        let ready = self.path(&format!("ready.{}", old.pid));
        wait_until(NODE_TIMEOUT, "the database has started", async || {
            ready.exists()
        })
        .await;
        manager.stop(NODE_TIMEOUT, stays_down).await.unwrap();
        assert!(
            self.path(&format!("saved.{}", old.pid)).exists(),
            "the save was cut short"
        );
        if stays_down {
            manager.invalidate_cache();
            assert!(manager.manager_status().await.stopped_by_operator);
        }
        // A plan's start lifts the start lock.
        fs::set_permissions(own, Permissions::from_mode(0o755)).unwrap();
        let new = manager.start(Digest::of(b""), CONFIGURED).await.unwrap();
        assert_eq!(proc::executable_path(new.pid).as_deref(), Some(own));
        assert_eq!(
            proc::environment(new.pid).unwrap()["kill_timeout"],
            kill_timeout
        );
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        let _ = self.command().arg("kill").output();
    }
}

#[tokio::test]
#[ignore = "needs PM2: cargo xtask test --real"]
async fn stops_spare_the_reader_of_the_output() {
    let daemon = Daemon::new();
    let binary = daemon.path("db");
    // With this timeout, PM2's own stop would be safe for a database without a wrapper.
    let app = json!({
        "name": "db", "script": "/bin/sh", "args": ["-c", format!("true; {} db.sh | cat", binary.display())],
        "interpreter": "none", "autorestart": false, "kill_timeout": 300_000,
    });
    daemon.start(&[app]);
    let backend = Pm2::new("db".to_owned(), daemon.path("pm2"));
    let manager = ExternalManager::new(backend, &binary, &daemon.path(""));
    for stays_down in [true, false] {
        daemon.restart(&manager, &binary, stays_down).await;
    }
}

#[tokio::test]
#[ignore = "needs PM2: cargo xtask test --real"]
async fn stops_outlast_the_kill_timeout_and_keep_it() {
    let daemon = Daemon::new();
    let shared = daemon.path("db");
    // Each case has PM2's `autorestart`, and whether the first stop must keep the database down.
    let cases = [
        ("a", true, true),
        ("b", true, false),
        ("c", false, true),
        ("d", false, false),
    ];
    let apps = cases.map(|(name, autorestart, _)| {
        json!({
            "name": name, "script": shared, "args": "db.sh", "interpreter": "none",
            "autorestart": autorestart, "kill_timeout": KILL_TIMEOUT.parse::<u64>().unwrap(),
        })
    });
    daemon.start(&apps);

    for (name, _, stays_down) in cases {
        let (directory, own) = (daemon.path(name), daemon.path(name).join("db"));
        fs::create_dir(&directory).unwrap();
        run_checked(Command::new("cp").args([&shared, &own]));
        let install = Install::from(&own).with_shared(Some(shared.clone()));
        let backend = Pm2::new(name.to_owned(), daemon.path("pm2"));
        let manager = ExternalManager::new(backend, install, &directory);
        // The first restart also moves the database to its own copy.
        daemon.restart(&manager, &own, stays_down).await;
        daemon.restart(&manager, &own, !stays_down).await;
    }

    // In `env`, the setting would override the operator's next `--kill-timeout`.
    let list = daemon.command().arg("jlist").output().unwrap().stdout;
    for app in serde_json::from_slice::<Vec<Value>>(&list).unwrap() {
        assert_eq!(
            app["pm2_env"]["env"].get("kill_timeout"),
            None,
            "{}",
            app["name"]
        );
    }
}

#[tokio::test]
#[ignore = "needs PM2: cargo xtask test --real"]
async fn edit_after_a_stop_hook_leaves_no_kill_timeout_in_the_environment() {
    let daemon = Daemon::new();
    let binary = daemon.path("db");
    let app = json!({
        "name": "db", "script": binary, "args": "db.sh", "interpreter": "none",
        "kill_timeout": KILL_TIMEOUT.parse::<u64>().unwrap(),
    });
    daemon.start(&[app]);
    let hook = ["sh", "-c", r#"kill "$(cat "$NODE"/pids/db-0.pid)""#];
    let method = StopMethod {
        command: hook.map(str::to_owned).into(),
        node: daemon.path("pm2").display().to_string(),
        ..StopMethod::default()
    };
    let backend = Pm2::new("db".to_owned(), daemon.path("pm2"));
    let manager = ExternalManager::new(backend, &binary, &daemon.path("")).with_stop_method(method);
    for stays_down in [false, true] {
        let value = stays_down.to_string();
        let mut edit = Edit::default();
        edit.variables
            .insert("EDITED".to_owned(), Some(value.clone()));
        manager.set_edit(edit);
        daemon.restart(&manager, &binary, stays_down).await;
        let variables = &daemon.settings()["env"];
        assert_eq!(variables["EDITED"], value);
        assert_eq!(variables.get("kill_timeout"), None);
    }
}

#[tokio::test]
#[ignore = "needs PM2: cargo xtask test --real"]
async fn stop_during_an_automatic_restart_keeps_the_database_down() {
    let daemon = Daemon::new();
    let (binary, log) = (daemon.path("db"), daemon.path("out.log"));
    let app = json!({
        "name": "db", "script": binary, "args": "db.sh", "interpreter": "none",
        "out_file": log, "merge_logs": true,
    });
    daemon.start(&[app]);
    let backend = Pm2::new("db".to_owned(), daemon.path("pm2"));
    let manager = ExternalManager::new(backend, &binary, &daemon.path(""));
    let process = manager.find_process().await.unwrap().unwrap();
    let first_start = daemon.settings()["pm_uptime"].take();

    // PM2 opens the log before it starts a process, and a FIFO holds it there until it has a reader.
    fs::remove_file(&log).unwrap();
    run_checked(Command::new("mkfifo").arg(&log));
    process.signal(Signal::KILL).unwrap();
    wait_until(NODE_TIMEOUT, "the restart begins", async || {
        daemon.settings()["restart_time"] == 1
    })
    .await;
    // No event shows that the stop is waiting. The delay only gives a premature request time to arrive.
    let reader = async {
        tokio::time::sleep(Duration::from_millis(500)).await;
        File::options().read(true).write(true).open(&log).unwrap()
    };
    let (stopped, _reader) = tokio::join!(manager.stop(NODE_TIMEOUT, true), reader);
    stopped.unwrap();

    wait_until(NODE_TIMEOUT, "the restart ends", async || {
        daemon.settings()["pm_uptime"] != first_start
    })
    .await;
    assert_eq!(daemon.settings()["status"], "stopped");
}

#[tokio::test]
#[ignore = "needs PM2: cargo xtask test --real"]
async fn stop_before_the_database_is_ready_keeps_it_down() {
    let daemon = Daemon::new();
    let binary = daemon.path("db");
    // With this timeout, the stop goes through PM2 and takes no start lock.
    let app = json!({
        "name": "db", "script": binary, "args": "db.sh", "interpreter": "none",
        "wait_ready": true, "kill_timeout": 300_000,
    });
    daemon.start(&[app]);
    let backend = Pm2::new("db".to_owned(), daemon.path("pm2"));
    let manager = ExternalManager::new(backend, &binary, &daemon.path(""));
    let first = manager.find_process().await.unwrap().unwrap();
    first.signal(Signal::KILL).unwrap();
    wait_until(NODE_TIMEOUT, "PM2 restarts the database", async || {
        let found = manager.find_process().await.unwrap();
        found.is_some_and(|it| it != first)
    })
    .await;

    manager.stop(NODE_TIMEOUT, true).await.unwrap();

    let settings = daemon.settings();
    assert_eq!(settings["status"], "stopped");
    assert_eq!(settings["restart_time"], 1);
}

#[tokio::test]
#[ignore = "needs PM2: cargo xtask test --real"]
async fn boot_warning_follows_the_saved_list() {
    let daemon = Daemon::new();
    let binary = daemon.path("db");
    let app = json!({"name": "db", "script": binary, "args": "db.sh", "interpreter": "none"});
    daemon.start(&[app]);
    let backend = Pm2::new("db".to_owned(), daemon.path("pm2"));
    let manager = ExternalManager::new(backend, &binary, &daemon.path(""));
    manager.find_process().await.unwrap().unwrap();
    assert!(manager.boot_warning().await.unwrap().contains("omits"));
    run_checked(daemon.command().arg("save"));
    assert_eq!(manager.boot_warning().await, None);
    let stopped = r#"[{"name": "db", "status": "stopped"}]"#;
    fs::write(daemon.path("pm2/dump.pm2"), stopped).unwrap();
    assert!(manager.boot_warning().await.unwrap().contains("as stopped"));
}
