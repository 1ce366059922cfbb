//! Tests the executor and the data checks for a stopped database that has its own replication log.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use aegis_updates_host::testing::HostEffects;
use aegis_updates_host::{
    BuiltinManager, Executor, Helper, HostPaths, LedgerFile, Protector, ReadinessState,
    ReadinessSwitch, Site, SupervisorSettings,
};
use aegis_updates_host_database::http::Http;
use aegis_updates_host_database::{Adapter, CopyStore, DataDir};
use aegis_updates_host_os::ExecutorLock;
use aegis_updates_host_release::{FetchConfig, Keyring};
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::fleet::intent::Goal;
use aegis_updates_node::host_machine::Effect;
use aegis_updates_testbed::ports::Port;
use serde_json::{Value, json};

use crate::fake_cluster::FakeCluster;

fn adapter(settings: Value) -> Arc<Adapter> {
    let http = Http::new(
        serde_json::from_value(settings).unwrap(),
        Default::default(),
    );
    Arc::new(Adapter::Http(Box::new(http.unwrap())))
}

fn manager(root: &Path, port: &Port) -> Arc<BuiltinManager> {
    let settings = SupervisorSettings::new(root.to_owned(), root.join("database"), Vec::new());
    Arc::new(BuiltinManager::new(settings, port.number, Vec::new()))
}

pub fn protector(root: &Path, port: &Port, settings: Value) -> Protector {
    Protector::new(site(root, port, settings), None)
}

pub fn site(root: &Path, port: &Port, settings: Value) -> Site {
    Site {
        adapter: adapter(settings),
        process: manager(root, port),
        link: Arc::new(FakeCluster::new()),
        helper: Helper {
            directory: root.join("checks"),
            command: vec!["false".into()],
            transient_unit: None,
        },
        install: root.join("database").into(),
        binaries: Vec::new(),
        address: port.address(),
        data_dir: Some(root.join("data")),
        configured_launch: Arc::new(|| None),
        carries_secrets: false,
        clients_wait: true,
        readiness: ReadinessSwitch::new(ReadinessState::Ready, ""),
        digests: Arc::default(),
    }
}

#[tokio::test]
async fn hard_fork_transfers_no_leadership() {
    let (directory, port) = (tempfile::tempdir().unwrap(), Port::lease().unwrap());
    let (root, url) = (directory.path(), format!("http://{}/", port.address()));
    let mut cluster = FakeCluster::new();
    cluster
        .stored_binaries
        .push(("n2".parse().unwrap(), Vec::new()));
    let cluster = Arc::new(cluster);
    let settings = json!({
        "health": { "url": url },
        "caught_up": { "url": url },
        "leader": { "url": url, "condition": { "pointer": "/role", "equals": "leader" } },
        "transfer_leadership": { "url": url },
    });
    let paths = HostPaths {
        install: root.join("database").into(),
        artifacts: root.to_owned(),
        backups: root.to_owned(),
        port: port.number,
        fetch_config: FetchConfig::default(),
        keyring: Keyring::new(root.to_owned(), &FetchConfig::default()),
    };
    let executor = Executor::new(
        LedgerFile::new(root, root),
        adapter(settings),
        manager(root, &port),
        cluster.clone(),
        paths,
        ExecutorLock::try_acquire(&root.join("lock")).unwrap(),
    );
    let drain = Effect::Drain {
        hooks: Vec::new(),
        timeout: Millis::seconds(5),
    };
    cluster.set_intent(Goal::Drain);
    executor.run(&drain, &Default::default()).await.unwrap_err();
    cluster.set_hard_fork();
    executor.run(&drain, &Default::default()).await.unwrap();
}

#[tokio::test]
async fn rollback_ignores_the_copy_of_an_earlier_release() {
    let (directory, port) = (tempfile::tempdir().unwrap(), Port::lease().unwrap());
    let (root, binary) = (directory.path(), Digest::of(b"old"));
    fs::create_dir_all(root.join(format!("data/.aegis-updates/p-1-{binary}/log"))).unwrap();
    CopyStore::create(
        &DataDir::open(&root.join("data"), None).unwrap(),
        &root.join("daemon"),
    )
    .unwrap();
    let protector = |settings| protector(root, &port, settings);
    let probe = json!({ "url": format!("http://{}/", port.address()) });
    let standalone = protector(json!({ "health": probe }));
    assert!(standalone.has_whole_copy(binary).await);
    let member = protector(json!({ "health": probe, "caught_up": probe }));
    assert!(!member.has_whole_copy(binary).await);
}
