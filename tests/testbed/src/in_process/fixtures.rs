//! Fixtures that bring a `Rig` to the state that a test needs, such as a formed cluster or a
//! running plan.
//!
//! Only the first node has a real member. The others exist only in the cluster state, and the
//! fixtures append the entries that their hosts and the leader would propose.
//!
//! In a plan, each host first stages the release. The leader then grants a node's update, and its
//! host needs a permit to drain or restart.

use std::collections::BTreeSet;

use aegis_updates_cluster::state_machine::commands::{
    AcceptPermit, Command, CreateToken, ExecutePlan, FormCluster, Grant, JoinCluster, Purpose,
    Settings,
};
use aegis_updates_cluster::state_machine::refusal::Refusal;
use aegis_updates_cluster::state_machine::state::Reply;
use aegis_updates_cluster::state_machine::submission::{RequestKey, Submission};
use aegis_updates_model::access::principal::{Principal, Role};
use aegis_updates_model::access::secret::Secret;
use aegis_updates_model::access::token::Permission;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::{MemberId, NodeName, PlanId};
use aegis_updates_model::data::copy::{CopyId, CopyInfo, CopyKind};
use aegis_updates_model::fleet::intent::{Evidence, Permit, PermitKind};
use aegis_updates_model::fleet::node::Node;
use aegis_updates_model::fleet::observation::{Database, IntentResult, Observation, Report};
use aegis_updates_model::fleet::view::Sample;
use aegis_updates_model::plans::spec::{Binary, Release, Spec};
use aegis_updates_model::plans::strategy::Strategy;
use aegis_updates_model::releases::repository::{Metadata, Repository};
use aegis_updates_server::testing::wire::SampleRequest;
use futures_util::stream::{self, StreamExt as _};

use super::rig::{CLUSTER, ME, Rig};

pub const PLAN: PlanId = PlanId(1);
/// Enough to share disk syncs. A proposal's timeout includes its wait for the earlier ones, which is
/// long while a table is nearly full and the machine is busy.
const CONCURRENT_PROPOSALS: usize = 64;

pub fn node_name(number: u64) -> NodeName {
    format!("node-{number}").parse().unwrap()
}

/// Returns the secret of the token that `Rig::with_nodes` creates for this role.
pub fn secret_of(role: Role) -> String {
    format!("aut_{role}")
}

/// The binary that every node runs before a plan.
pub fn old_binary() -> Binary {
    Binary {
        version: "1.0.0".to_owned(),
        digest: Digest::of(b"old"),
    }
}

/// Describes a plan that updates the nodes with these numbers, or all nodes, to 1.1.0.
pub fn spec(nodes: Option<&[u64]>, strategy: Strategy) -> Spec {
    Spec {
        release: Some(Release {
            version: "1.1.0".parse().unwrap(),
            url: "https://ok.example/aegis-1.1.0".to_owned(),
            sha256: Digest::of(b"new"),
            upgrades_from: None,
            back_up_data: false,
            hard_fork: false,
            irreversible: false,
        }),
        drain_ms: None,
        nodes: nodes.map(|numbers| numbers.iter().map(|number| node_name(*number)).collect()),
        strategy,
        data: Default::default(),
        kept_waits: Default::default(),
    }
}

/// A release repository with no releases.
pub fn repository() -> Repository {
    Repository {
        url: "https://ok.example/releases".to_owned(),
        product: "aegis-server".to_owned(),
        root: "{}".to_owned(),
        metadata: Metadata::default(),
        window: None,
        cohorts: BTreeSet::new(),
    }
}

pub fn joiner(number: u64, token: Digest) -> JoinCluster {
    JoinCluster {
        token,
        nonce: Digest::of(format!("nonce {number}").as_bytes()),
        node: node_name(number),
        address: format!("http://host-{number}:1"),
        api: String::new(),
        peer: format!("host-{number}:2"),
        zone: None,
        key: None,
        observe_only: false,
    }
}

pub fn join_token(id: &str, secret: Digest) -> Command {
    Command::CreateToken(CreateToken {
        id: id.to_owned(),
        hash: secret,
        grants: Permission::Join,
        ttl_ms: 3_600_000,
        key: None,
    })
}

impl Rig {
    /// Forms a cluster with this many nodes and one token per role. Only the first node has a
    /// running member.
    pub async fn with_nodes(nodes: u64) -> Self {
        Self::with_voters_max(nodes, 5).await
    }

    pub async fn with_voters_max(nodes: u64, voters_max: usize) -> Self {
        let rig = Self::unformed().await;
        let founder = FormCluster {
            cluster: CLUSTER.to_owned(),
            node: node_name(1),
            member: ME,
            address: "http://127.0.0.1:1".to_owned(),
            api: String::new(),
            peer: rig.peer.clone(),
            zone: None,
            key: None,
            observe_only: false,
            settings: Settings {
                url_allow: vec!["https://ok.example/".to_owned(), "upload://".to_owned()],
                voters_max,
                ..Settings::default()
            },
            token: None,
        };
        // Submit through the replica, so that the replicated wall clock starts at the host's time.
        let replica = rig.member_service.replica();
        let formed = replica
            .submit(replica.member_request(Command::FormCluster(founder)))
            .await;
        formed.unwrap();
        for role in Role::ALL {
            rig.must_apply(
                ME,
                token(
                    &format!("{role}-1"),
                    &secret_of(role),
                    Permission::Role(role),
                ),
            )
            .await;
        }
        for number in 2..=nodes {
            let secret = Digest::of(&number.to_be_bytes());
            rig.must_apply(ME, join_token(&format!("join-{number}"), secret))
                .await;
            rig.must_apply(ME, Command::JoinCluster(joiner(number, secret)))
                .await;
        }
        rig
    }

    /// Appends a command as a proposal of `member`, and returns its result.
    pub async fn try_apply(&self, member: MemberId, command: Command) -> Result<Reply, Refusal> {
        self.append(&submission(member, command)).await
    }

    /// Like `try_apply`, but panics if the command is rejected.
    pub async fn must_apply(&self, member: MemberId, command: Command) -> Reply {
        let debug_text = format!("{command:?}");
        match self.try_apply(member, command).await {
            Ok(reply) => reply,
            Err(refusal) => panic!("{debug_text}: {refusal}"),
        }
    }

    /// Appends the submissions concurrently and asserts that none is rejected.
    pub async fn must_apply_all(&self, submissions: impl Iterator<Item = Submission>) {
        let append_one = |submission: Submission| async move { self.append(&submission).await };
        let outcomes = stream::iter(submissions).map(append_one);
        let refused = outcomes
            .buffer_unordered(CONCURRENT_PROPOSALS)
            .filter(|outcome| std::future::ready(outcome.is_err()));
        assert_eq!(refused.count().await, 0);
    }

    pub fn node(&self, number: u64) -> Node {
        self.state().nodes[&node_name(number)].clone()
    }

    /// Builds the next report of a node's host, for the latest instruction (generation) that it was
    /// given.
    pub fn observation(&self, number: u64, database: Database, report: Report) -> Observation {
        let node = self.node(number);
        Observation {
            node: node.name,
            generation: node.generation,
            sequence: node.sequence + 1,
            database,
            report,
            outlook: None,
        }
    }

    pub async fn commit_report(&self, number: u64, database: Database, report: Report) {
        let member = self.node(number).member;
        let next_observation = self.observation(number, database, report);
        self.must_apply(member, Command::Observe(next_observation))
            .await;
    }

    pub async fn create_plan(&self, spec: Spec) {
        self.must_apply(ME, Command::CreatePlan(spec)).await;
    }

    pub async fn execute_plan(&self) {
        let execute = Command::ExecutePlan(ExecutePlan {
            plan: PLAN,
            revision: None,
            preview_digest: None,
        });
        self.must_apply(ME, execute).await;
    }

    /// Three nodes and a plan for them that has not been executed.
    pub async fn pending() -> Self {
        Self::pending_with(Strategy::default()).await
    }

    pub async fn pending_with(strategy: Strategy) -> Self {
        let rig = Self::with_nodes(3).await;
        rig.create_plan(spec(None, strategy)).await;
        rig
    }

    /// Three nodes and a plan for them that has just been executed.
    pub async fn running() -> Self {
        Self::running_with(Strategy::default()).await
    }

    pub async fn running_with(strategy: Strategy) -> Self {
        let rig = Self::pending_with(strategy).await;
        rig.execute_plan().await;
        rig
    }

    /// A running plan in which every node has staged the new binary and reported its rollback
    /// target.
    pub async fn staged() -> Self {
        Self::staged_with(Strategy::default()).await
    }

    pub async fn staged_with(strategy: Strategy) -> Self {
        let rig = Self::running_with(strategy).await;
        rig.stage().await;
        rig
    }

    /// Makes all three hosts report their current binary, and then that the release is staged.
    pub async fn stage(&self) {
        for number in 1..=3 {
            let rollback_target = old_binary();
            self.commit_report(
                number,
                healthy_database(),
                Report::Preflight { rollback_target },
            )
            .await;
            let staged = Report::Finished {
                outcome: IntentResult::Staged,
                used_restart_permit: false,
            };
            self.commit_report(number, healthy_database(), staged).await;
        }
    }

    /// Builds a grant to update a node, with evidence that the listed nodes are healthy.
    pub fn grant(&self, number: u64, healthy_nodes: &[u64]) -> Grant {
        let evidence = healthy_nodes.iter().map(|number| Evidence {
            node: node_name(*number),
            healthy: true,
            age_ms: 10,
        });
        Grant {
            plan: PLAN,
            revision: self.state().plans[&PLAN].revision,
            node: node_name(number),
            expected_generation: self.node(number).generation,
            purpose: Purpose::Update,
            evidence: evidence.collect(),
            others: None,
        }
    }

    /// A running plan in which the leader has granted the second node's update.
    pub async fn granted() -> Self {
        let rig = Self::staged().await;
        rig.must_apply(ME, Command::Grant(rig.grant(2, &[1, 2, 3])))
            .await;
        rig
    }

    /// Builds a permit for the second node.
    pub fn permit(&self, kind: PermitKind, attempt: u64) -> Permit {
        Permit {
            generation: self.node(2).generation,
            kind,
            attempt,
        }
    }

    /// Like `granted`, and the second node's host also holds a drain permit.
    pub async fn permitted() -> Self {
        let rig = Self::granted().await;
        let permit = Command::AcceptPermit(AcceptPermit {
            node: node_name(2),
            permit: rig.permit(PermitKind::Drain, 1),
        });
        rig.must_apply(MemberId(2), permit).await;
        rig
    }

    /// Gives the leader a fresh, healthy sample from every host.
    pub fn send_health_samples(&self) {
        let state = self.state();
        for node in state.nodes.values().cloned() {
            let sample = Sample {
                healthy: true,
                version: node.database.version.or(Some(old_binary().version)),
                digest: node.database.digest.or(Some(old_binary().digest)),
                ready: !node.database.drained,
                drained: node.database.drained,
                safe_to_stop: Ok(()),
                has_response: false,
                is_health_unknown: false,
                replication: None,
                disk_free_bytes: 1 << 40,
                generation: node.generation,
                step: None,
                remarks: Default::default(),
            };
            let request = SampleRequest {
                node: node.name,
                sample,
                wall_ms: None,
                ca_rotation_step: None,
                is_in_memory: false,
                applied: Some(state.head.applied),
            };
            assert!(
                self.member_service
                    .handle_sample(node.member, request)
                    .is_leader
            );
        }
    }
}

pub fn healthy_database() -> Database {
    Database {
        digest: Some(old_binary().digest),
        installed: Some(old_binary().digest),
        version: Some("1.0.0".to_owned()),
        healthy: true,
        drained: false,
    }
}

pub fn token(id: &str, secret: &str, grants: Permission) -> Command {
    Command::CreateToken(CreateToken {
        id: id.to_owned(),
        hash: Secret::from(secret).hash(),
        grants,
        ttl_ms: 3_600_000,
        key: None,
    })
}

/// Builds a submission that advances neither replicated clock.
pub fn submission(member: MemberId, command: Command) -> Submission {
    Submission {
        elapsed_ms: 0,
        run_ms: None,
        wall_ms: 0,
        actor: Principal::Member { member },
        reason: None,
        request: None,
        command,
    }
}

/// Builds a submission with an idempotency key.
pub fn keyed_submission(member: MemberId, command: Command, key: &str) -> Submission {
    Submission {
        request: Some(RequestKey {
            key: key.to_owned(),
            body: Digest::of(key.as_bytes()),
        }),
        ..submission(member, command)
    }
}

/// Returns a data-directory copy of 2 KiB that the old binary wrote.
pub fn data_copy(number: u64) -> CopyInfo {
    CopyInfo {
        id: CopyId::numbered(number),
        kind: CopyKind::BeforeUpdate,
        binary: Some(old_binary().digest),
        created_unix_ms: number,
        bytes: 2_048,
    }
}
