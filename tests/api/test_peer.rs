//! A second Raft member that tests use only as a client. It lets them call the peer listener of the
//! member under test, whose ID is `ME`, with a chosen certificate.

use std::sync::{Arc, OnceLock};

use aegis_updates_raft::fatal::Fatal;
use aegis_updates_raft::member::{self, Member, PeerSettings, RaftSnapshotPolicy, Timing};
use aegis_updates_raft::pki::Authority;
use aegis_updates_raft::store::{self, Presence, Store};
use aegis_updates_server::testing::{StateMachine, peer_handler};
use aegis_updates_testbed::in_process::rig::{CLUSTER, ME, issue_credentials};
use tempfile::TempDir;
use tokio::net::TcpListener;

pub struct TestPeer {
    pub member: Member,
    _dir: TempDir,
}

/// Starts a peer with a certificate from `authority` for member `id` of the test cluster. `peer` is
/// the address of the member under test.
pub async fn start_peer(id: u64, authority: &Authority, target_address: &str) -> TestPeer {
    start_peer_in_cluster(id, CLUSTER, authority, target_address).await
}

/// Like `start_peer`, but the certificate names the given cluster.
pub async fn start_peer_in_cluster(
    id: u64,
    cluster: &str,
    authority: &Authority,
    target_address: &str,
) -> TestPeer {
    let dir = TempDir::new().unwrap();
    let identity = store::Identity {
        cluster: cluster.to_owned(),
        member: id,
        incarnation: 1,
    };
    // Ignore fatal errors, because the peer's own storage is not under test.
    let fatal = Fatal::new(|_| {});
    let store = Store::open(dir.path(), identity, Presence::MayBeNew, fatal.clone()).unwrap();
    let peers = PeerSettings {
        listener: TcpListener::bind("127.0.0.1:0").await.unwrap(),
        credentials: issue_credentials(authority, id, cluster),
        // The peer has no service behind its own listener, and accepts no joins.
        handler: peer_handler(Arc::new(OnceLock::new())),
        join_filter: Arc::new(|_| false),
        anonymous_join: false,
        advertised: None,
        addresses: [(ME.0, target_address.to_owned())].into(),
        faults: None,
    };
    let settings = member::RaftSettings {
        timing: Timing::LAN,
        snapshots: RaftSnapshotPolicy::default(),
    };
    let (machine, _) = StateMachine::new(fatal);
    let member = Member::start(settings, store, machine, peers)
        .await
        .unwrap();
    TestPeer { member, _dir: dir }
}
