//! Tests how the built-in supervisor handles changes on the host: signals, new settings, an
//! externally installed binary and a busy port.

use std::fs;
use std::io::IoSlice;
use std::mem::MaybeUninit;
use std::net::{Ipv4Addr, TcpListener};
use std::os::fd::AsFd as _;
use std::os::unix::net::UnixStream;
use std::pin::pin;
use std::time::Duration;

use aegis_updates_core::base::digest::Digest;
use aegis_updates_core::base::ids::PlanId;
use aegis_updates_core::host_machine::With;
use aegis_updates_host::binary::{
    Running as Source, apply_binary, backup_current_binary, prepare, require_writable,
};
use aegis_updates_host::marker;
use aegis_updates_host::process::{ProcessManager, proc};
use aegis_updates_host::session::Owner;
use aegis_updates_host::supervisor::{Desired, Status, write_allowed};
use aegis_updates_testbed::support::node::PATIENCE;
use aegis_updates_testbed::support::release::Recipe;
use aegis_updates_testbed::support::wait::wait_until;
use rustix::net::{SendAncillaryBuffer, SendAncillaryMessage, SendFlags, sendmsg};
use rustix::process::Signal;
use tokio::time::timeout;

use crate::world::{Host, Mounted, kill};

#[tokio::test]
async fn daemon_restarted_nothing_that_ends_the_supervisor_ends_the_database() {
    let host = Host::new(&Recipe::sound("1.0.0"));
    let running = host.up().await;
    for signal in [Signal::HUP, Signal::TERM, Signal::INT, Signal::KILL] {
        let supervisor = host.status().await.supervisor_pid;
        let pid = rustix::process::Pid::from_raw(supervisor as i32).unwrap();
        rustix::process::kill_process(pid, signal).unwrap();
        if signal != Signal::HUP {
            wait_until(PATIENCE, "the supervisor is gone", async || {
                proc::start_ticks(supervisor).is_none()
            })
            .await;
        }
        assert!(host.place.put("key", "value").await, "{signal:?}");
        assert_eq!(host.up().await, running, "{signal:?}");
    }
    assert_eq!(host.status().await.restarts, 0);
}

/// Foreground mode is for containers, where all processes are killed when PID 1 exits.
#[tokio::test]
async fn a_supervisor_in_the_foreground_lets_the_database_save_and_the_next_one_starts_it() {
    let mut host = Host::new(&Recipe::sound("1.0.0"));
    host.settings.foreground = true;
    host.save();
    let running = host.up().await;
    assert!(host.place.put("key", "value").await);
    let supervisor = host.status().await.supervisor_pid;
    let pid = rustix::process::Pid::from_raw(supervisor as i32).unwrap();
    rustix::process::kill_process(pid, Signal::TERM).unwrap();
    wait_until(PATIENCE, "the supervisor is gone", async || {
        proc::start_ticks(supervisor).is_none()
    })
    .await;
    assert_eq!(proc::start_ticks(running.life.pid), None, "stopped before");
    host.up().await;
    assert_eq!(host.place.read("key").await.as_deref(), Some("value"));
}

#[tokio::test]
async fn new_arguments_arrive_and_arguments_of_a_release_go_back_with_it() {
    let mut host = Host::new(&Recipe::sound("1.0.0"));
    let old = host.up().await;
    let told = |pid| proc::environment(pid).unwrap().get("ADDED").cloned();
    host.settings
        .environment
        .insert("ADDED".to_owned(), "yes".to_owned());
    host.save();
    kill(old.life.pid);
    let runs_again = |status: &Status| status.database.is_some_and(|life| life != old.life);
    let status = host.wait_status("it runs again", runs_again).await;
    assert_eq!(
        told(status.database.unwrap().pid),
        None,
        "an unplanned restart must not apply new settings"
    );

    let release = host.mint(&Recipe::sound("1.1.0"), "release");
    let digest: Digest = release.sha256.parse().unwrap();
    let install_path = &host.settings.install_path;
    let backups = host.root.path().to_owned();
    let running = host.running().await;
    let kept = backup_current_binary(Source::Process(running.life.pid), &backups);
    let kept = kept.await.unwrap();
    for (path, digest, with, expected) in [
        (
            &release.path,
            digest,
            With::Configured { plan: PlanId(1) },
            Some("yes"),
        ),
        (&kept.path, kept.digest, With::Before { plan: None }, None),
        (
            &release.path,
            digest,
            With::Before { plan: None },
            Some("yes"),
        ),
        (
            &kept.path,
            kept.digest,
            With::Configured { plan: PlanId(1) },
            Some("yes"),
        ),
    ] {
        let ready = prepare(path, install_path, &digest).await.unwrap();
        apply_binary(&ready).await.unwrap();
        host.manager.stop(PATIENCE, false).await.unwrap();
        let life = host.manager.start(digest, with).await.unwrap();
        assert_eq!(told(life.pid).as_deref(), expected, "{with:?}");
    }
}

#[tokio::test]
async fn apt_then_reboot_the_last_good_binary_serves_where_somebody_installed_another() {
    let host = Host::new(&Recipe::sound("1.0.0"));
    let before = host.up().await;
    let backups = host.settings.backups.clone();
    fs::create_dir(&backups).unwrap();
    let running = Source::Process(before.life.pid);
    backup_current_binary(running, &backups).await.unwrap();
    write_allowed(&host.settings.data_dir, &[before.digest]).unwrap();
    fs::remove_file(&host.settings.install_path).unwrap();
    let packaged = host.mint(&Recipe::sound("1.2.0"), "database");
    kill(host.status().await.supervisor_pid);
    kill(before.life.pid);
    host.manager.ensure_supervisor().await.unwrap();
    host.place.wait_healthy().await;
    assert_eq!(host.running().await.digest, before.digest);
    let problem = host.status().await.problem.unwrap();
    assert!(problem.contains("aegis-updates node accept"), "{problem}");
    assert_eq!(host.installed().to_string(), packaged.sha256);

    let accepted = [before.digest, host.installed()];
    write_allowed(&host.settings.data_dir, &accepted).unwrap();
    kill(host.running().await.life.pid);
    let taken = |status: &Status| status.problem.is_none() && status.database.is_some();
    host.wait_status("the accepted file runs", taken).await;
    assert_eq!(host.running().await.digest, host.installed());
}

#[tokio::test]
async fn a_database_comes_back_when_who_stopped_it_is_gone() {
    let mut host = Host::new(&Recipe::sound("1.0.0"));
    host.settings.back_after = Duration::from_millis(500);
    host.save();
    host.up().await;
    host.manager.stop(PATIENCE, false).await.unwrap();
    let status = host.status().await;
    assert_eq!((status.desired, status.database), (Desired::Down, None));
    host.wait_status("it is back", |status| status.database.is_some())
        .await;
}

/// The database gets the hard limit on open files and all of its configured supplementary groups.
#[tokio::test]
async fn open_files_and_second_group_are_given_to_the_database() {
    let mut host = Host::new(&Recipe::sound("1.0.0"));
    if !rustix::process::geteuid().is_root() {
        println!("skipped: needs root");
        return;
    }
    let owner = Owner {
        user: 0,
        group: 0,
        groups: vec![0, 4, 27],
    };
    host.settings.owner = Some(owner.clone());
    host.save();
    let running = host.up().await;
    let (rights, open_files) = proc::rights(running.life.pid).unwrap();
    assert_eq!(rights, owner);
    let most = rustix::process::getrlimit(rustix::process::Resource::Nofile).maximum;
    assert_eq!(open_files, most);
}

/// The daemon must distinguish an unwritable directory from another cluster's ownership marker.
#[test]
fn read_only_directory_a_directory_that_takes_no_file_is_told_from_a_foreign_one() {
    let directory = tempfile::tempdir().unwrap();
    let mounted = Mounted::at(directory.path(), "ro");
    if mounted.is_none() {
        return;
    }
    match marker::claim(&directory.path().join("database"), "c-1") {
        Err(marker::Error::Io(error)) => assert!(error.is_not_writable(), "{error}"),
        other => panic!("{other:?}"),
    }
    assert!(require_writable(directory.path()).is_err());
}

/// A port can be bound with no owning process while the kernel tears down a killed database. The
/// test reproduces this by leaving the listener in transit on a Unix socket.
#[tokio::test]
async fn a_port_that_no_process_holds_is_waited_for() {
    let host = Host::new(&Recipe::sound("1.0.0"));
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, host.place.port.number)).unwrap();
    let (on_its_way, other_end) = UnixStream::pair().unwrap();
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    let sent = [listener.as_fd()];
    assert!(control.push(SendAncillaryMessage::ScmRights(&sent)));
    let told = [IoSlice::new(b"x")];
    sendmsg(&on_its_way, &told, &mut control, SendFlags::empty()).unwrap();
    drop(listener);

    let mut supervised = pin!(host.manager.ensure_supervisor());
    let early = timeout(Duration::from_millis(200), &mut supervised).await;
    assert!(early.is_err(), "the port is taken: {early:?}");
    drop((on_its_way, other_end));
    supervised.await.unwrap();
    host.place.wait_healthy().await;
}
