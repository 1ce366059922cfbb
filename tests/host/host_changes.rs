//! Tests how the built-in supervisor, which runs the database, handles changes on the host:
//! signals, new settings, an externally installed binary, a daemon that does not return, and a busy
//! port. Also tests the database's groups and file limit, and a read-only install directory.
//!
//! The `false` in each `stop` call is `stays_down`, which only affects external process managers.

use std::fs;
use std::io::IoSlice;
use std::mem::MaybeUninit;
use std::net::{Ipv4Addr, TcpListener};
use std::os::fd::AsFd as _;
use std::os::unix::net::UnixStream;
use std::pin::pin;
use std::time::Duration;

use aegis_updates_host::testing::{DesiredState, SupervisorStatus, write_allowlist};
use aegis_updates_host_managers::ProcessManager;
use aegis_updates_host_os::installation::marker;
use aegis_updates_host_os::{Owner, proc};
use aegis_updates_host_release::{
    Running as Source, apply_binary, backup_current_binary, prepare, require_writable,
};
use aegis_updates_model::base::digest::Digest;
use aegis_updates_node::host_machine::LaunchConfig;
use aegis_updates_testbed::releases::Recipe;
use aegis_updates_testbed::support::node::NODE_TIMEOUT;
use aegis_updates_testbed::support::own_process::passed_in_own_process;
use aegis_updates_testbed::support::paced_clock::pace_clock;
use aegis_updates_testbed::support::prerequisites::require_root;
use aegis_updates_testbed::support::programs::Mount;
use rustix::net::{SendAncillaryBuffer, SendAncillaryMessage, SendFlags, sendmsg};
use rustix::process::Signal;
use tokio::time::timeout;

use crate::test_host::{CONFIGURED, TestHost, kill, wait_for_supervisor_exit};

#[tokio::test]
async fn signals_to_supervisor_leave_database_running() {
    let host = TestHost::new(&Recipe::healthy("1.0.0"));
    let running = host.start().await;
    for signal in [Signal::HUP, Signal::TERM, Signal::INT, Signal::KILL] {
        let supervisor = host.status().await.supervisor_pid;
        let pid = rustix::process::Pid::from_raw(supervisor as i32).unwrap();
        rustix::process::kill_process(pid, signal).unwrap();
        // The supervisor survives SIGHUP and exits on the other signals.
        if signal != Signal::HUP {
            wait_for_supervisor_exit(supervisor).await;
        }
        assert!(host.node.put("key", "value").await, "{signal:?}");
        assert_eq!(host.start().await, running, "{signal:?}");
    }
    assert_eq!(host.status().await.restarts, 0);
}

/// Foreground mode is for containers, where all processes are killed when PID 1 exits.
#[tokio::test]
async fn foreground_supervisor_stops_database_gracefully() {
    let mut host = TestHost::new(&Recipe::healthy("1.0.0"));
    host.settings.foreground = true;
    host.save_settings();
    let running = host.start().await;
    assert!(host.node.put("key", "value").await);
    let supervisor = host.status().await.supervisor_pid;
    let pid = rustix::process::Pid::from_raw(supervisor as i32).unwrap();
    rustix::process::kill_process(pid, Signal::TERM).unwrap();
    wait_for_supervisor_exit(supervisor).await;
    assert_eq!(
        proc::start_ticks(running.identity.pid),
        None,
        "the database must stop before the supervisor exits"
    );
    host.start().await;
    assert_eq!(host.node.read("key").await.as_deref(), Some("value"));
}

#[tokio::test]
async fn launch_settings_apply_on_update_and_revert_on_rollback() {
    let mut host = TestHost::new(&Recipe::healthy("1.0.0"));
    let old = host.start().await;
    let added_variable = |pid| proc::environment(pid).unwrap().get("ADDED").cloned();
    host.settings
        .environment
        .insert("ADDED".to_owned(), "yes".to_owned());
    host.save_settings();
    kill(old.identity.pid);
    let status = host.wait_for_restart(&old).await;
    assert_eq!(
        added_variable(status.database.unwrap().pid),
        None,
        "an unplanned restart must not apply new settings"
    );

    let release = host.build_release(&Recipe::healthy("1.1.0"), "release");
    let digest: Digest = release.sha256.parse().unwrap();
    let install_path = &host.settings.install_path;
    let backups = host.root.path().to_owned();
    let running = host.running().await;
    let backup = backup_current_binary(Source::Process(running.identity.pid), &backups);
    let backup = backup.await.unwrap();
    // `Configured` starts a binary with the current settings. `Previous` uses the settings that
    // this binary last ran with, as a rollback does.
    for (path, digest, launch_config, expected) in [
        (&release.path, digest, CONFIGURED, Some("yes")),
        (
            &backup.path,
            backup.digest,
            LaunchConfig::Previous { plan: None },
            None,
        ),
        (
            &release.path,
            digest,
            LaunchConfig::Previous { plan: None },
            Some("yes"),
        ),
        (&backup.path, backup.digest, CONFIGURED, Some("yes")),
    ] {
        let prepared_binary = prepare(path, install_path, &digest).await.unwrap();
        apply_binary(&prepared_binary).await.unwrap();
        host.manager.stop(NODE_TIMEOUT, false).await.unwrap();
        let process = host.manager.start(digest, launch_config).await.unwrap();
        assert_eq!(
            added_variable(process.pid).as_deref(),
            expected,
            "{launch_config:?}"
        );
    }
}

#[tokio::test]
async fn last_good_binary_runs_after_external_install() {
    let host = TestHost::new(&Recipe::healthy("1.0.0"));
    let before = host.start().await;
    // Back up the running binary, and allow only that one.
    let backups = host.settings.backups.clone();
    fs::create_dir(&backups).unwrap();
    let running = Source::Process(before.identity.pid);
    backup_current_binary(running, &backups).await.unwrap();
    write_allowlist(&host.settings.data_dir, &[before.digest]).unwrap();
    // Install another version as a package manager would. After a restart, the supervisor runs the
    // backup instead.
    fs::remove_file(&host.settings.install_path).unwrap();
    let packaged = host.build_release(&Recipe::healthy("1.2.0"), "database");
    kill(host.status().await.supervisor_pid);
    kill(before.identity.pid);
    host.manager.ensure_supervisor().await.unwrap();
    host.node.wait_healthy().await;
    assert_eq!(host.running().await.digest, before.digest);
    let problem = host.status().await.problem.unwrap();
    assert!(problem.contains("aegis-updates node accept"), "{problem}");
    assert_eq!(host.installed_digest().to_string(), packaged.sha256);

    // Once the new binary is allowed, the next restart runs it.
    let accepted = [before.digest, host.installed_digest()];
    write_allowlist(&host.settings.data_dir, &accepted).unwrap();
    kill(host.running().await.identity.pid);
    let is_accepted =
        |status: &SupervisorStatus| status.problem.is_none() && status.database.is_some();
    host.wait_status("the accepted file runs", is_accepted)
        .await;
    assert_eq!(host.running().await.digest, host.installed_digest());
}

/// A release is saved among the backups only after its soak.
#[tokio::test]
async fn downloaded_release_runs_if_it_is_replaced_in_its_soak() {
    let host = TestHost::new(&Recipe::healthy("1.1.0"));
    let release = host.start().await;
    let artifacts = &host.settings.artifacts;
    fs::create_dir(artifacts).unwrap();
    let download = artifacts.join(release.digest.to_string());
    fs::rename(&host.settings.install_path, download).unwrap();
    write_allowlist(&host.settings.data_dir, &[release.digest]).unwrap();
    host.build_release(&Recipe::healthy("1.0.0"), "database");
    kill(release.identity.pid);
    host.wait_status("the database has restarted", |status| {
        status.database.is_some_and(|it| it != release.identity)
    })
    .await;
    assert_eq!(host.running().await.digest, release.digest);
}

#[tokio::test]
async fn stopped_database_restarts_if_daemon_does_not_return() {
    let mut host = TestHost::new(&Recipe::healthy("1.0.0"));
    // After this long, the supervisor presumes that the daemon is dead and starts the database.
    host.settings.auto_start_after = Duration::from_millis(500);
    host.save_settings();
    let first = host.start().await;
    let stopped_at = tokio::time::Instant::now();
    host.manager.stop(NODE_TIMEOUT, false).await.unwrap();
    host.wait_status("the database has restarted", |status| {
        let is_down = (status.desired, status.database) == (DesiredState::Down, None);
        assert!(is_down || stopped_at.elapsed() >= host.settings.auto_start_after);
        status
            .database
            .is_some_and(|process| process != first.identity)
    })
    .await;
}

/// The database gets the hard limit on open files and all of its configured supplementary groups.
#[tokio::test]
#[ignore = "needs root: cargo xtask test --real"]
async fn database_gets_file_limit_and_supplementary_groups() {
    let mut host = TestHost::new(&Recipe::healthy("1.0.0"));
    require_root();
    let owner = Owner {
        user: 0,
        group: 0,
        groups: vec![0, 4, 27],
    };
    host.settings.owner = Some(owner.clone());
    host.save_settings();
    let running = host.start().await;
    let (actual_owner, open_files) = proc::owner_and_file_limit(running.identity.pid).unwrap();
    assert_eq!(actual_owner, owner);
    let hard_limit = rustix::process::getrlimit(rustix::process::Resource::Nofile).maximum;
    assert_eq!(open_files, hard_limit);
}

/// The daemon must distinguish an unwritable directory from another cluster's ownership marker, the
/// file next to the binary that names the managing cluster.
#[test]
#[ignore = "needs root and permission to mount: cargo xtask test --real"]
fn read_only_directory_is_not_an_ownership_conflict() {
    let directory = tempfile::tempdir().unwrap();
    let _mounted = Mount::tmpfs(directory.path(), "ro");
    match marker::claim(&directory.path().join("database"), "c-1") {
        Err(marker::Error::Io(error)) => assert!(error.is_not_writable(), "{error}"),
        other => panic!("{other:?}"),
    }
    assert!(require_writable(directory.path()).is_err());
}

/// A port can be bound with no owning process while the kernel tears down a killed database. The
/// test reproduces this by leaving the listener in transit on a Unix socket.
#[tokio::test(start_paused = true)]
async fn start_waits_for_ownerless_port() {
    // A child of another test would briefly own the listener.
    if passed_in_own_process() {
        return;
    }
    pace_clock();
    let host = TestHost::new(&Recipe::healthy("1.0.0"));
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, host.node.port.number)).unwrap();
    let (sender, other_end) = UnixStream::pair().unwrap();
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    let descriptors = [listener.as_fd()];
    assert!(control.push(SendAncillaryMessage::ScmRights(&descriptors)));
    let payload = [IoSlice::new(b"x")];
    sendmsg(&sender, &payload, &mut control, SendFlags::empty()).unwrap();
    drop(listener);

    let mut start_future = pin!(host.manager.ensure_supervisor());
    let early_result = timeout(Duration::from_millis(200), &mut start_future).await;
    assert!(
        early_result.is_err(),
        "the start must wait while the port is bound: {early_result:?}"
    );
    // Closing the Unix sockets releases the listener.
    drop((sender, other_end));
    start_future.await.unwrap();
    host.node.wait_healthy().await;
}
