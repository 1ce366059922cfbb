//! Builds the cluster of a chaos round. The first host forms the cluster, and the others join
//! through any member.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use aegis_updates_cluster::state_machine::commands::{
    Command, CreateToken, FormCluster, JoinCluster, Settings,
};
use aegis_updates_model::access::token::Permission;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::{MemberId, NodeName};
use aegis_updates_raft::application::Node as RaftNode;
use aegis_updates_raft::network::{JOIN, request_join};
use aegis_updates_raft::pki::{Authority, Credentials, Request, fingerprint, public_key_hash};
use aegis_updates_server::testing::wire::{Admitted, JoinRequest, JoinResponse};
use aegis_updates_server::testing::{MemberService, StateService as _, wire};
use hyper::body::Bytes;
use tokio::time::{Instant, sleep};

use super::cluster::{ChaosCluster, MemberEntry, REQUEST_TIMEOUT};
use super::daemon::MemberHost;
use super::helpers::{CLUSTER, WAIT_TIMEOUT, admin_call};
use super::member::Life;
use super::platform::{empty_dir, free_address, wall_now};
use super::round::SETTLE_TIMEOUT;

impl ChaosCluster {
    /// Starts the first member and forms the cluster.
    pub async fn start_founder(self: Arc<Self>) {
        let (name, address) = self.new_host().await;
        let credentials = founder_credentials(&self.authority, address);
        let id = MemberId(1);
        let authority = Some(self.authority.clone());
        let form_command = self.form_command(&name, address);
        self.clone()
            .start_member(name.clone(), id, address, credentials, authority)
            .await;
        // Initialize a Raft group of one member, and then commit `FormCluster`.
        let raft_node = RaftNode {
            name: name.to_string(),
            peer_addr: address.to_string(),
            key: None,
        };
        self.call_with_timeout(WAIT_TIMEOUT, &name, async move |member_service| {
            let replica = member_service.replica();
            replica.member().init(raft_node).await.unwrap();
            let form_request = replica.member_request(Command::FormCluster(form_command));
            while replica.state().head.cluster.is_none() {
                // This fails until the member has elected itself.
                let _ = replica.submit(form_request.clone()).await;
            }
        })
        .await
        .expect("the cluster is formed");
    }

    fn form_command(&self, name: &NodeName, address: SocketAddr) -> FormCluster {
        FormCluster {
            address: format!("http://{name}:1"),
            peer: address.to_string(),
            settings: Settings {
                quorum_loss_grace_ms: self.config.grace_ms,
                url_allow: vec!["https://".to_owned(), "upload://".to_owned()],
                ..Settings::default()
            },
            ..founder(CLUSTER, name.clone())
        }
    }

    /// Adds a new host, which retries its join through random members until it is admitted.
    pub async fn join(self: Arc<Self>) -> NodeName {
        let (name, address) = self.new_host().await;
        // Build a join token, and a join request that uses it.
        let secret = Digest::of(format!("ticket of {name}").as_bytes());
        let token = Command::CreateToken(CreateToken {
            id: format!("join-{name}"),
            hash: Digest::of(secret.as_bytes()),
            grants: Permission::Join,
            ttl_ms: 600_000,
            key: None,
        });
        let request = Request::create().unwrap();
        let join_request = JoinRequest {
            owned_by: None,
            joiner: JoinCluster {
                token: Digest::of(secret.as_bytes()),
                nonce: Digest::of(format!("nonce of {name}").as_bytes()),
                node: name.clone(),
                address: format!("http://{name}:1"),
                api: String::new(),
                peer: address.to_string(),
                zone: None,
                key: Some(requested_key(&request)),
                observe_only: false,
            },
            csr_pem: request.csr_pem,
        };
        // Each attempt creates the token and then sends the request, because either can fail.
        let started_at = Instant::now();
        let admitted = loop {
            assert!(
                started_at.elapsed() < SETTLE_TIMEOUT,
                "no member admitted {name}"
            );
            let contact = self.pick_member();
            let call = admin_call(token.clone());
            // Ignore the result, because the command is rejected if the token already exists.
            let create_join_token = async move |member_service: Arc<MemberService>| {
                drop(member_service.submit(call).await)
            };
            self.call(&contact, create_join_token).await;
            match self.request_join(&contact, &join_request).await {
                Some(admitted) => break admitted,
                None => sleep(Duration::from_millis(200)).await,
            }
        };
        let credentials = Credentials {
            authority_pem: admitted.authority_pem,
            certificate_pem: admitted.certificate_pem,
            key_pem: request.key_pem,
        };
        let id = admitted.member;
        self.start_member(name.clone(), id, address, credentials, None)
            .await;
        name
    }

    /// Sends one join request to the member `contact`. Returns `None` unless the host is admitted.
    async fn request_join(
        &self,
        contact: &NodeName,
        join_request: &JoinRequest,
    ) -> Option<Admitted> {
        let address = {
            let members = self.members.lock().unwrap();
            members.get(contact)?.host.address.to_string()
        };
        let body = Bytes::from(wire::encode(join_request).ok()?);
        let request = http::Request::post(JOIN).body(body).ok()?;
        let ca_fingerprint = fingerprint(&self.authority.certificate_pem).ok()?;
        let response = request_join(&address, ca_fingerprint, request, REQUEST_TIMEOUT)
            .await
            .ok()?;
        match wire::decode(response.body()).ok()? {
            JoinResponse::Admitted(admitted) => Some(admitted),
            _ => None,
        }
    }

    /// Allocates a name and a peer address, and adds a model database host with that name.
    async fn new_host(&self) -> (NodeName, SocketAddr) {
        let number = self.next_number();
        let name: NodeName = format!("node-{number}").parse().unwrap();
        let address = free_address(number).await;
        let host_number = usize::try_from(number).unwrap();
        self.fleet.with(|hosts| hosts.add(&name, host_number));
        (name, address)
    }

    /// Starts a member's daemon in an empty directory and adds it to `members`.
    async fn start_member(
        self: Arc<Self>,
        name: NodeName,
        id: MemberId,
        address: SocketAddr,
        credentials: Credentials,
        authority: Option<Authority>,
    ) {
        let api = match self.config.serves_api {
            true => Some(free_address(100 + id.0).await),
            false => None,
        };
        let member_host = Arc::new(MemberHost {
            api,
            name: name.clone(),
            id,
            address,
            dir: empty_dir(),
            credentials,
            authority,
        });
        let running_daemon = Life::begin(member_host.clone(), self.clone()).await;
        let entry = MemberEntry {
            host: member_host,
            daemon: Some(running_daemon),
            has_fault: false,
        };
        self.members.lock().unwrap().insert(name, entry);
    }
}

/// Returns the key that a joining host must declare with this certificate request.
pub fn requested_key(request: &Request) -> Digest {
    Digest::from_bytes(public_key_hash(&request.csr_pem).unwrap())
}

/// Issues the founder's certificate directly, because there is no member to ask.
pub fn founder_credentials(authority: &Authority, address: SocketAddr) -> Credentials {
    let request = Request::create().unwrap();
    let host = [address.ip().to_string()];
    let issued = authority.issue(&request.csr_pem, CLUSTER, 1, &host, wall_now());
    Credentials {
        authority_pem: authority.certificate_pem.clone(),
        certificate_pem: issued.unwrap(),
        key_pem: request.key_pem,
    }
}

/// Returns the command with which member 1 forms a cluster, with default settings and no addresses.
pub fn founder(cluster: &str, node: NodeName) -> FormCluster {
    FormCluster {
        cluster: cluster.to_owned(),
        node,
        member: MemberId(1),
        address: String::new(),
        api: String::new(),
        peer: String::new(),
        zone: None,
        key: None,
        observe_only: false,
        settings: Settings::default(),
        token: None,
    }
}
