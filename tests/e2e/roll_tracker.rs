//! Helpers for tests that interrupt a roll of all nodes. They start the roll, follow its facts, and
//! check which release runs at the end.

use std::time::Duration;

use aegis_updates_cluster::journal::fact::Fact;
use aegis_updates_model::base::ids::PlanId;
use aegis_updates_model::plans::progress::Step;
use aegis_updates_model::plans::strategy::OnNodeFailure;
use aegis_updates_testbed::api::Api;
use aegis_updates_testbed::cluster::Cluster;
use aegis_updates_testbed::journal::{Journal, Record};
use aegis_updates_testbed::observations::Health;
use aegis_updates_testbed::observer::Observer;
use aegis_updates_testbed::releases::Release;
use aegis_updates_testbed::stage::WAIT_TIMEOUT;
use aegis_updates_testbed::support::wait::wait_for;
use aegis_updates_testbed::{scenarios, stage};
use serde_json::{Value, json};

/// After a database has crashed twice, the cluster stops no other node for this long. Waits for a
/// plan's end must allow for it.
const CRASH_COOLDOWN: Duration = Duration::from_secs(60);
/// The time in which an operator could prevent an automatic rollback. These tests never do.
const ROLLBACK_NOTICE: &str = "2s";
pub const NAMES: [&str; 3] = ["n1", "n2", "n3"];

/// The position of each node while the second one is being updated. Any of them may be the leader.
#[derive(Debug, Clone)]
pub struct NodeOrder {
    pub updated: String,
    pub updating: String,
    /// The node whose update has not started.
    pub last: String,
}

/// A started roll to 1.1.0.
pub struct Roll {
    pub plan: PlanId,
    /// The request body that created the plan.
    pub body: Value,
    pub old: Release,
    pub new: Release,
    pub journal: Journal,
    /// The time just before the plan was created.
    pub from_ms: u64,
    /// The number of journal records that precede the plan.
    begin: usize,
    api: Api,
}

impl Roll {
    /// Publishes 1.1.0, and starts a plan that rolls it out to all nodes.
    pub async fn begin(cluster: &Cluster) -> Self {
        let (new, url) = cluster.publish_healthy("1.1.0", "1.1.0").await;
        let mut body = scenarios::plan_body(cluster, &new, &url, OnNodeFailure::RollbackNode);
        body["strategy"]["rollback_notice"] = json!(ROLLBACK_NOTICE);
        let journal = Journal::read(&cluster.api).await.unwrap();
        let first_record = journal.records.len();
        let from_ms = cluster.tools.clock.now_ms();
        let plan = cluster.api.start_plan(&body, "create").await.unwrap();
        Self {
            plan,
            body,
            old: cluster.installed.clone(),
            new,
            journal,
            from_ms,
            begin: first_record,
            api: cluster.api.clone(),
        }
    }

    /// Waits for a matching fact since the plan's start, and panics on a timeout.
    pub async fn wait_for_fact(
        &mut self,
        description: &str,
        predicate: impl Fn(&Fact) -> bool,
    ) -> Record {
        self.wait_for_fact_within(WAIT_TIMEOUT, description, predicate)
            .await
    }

    async fn wait_for_fact_within(
        &mut self,
        timeout: Duration,
        description: &str,
        predicate: impl Fn(&Fact) -> bool,
    ) -> Record {
        let result = stage::wait_for_fact(&mut self.journal, self.begin, timeout, predicate).await;
        match result {
            Ok(record) => record,
            Err(last) => {
                let summary = self.api.get("/summary", WAIT_TIMEOUT).await;
                panic!(
                    "timed out waiting until {description}; summary: {summary:?}; last records:{last}"
                )
            }
        }
    }

    /// Waits until the first node is updated and the second enters `step`.
    pub async fn until_second_enters(&mut self, step: Step) -> NodeOrder {
        let predicate =
            |fact: &Fact| matches!(fact, Fact::NodeStatus { to, .. } if to == "Updated");
        let updated = match self
            .wait_for_fact("the first node is Updated", predicate)
            .await
            .fact
        {
            Fact::NodeStatus { node, .. } => node.to_string(),
            other => panic!("unexpected fact: {other:?}"),
        };
        let first = updated.clone();
        let is_step_entry = move |fact: &Fact| matches!(fact, Fact::StepEntered { node, step: entered_step, .. } if node.as_str() != first && *entered_step == step);
        let description = format!("the second node enters {step}");
        let updating = match self.wait_for_fact(&description, is_step_entry).await.fact {
            Fact::StepEntered { node, .. } => node.to_string(),
            other => panic!("unexpected fact: {other:?}"),
        };
        let mut others = NAMES
            .into_iter()
            .filter(|name| *name != updated && *name != updating);
        let last = others.next().unwrap().to_owned();
        NodeOrder {
            updated,
            updating,
            last,
        }
    }

    /// Waits until the plan ends or pauses, and returns its status.
    pub async fn wait_for_end(&mut self) -> String {
        let plan = self.plan;
        let is_plan_end = |fact: &Fact| stage::plan_end(fact, plan).is_some();
        let record = self
            .wait_for_fact_within(CRASH_COOLDOWN + WAIT_TIMEOUT, "the plan ends", is_plan_end)
            .await;
        stage::plan_end(&record.fact, plan).unwrap().0
    }

    /// Waits until the plan ends or pauses, and asserts its status. A failure lists the newest facts
    /// first, because CI truncates long output.
    pub async fn assert_ends_as(&mut self, expected: &str) {
        let status = self.wait_for_end().await;
        let mut facts: Vec<_> = self.facts().map(|fact| format!("{fact:?}")).collect();
        facts.reverse();
        assert!(
            status == expected,
            "the plan is {status}, not {expected}. Facts, newest first:\n{}",
            facts.join("\n")
        );
    }

    /// Returns the cause of each quorum loss that the journal records for this plan.
    pub fn quorum_losses(&self) -> Vec<String> {
        let cause = |fact: &Fact| match fact {
            Fact::QuorumLost { plan, cause } if *plan == self.plan => Some(cause.clone()),
            _ => None,
        };
        self.facts().filter_map(cause).collect()
    }

    /// Returns the facts read so far since the plan was created.
    pub fn facts(&self) -> impl Iterator<Item = &Fact> {
        self.journal.records[self.begin..]
            .iter()
            .map(|record| &record.fact)
    }
}

/// Asserts that every database runs `release`, by both its executable's digest and its reported
/// version.
pub async fn assert_all_run(cluster: &Cluster, observer: &Observer, release: &Release) {
    stage::wait_all_healthy(cluster, observer).await;
    for name in cluster.names() {
        let digest = wait_for(WAIT_TIMEOUT, "the executable is hashed", async || {
            observer.observations().running(&name)?.digest.clone()
        })
        .await;
        assert_eq!(digest, release.sha256, "{name} runs a different binary");
        // `u64::MAX` selects the latest health sample.
        let health = observer.observations().health_at(&name, u64::MAX).cloned();
        let version = release.version.clone();
        assert_eq!(health, Some(Health::Healthy { version }), "{name}");
    }
}
