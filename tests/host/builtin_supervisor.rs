//! Tests the built-in supervisor, the process that runs the database if no external process manager
//! does. The tests use a real database process. It must outlive the daemon and the supervisor,
//! restart after a crash, and run only allowed binaries.
//!
//! Also tests binary swaps, full disks, a foreign process on the database's port, and the count of
//! client connections.
//!
//! The `false` in each `stop` call is `stays_down`, which only affects external process managers.

use std::fs;
use std::io::Write;
use std::os::unix::fs::MetadataExt as _;
use std::process::Command;
use std::time::Duration;

use aegis_updates_host::testing::{DesiredState, write_allowlist};
use aegis_updates_host_managers::{ManagerError, ProcessManager, active_clients};
use aegis_updates_host_os::proc;
use aegis_updates_host_release::{
    Applied, Running as Source, apply_binary, backup_current_binary, prepare,
};
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::failure::Class;
use aegis_updates_node::host_machine::LaunchConfig;
use aegis_updates_testbed::releases::Recipe;
use aegis_updates_testbed::support::node::{NODE_TIMEOUT, NodeSetup};
use aegis_updates_testbed::support::programs::Mount;
use aegis_updates_testbed::support::wait::wait_until;
use tokio::time::Instant;

use crate::test_host::{CONFIGURED, TestHost, kill, manager_with_binary, wait_for_supervisor_exit};

#[tokio::test]
async fn database_outlives_daemon_and_accepts_writes() {
    let host = TestHost::new(&Recipe::healthy("1.0.0"));
    let mut daemon = host.start_as_daemon().await;
    host.node.wait_healthy().await;
    let before = host.running().await;
    let supervisor = host.status().await.supervisor_pid;
    assert_eq!(
        proc::session(supervisor),
        Some(supervisor),
        "the supervisor must lead its own session"
    );
    assert_eq!(
        proc::session(before.identity.pid),
        Some(before.identity.pid)
    );
    // Kill and restart the daemon three times, and write while it is down.
    let mut writes = 0;
    for _ in 0..3 {
        daemon.kill().await.unwrap();
        for _ in 0..20 {
            assert!(host.node.put(&format!("key-{writes}"), "value").await);
            writes += 1;
        }
        daemon = host.start_as_daemon().await;
        assert_eq!(host.running().await, before);
        assert_eq!(
            host.status().await.supervisor_pid,
            supervisor,
            "the new daemon must reuse the running supervisor"
        );
    }
    for number in 0..writes {
        let read = host.node.read(&format!("key-{number}")).await;
        assert_eq!(read.as_deref(), Some("value"));
    }
    assert_eq!(host.status().await.restarts, 0);
}

#[tokio::test]
async fn database_gets_clean_environment_and_log_file() {
    let host = TestHost::new(&Recipe::healthy("1.0.0"));
    let running = host.start().await;
    let path = format!("/proc/{}/environ", running.identity.pid);
    let environment = fs::read_to_string(path).unwrap();
    let mut names: Vec<_> = environment.split_terminator('\0').collect();
    names.sort_unstable();
    assert_eq!(
        names,
        ["REFERENCE_HEARTBEAT_MS=100", "REFERENCE_JOIN_MS=50"]
    );
    for (descriptor, target) in [
        (0, "/dev/null".into()),
        (1, host.settings.log.clone()),
        (2, host.settings.log.clone()),
    ] {
        let link = format!("/proc/{}/fd/{descriptor}", running.identity.pid);
        assert_eq!(fs::read_link(link).unwrap(), target);
    }
    assert!(!fs::read_to_string(&host.settings.log).unwrap().is_empty());
}

#[tokio::test]
async fn crash_triggers_restart_and_records_exit_status() {
    let host = TestHost::new(&Recipe::healthy("1.0.0"));
    let first = host.start().await;
    let killed_at = Instant::now();
    kill(first.identity.pid);
    let status = host.wait_for_restart(&first).await;
    assert!(
        Instant::now() - killed_at >= Duration::from_millis(500),
        "the restart must wait for the initial backoff"
    );
    let exit = status.last_exit.unwrap();
    assert_eq!(
        (exit.identity, exit.signal, exit.code),
        (first.identity, Some(9), None)
    );
    assert_eq!(
        (status.restarts, status.crash_loop, exit.stop_requested),
        (1, false, false)
    );
    host.node.wait_healthy().await;
}

/// A package upgrade replaces the `aegis-updates` binary, and the new daemon asks the supervisor to
/// re-exec.
#[tokio::test]
async fn supervisor_re_execs_upgraded_binary() {
    let host = TestHost::new(&Recipe::healthy("1.0.0"));
    let program = host.root.path().join("aegis-updates");
    // Installs a new copy of the supervisor's binary, and returns its inode.
    let install = || {
        let newer = program.with_extension("new");
        let copied = Command::new("cp")
            .arg(std::env::current_exe().unwrap())
            .arg(&newer)
            .status();
        assert!(copied.unwrap().success());
        fs::rename(newer, &program).unwrap();
        fs::metadata(&program).unwrap().ino()
    };
    install();
    let manager = || manager_with_binary(&program, &host.settings, host.node.port.number);
    manager().ensure_supervisor().await.unwrap();
    host.node.wait_healthy().await;
    let (before, pid) = (host.running().await, host.status().await.supervisor_pid);
    let new_inode = install();
    manager().ensure_manager_running().await.unwrap();
    let running_inode = || fs::metadata(format!("/proc/{pid}/exe")).map(|file| file.ino());
    wait_until(
        NODE_TIMEOUT,
        "the supervisor runs the new binary",
        async || running_inode().ok() == Some(new_inode),
    )
    .await;
    let status = host
        .wait_status("the supervisor responds again", |_| true)
        .await;
    assert_eq!((status.supervisor_pid, host.running().await), (pid, before));

    // The supervisor is still the database's parent, so it learns the exit signal.
    kill(before.identity.pid);
    let status = host.wait_for_restart(&before).await;
    let exit = status.last_exit.unwrap();
    assert_eq!(
        (exit.identity, exit.signal),
        (before.identity, Some(9)),
        "the database must still be the supervisor's child"
    );
}

#[tokio::test]
async fn stop_is_idempotent_and_keeps_database_down() {
    let host = TestHost::new(&Recipe::healthy("1.0.0"));
    let first = host.start().await;
    assert!(host.node.put("key", "value").await);
    host.manager.stop(NODE_TIMEOUT, false).await.unwrap();
    host.manager.stop(NODE_TIMEOUT, false).await.unwrap();
    assert_eq!(host.manager.find_process().await.unwrap(), None);
    let status = host.status().await;
    let exit = status.last_exit.clone().unwrap();
    assert_eq!((exit.code, exit.stop_requested), (Some(0), true));
    assert_eq!((status.desired, status.restarts), (DesiredState::Down, 0));

    // The database stays down even if the supervisor is killed and restarted.
    kill(status.supervisor_pid);
    wait_for_supervisor_exit(status.supervisor_pid).await;
    let status = host.manager.ensure_supervisor().await.unwrap();
    assert_eq!(
        (status.desired, status.database),
        (DesiredState::Down, None)
    );

    // Starting is idempotent too.
    let second = host.start_installed().await;
    assert_eq!(host.running().await.digest, host.installed_digest());
    assert_ne!(second, first.identity);
    let repeated = host.start_installed().await;
    assert_eq!(
        repeated, second,
        "a repeated start must return the same process"
    );
    host.node.wait_healthy().await;
    assert_eq!(host.node.read("key").await.as_deref(), Some("value"));
}

#[tokio::test]
async fn only_an_overdue_stop_is_forgotten() {
    let host = TestHost::new(&Recipe::faulty("1.0.0", "ignore-term"));
    let running = host.start().await;
    let manager = &host.manager;
    manager.stop(Duration::ZERO, false).await.unwrap_err();
    assert!(manager.is_stopping().await);
    manager.forget_overdue_stop(false).await.unwrap();
    assert!(!manager.is_stopping().await);

    let (stopped, ()) = tokio::join!(manager.stop(4 * NODE_TIMEOUT, false), async {
        host.wait_status("the signal is sent again", |status| status.stopping)
            .await;
        manager.forget_overdue_stop(false).await.unwrap();
        assert!(manager.is_stopping().await);
        kill(running.identity.pid);
    });
    stopped.unwrap();
}

#[tokio::test]
async fn stop_timeout_kills_only_if_configured() {
    let mut host = TestHost::new(&Recipe::faulty("1.0.0", "ignore-term"));
    let running = host.start().await;
    let error = host
        .manager
        .stop(Duration::from_millis(300), false)
        .await
        .unwrap_err();
    assert!(
        matches!(error, ManagerError::StillStopping { .. }),
        "{error}"
    );
    assert_eq!(error.class(), Class::FlushFailed);
    let status = host.status().await;
    assert_eq!(
        (status.database, status.stopping),
        (Some(running.identity), true)
    );
    assert!(host.node.is_healthy().await);

    // Restart the supervisor with killing enabled. The stop still times out, but the database is
    // killed.
    kill(status.supervisor_pid);
    host.settings.kill_after_stop_timeout = true;
    host.save_settings();
    wait_for_supervisor_exit(status.supervisor_pid).await;
    let status = host.manager.ensure_supervisor().await.unwrap();
    assert_eq!(
        status.database,
        Some(running.identity),
        "the new supervisor must adopt the database"
    );
    host.manager
        .stop(Duration::from_millis(300), false)
        .await
        .unwrap_err();
    host.wait_status("the database has been killed", |status| {
        status.database.is_none()
    })
    .await;
}

#[tokio::test]
async fn database_survives_killed_supervisor() {
    let host = TestHost::new(&Recipe::healthy("1.0.0"));
    let running = host.start().await;
    let supervisor = host.status().await.supervisor_pid;
    kill(supervisor);
    wait_for_supervisor_exit(supervisor).await;
    assert!(
        host.node.put("key", "value").await,
        "writes succeed without the supervisor"
    );
    assert_eq!(
        host.running().await,
        running,
        "the daemon must find the database without the supervisor"
    );
    host.manager.ensure_supervisor().await.unwrap();
    assert_eq!(host.running().await, running);

    // Without the state file, the process is still identified by its executable and arguments.
    kill(host.status().await.supervisor_pid);
    fs::remove_file(host.settings.data_dir.join("database.json")).unwrap();
    wait_until(NODE_TIMEOUT, "the second supervisor is gone", async || {
        host.manager.status().await.is_err()
    })
    .await;
    assert_eq!(host.running().await, running);
    host.manager.ensure_supervisor().await.unwrap();
    assert_eq!(host.running().await, running);
    assert_eq!(host.status().await.restarts, 0);
}

/// A directory blocks the state file's temporary path, so writes fail as they would on a full disk.
#[tokio::test]
async fn supervisor_continues_when_state_file_is_unwritable() {
    let host = TestHost::new(&Recipe::healthy("1.0.0"));
    let first = host.start().await;
    let supervisor = host.status().await.supervisor_pid;
    let blocker = host.settings.data_dir.join(".database.json.writing");
    fs::create_dir(&blocker).unwrap();
    kill(first.identity.pid);
    host.wait_for_restart(&first).await;
    host.manager.stop(NODE_TIMEOUT, false).await.unwrap();
    host.start_installed().await;
    let running = host.running().await;
    assert_eq!(host.status().await.supervisor_pid, supervisor);

    // Once writes succeed again, the supervisor catches up.
    fs::remove_dir(&blocker).unwrap();
    let state_file = host.settings.data_dir.join("database.json");
    let pid = format!("\"pid\":{}", running.identity.pid);
    wait_until(
        NODE_TIMEOUT,
        "the state file is eventually written",
        async || fs::read_to_string(&state_file).is_ok_and(|text| text.contains(&pid)),
    )
    .await;
}

/// The file system has inodes only for the settings, and none for the state file, the log or the
/// socket.
#[tokio::test]
#[ignore = "needs root and permission to mount: cargo xtask test --real"]
async fn supervisor_starts_database_on_full_disk() {
    let mut host = TestHost::new(&Recipe::healthy("1.0.0"));
    let data_dir = host.settings.data_dir.clone();
    host.mounted = Some(Mount::tmpfs(&data_dir, "nr_inodes=2"));
    host.save_settings();
    let manager = host.manager.clone();
    let starting = tokio::spawn(async move { manager.ensure_supervisor().await });
    host.node.wait_healthy().await;
    assert!(
        host.manager.status().await.is_err(),
        "there is no socket yet"
    );
    // Add inodes. `host.mounted` unmounts the file system, so discard the second guard.
    std::mem::forget(Mount::tmpfs(&data_dir, "remount,nr_inodes=100"));
    host.wait_status("the supervisor responds on its socket", |status| {
        status.database.is_some()
    })
    .await;
    starting.await.unwrap().unwrap();

    // The supervisor also recreates a deleted socket.
    fs::remove_file(data_dir.join("supervisor.sock")).unwrap();
    host.wait_status("the supervisor responds on a new socket", |status| {
        status.restarts == 0
    })
    .await;
}

/// A new supervisor adopts the running database. It is not the parent, so it cannot learn the exit
/// code or signal.
#[tokio::test]
async fn adopted_database_is_restarted_after_crash() {
    let host = TestHost::new(&Recipe::healthy("1.0.0"));
    let running = host.start().await;
    let supervisor = host.status().await.supervisor_pid;
    kill(supervisor);
    wait_for_supervisor_exit(supervisor).await;
    host.manager.ensure_supervisor().await.unwrap();
    kill(running.identity.pid);
    let status = host.wait_for_restart(&running).await;
    let exit = status.last_exit.unwrap();
    assert_eq!(
        (exit.identity, exit.code, exit.signal),
        (running.identity, None, None)
    );
}

#[tokio::test]
async fn swap_takes_effect_only_after_restart() {
    let host = TestHost::new(&Recipe::healthy("1.0.0"));
    let old = host.start().await;
    // Back up the old binary and install the new one while the database runs.
    let release = host.build_release(&Recipe::healthy("1.1.0"), "release");
    let digest: Digest = release.sha256.parse().unwrap();
    let install_path = &host.settings.install_path;
    let backups = host.root.path().to_owned();
    let backup = backup_current_binary(Source::Process(old.identity.pid), &backups)
        .await
        .unwrap();
    assert_eq!(backup.digest, old.digest);
    let prepared_binary = prepare(&release.path, install_path, &digest).await.unwrap();
    assert_eq!(
        apply_binary(&prepared_binary).await.unwrap(),
        Applied::Renamed
    );
    assert_eq!(
        host.running().await,
        old,
        "the old process runs the old file"
    );
    assert!(host.node.is_healthy().await);

    // After a stop, only the installed binary can be started.
    host.manager.stop(NODE_TIMEOUT, false).await.unwrap();
    let start_error = host
        .manager
        .start(old.digest, CONFIGURED)
        .await
        .unwrap_err();
    assert!(
        matches!(start_error, ManagerError::NotAllowed { .. }),
        "{start_error}"
    );
    host.manager.start(digest, CONFIGURED).await.unwrap();
    assert_eq!(host.running().await.digest, digest);
    host.node.wait_healthy().await;
    assert_eq!(host.node.health().await.unwrap().json()["version"], "1.1.0");

    // Roll back to the backup.
    let prepared_backup = prepare(&backup.path, install_path, &backup.digest)
        .await
        .unwrap();
    apply_binary(&prepared_backup).await.unwrap();
    host.manager.stop(NODE_TIMEOUT, false).await.unwrap();
    host.manager
        .start(backup.digest, LaunchConfig::Previous { plan: None })
        .await
        .unwrap();
    assert_eq!(host.running().await.digest, old.digest);
}

#[tokio::test]
async fn supervisor_starts_only_allowed_binaries() {
    let host = TestHost::new(&Recipe::healthy("1.0.0"));
    write_allowlist(&host.settings.data_dir, &[Digest::of(b"another release")]).unwrap();
    let status = host.manager.ensure_supervisor().await.unwrap();
    assert_eq!(status.database, None);
    let status = host
        .wait_status("the supervisor reports the problem", |status| {
            status.problem.is_some()
        })
        .await;
    assert!(
        status
            .problem
            .unwrap()
            .contains(&host.installed_digest().to_string())
    );
    assert_eq!(host.manager.find_process().await.unwrap(), None);
    write_allowlist(&host.settings.data_dir, &[host.installed_digest()]).unwrap();
    host.wait_status("the supervisor retries automatically", |status| {
        status.database.is_some()
    })
    .await;
}

#[tokio::test]
async fn crash_loop_is_reported_and_restarts_continue() {
    let host = TestHost::new(&Recipe::faulty("1.0.0", "crash-at-start"));
    host.manager.ensure_supervisor().await.unwrap();
    let status = host
        .wait_status("the supervisor reports a crash loop", |status| {
            status.crash_loop
        })
        .await;
    assert_eq!(status.desired, DesiredState::Up);
    assert!(status.restarts >= 4, "{status:?}");
    assert!(!status.last_exit.unwrap().stop_requested);
}

#[tokio::test]
async fn foreign_process_on_port_is_reported_and_left_running() {
    let host = TestHost::new(&Recipe::healthy("1.0.0"));
    let foreign = host.build_release(&Recipe::healthy("0.9.0"), "foreign");
    let foreign_setup = NodeSetup::new(host.root.path(), "foreign-node");
    let mut arguments = foreign_setup.arguments();
    // Replace the port argument, so that the foreign process takes the database's port.
    arguments[1] = host.node.port.number.to_string();
    let mut foreign_process = tokio::process::Command::new(&foreign.path)
        .args(arguments)
        .stdout(std::process::Stdio::null())
        .stderr(std::process::Stdio::null())
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    host.node.wait_healthy().await;
    match host.manager.ensure_manager_running().await.unwrap_err() {
        ManagerError::ForeignDatabase {
            pid, executable, ..
        } => {
            let reported = (pid, executable);
            assert_eq!(reported, (foreign_process.id(), Some(foreign.path.clone())));
        }
        other => panic!("{other}"),
    }
    assert!(
        host.manager.status().await.is_err(),
        "no supervisor was started"
    );
    assert!(
        foreign_process.try_wait().unwrap().is_none(),
        "the foreign process is still running"
    );
}

#[tokio::test]
async fn connection_count_excludes_the_daemon() {
    let host = TestHost::new(&Recipe::healthy("1.0.0"));
    host.start().await;
    let mut client = std::net::TcpStream::connect(host.node.port.address()).unwrap();
    // Start a request, because idle connections are not counted.
    client.write_all(b"GET / HTTP/1.1\r\n").unwrap();
    let port = host.node.port.number;
    // This process stands in for the daemon, so its own connection is not counted.
    assert_eq!(active_clients(port, Vec::new()).await.unwrap().len(), 0);
    // Hand the connection to another process.
    let mut client_process = std::process::Command::new("sleep")
        .arg("60")
        .stdin(std::os::fd::OwnedFd::from(client))
        .spawn()
        .unwrap();
    wait_until(NODE_TIMEOUT, "the one client is counted", async || {
        active_clients(port, Vec::new()).await.unwrap().len() == 1
    })
    .await;
    client_process.kill().unwrap();
    client_process.wait().unwrap();
    wait_until(NODE_TIMEOUT, "no connection remains", async || {
        active_clients(port, Vec::new()).await.unwrap().is_empty()
    })
    .await;
}
