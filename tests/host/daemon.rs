//! Runs the agent's driver with the real executor and a real database, to test that it replaces a
//! dead supervisor without an instruction from the cluster.

use std::sync::Arc;
use std::time::Duration;

use aegis_updates_core::fleet::observation::{Notice, Report};
use aegis_updates_core::host_machine::{Host as Machine, Ledger};
use aegis_updates_host::adapter::{Adapter, Aegis, RejoinEvidence, aegis};
use aegis_updates_host::binary::Reach;
use aegis_updates_host::boot::Boot;
use aegis_updates_host::driver::Driver;
use aegis_updates_host::executor::{Executor, Places};
use aegis_updates_host::ledger_file::LedgerFile;
use aegis_updates_host::lock::ExecutorLock;
use aegis_updates_host::readiness::{State, Switch};
use aegis_updates_host::trust::Keyring;
use aegis_updates_testbed::support::node::PATIENCE;
use aegis_updates_testbed::support::release::Recipe;
use aegis_updates_testbed::support::wait::{wait_for, wait_until};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::log::Log;
use crate::world::{Host, kill};

fn driver(host: &Host, log: &Arc<Log>) -> Driver {
    let root = host.root.path();
    let settings = aegis::Settings {
        address: host.place.port.address(),
        node_id: host.place.id.clone(),
        timeout: Duration::from_secs(1),
        authority: None,
        tls_name: None,
        rejoin_evidence: RejoinEvidence::Itself,
        advertised: Default::default(),
    };
    let places = Places {
        install: host.settings.install(),
        artifacts: root.to_owned(),
        backups: root.to_owned(),
        data: None,
        port: host.place.port.number,
        reach: Reach::default(),
        keyring: Keyring::new(root.join("trust"), &Reach::default()),
    };
    let effects = Executor::new(
        LedgerFile::new(root, &host.settings.data_dir),
        Arc::new(Adapter::Aegis(Aegis::new(settings, None).unwrap())),
        host.manager.clone(),
        log.clone(),
        places,
        ExecutorLock::take(&root.join("executor.lock")).unwrap(),
    );
    Driver {
        host: Machine::new(Ledger::new("n1".parse().unwrap())),
        effects: Arc::new(effects),
        link: log.clone(),
        switch: Switch::new(State::Ready, "as before"),
        boot: Boot::read().unwrap(),
    }
}

#[tokio::test]
async fn supervisor_dies() {
    let host = Host::new(&Recipe::sound("1.0.0"));
    let running = host.up().await;
    let before = host.status().await.supervisor_pid;
    let log = Arc::new(Log::new());
    let (_stop, stopped) = watch::channel(false);
    let driving = tokio::spawn(driver(&host, &log).run(stopped));

    kill(before);
    let killed = Instant::now();
    host.wait_status("a new supervisor runs", |status| {
        status.supervisor_pid != before
    })
    .await;
    println!("made after {:?}", killed.elapsed());
    assert_eq!(
        host.running().await,
        running,
        "the database was not touched"
    );
    let told = wait_for(PATIENCE, "the agent reports the recovery", async || {
        let reports = log.reports.lock().unwrap();
        reports.iter().find_map(|seen| match &seen.report {
            Report::Noticed(Notice::ActedIsolated { detail }) => Some(detail.clone()),
            _ => None,
        })
    });
    let told = told.await;
    assert!(told.contains("supervisor"), "{told}");

    kill(running.life.pid);
    wait_until(PATIENCE, "the database is back", async || {
        host.status()
            .await
            .database
            .is_some_and(|life| life != running.life)
    })
    .await;
    driving.abort();
}
