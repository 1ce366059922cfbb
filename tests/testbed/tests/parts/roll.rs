//! Tests the testbed's report by performing a rolling update of three stand-in databases under
//! client load, without daemons. One test drains each node before its restart, and expects no
//! failed requests. The other does not, and expects the report to show the failures.

use std::collections::BTreeSet;

use aegis_updates_testbed::balancer::{Balancer, EventKind};
use aegis_updates_testbed::load::Load;
use aegis_updates_testbed::node_updates::StepFact;
use aegis_updates_testbed::observations::Health;
use aegis_updates_testbed::observer::Observer;
use aegis_updates_testbed::read_back::read_back;
use aegis_updates_testbed::rules::scenario::{Verdict, check_all};
use aegis_updates_testbed::scenario_result::{Expected, ScenarioResult, UpdateOrder};
use aegis_updates_testbed::support::node::{NODE_TIMEOUT, Node};
use aegis_updates_testbed::support::wait::wait_until;
use aegis_updates_testbed::{report, scenario_result};

use crate::fixture::{FakeDaemon, Fixture, failures, load_config, three_fake_daemons};

/// Updates every node to the new release. Each node is drained first only if `should_drain` is set.
async fn roll(fixture: &Fixture, should_drain: bool) -> ScenarioResult {
    let daemons = three_fake_daemons().await;
    let mut nodes = fixture.start_all().await;
    let observer = fixture.observer();
    for setup in &fixture.setups {
        wait_for_version(&observer, &setup.id, "1.0.0").await;
    }
    let balancer = fixture.balancer(&daemons).await;
    let from_ms = fixture.clock.now_ms();
    let config = load_config(&balancer);
    let load = Load::start(&config, fixture.clock);
    wait_until(NODE_TIMEOUT, "the load has started", || async {
        load.sent() > 20
    })
    .await;
    let mut roll = Roll {
        fixture,
        daemons,
        balancer,
        observer,
        facts: Vec::new(),
    };
    // n1 plays the leader, so it is updated last.
    for index in [1, 2, 0] {
        roll.update(index, &mut nodes, &load, should_drain).await;
    }
    // Keep the load running past the last update, then collect the results.
    let sent_before = load.sent();
    wait_until(NODE_TIMEOUT, "100 more requests have finished", || async {
        load.sent() > sent_before + 100
    })
    .await;
    let log = load.finish().await;
    let read_back = read_back(&log.acknowledged, &fixture.addresses()).await;
    let observed = roll.observer.finish().await;
    let to_ms = fixture.clock.now_ms();
    for node in nodes {
        node.stop().await;
    }
    ScenarioResult {
        name: "by hand".to_owned(),
        title: "a roll 1.0.0 → 1.1.0".to_owned(),
        from_ms,
        to_ms,
        status: "Completed".to_owned(),
        facts: roll.facts,
        initial_leader: Some("n1".to_owned()),
        connections: config.connections,
        load: log,
        read_back,
        balancer: roll.balancer.events(),
        observations: observed,
        expected: expected(fixture),
        extra_checks: Vec::new(),
    }
}

/// A rolling update in progress. `facts` holds the step events that real daemons would record.
struct Roll<'a> {
    fixture: &'a Fixture,
    daemons: Vec<FakeDaemon>,
    balancer: Balancer,
    observer: Observer,
    facts: Vec<StepFact>,
}

impl<'a> Roll<'a> {
    /// Updates one node from the old release to the new one.
    async fn update(
        &mut self,
        index: usize,
        nodes: &mut Vec<Node<'a>>,
        load: &Load,
        should_drain: bool,
    ) {
        let (fixture, setup) = (self.fixture, &self.fixture.setups[index]);
        self.facts.push(fixture.fact(&setup.id, "Draining"));
        if should_drain {
            self.daemons[index].set_status(503);
            wait_until(
                NODE_TIMEOUT,
                "the balancer has drained the node",
                || async {
                    !self.in_rotation(&setup.id) && self.balancer.in_flight(&setup.id) == Some(0)
                },
            )
            .await;
        }
        self.facts.push(fixture.fact(&setup.id, "Restarting"));
        let position = nodes.iter().position(|node| node.setup.id == setup.id);
        let failed_before = load.failed();
        nodes.remove(position.unwrap()).stop().await;
        if !should_drain {
            // The balancer still routes to the stopped node. Wait for a failed request, however
            // slow the clients are.
            wait_until(
                NODE_TIMEOUT,
                "a request to the stopped node has failed",
                || async { load.failed() > failed_before },
            )
            .await;
        }
        let node = setup.start(&fixture.new.path);
        self.facts.push(fixture.fact(&setup.id, "Verifying"));
        setup.wait_healthy().await;
        nodes.push(node);
        // The observer probes every 50 ms. If the next node stopped sooner, both would appear to be
        // down at once.
        wait_for_version(&self.observer, &setup.id, "1.1.0").await;
        self.daemons[index].set_status(200);
        wait_until(NODE_TIMEOUT, "the node is back in rotation", || async {
            self.in_rotation(&setup.id)
        })
        .await;
        self.facts.push(fixture.fact(&setup.id, "Updated"));
    }

    fn in_rotation(&self, name: &str) -> bool {
        self.balancer
            .in_rotation()
            .iter()
            .any(|other| other == name)
    }
}

/// Waits until the observer's latest probe shows the database as healthy with this version.
async fn wait_for_version(observer: &Observer, name: &str, version: &str) {
    let healthy = Health::Healthy {
        version: version.to_owned(),
    };
    wait_until(NODE_TIMEOUT, "the observer saw the version", || async {
        observer.observations().health_at(name, u64::MAX) == Some(&healthy)
    })
    .await;
}

fn expected(fixture: &Fixture) -> Expected {
    let names: Vec<String> = fixture
        .setups
        .iter()
        .map(|setup| setup.id.clone())
        .collect();
    let database = scenario_result::ExpectedDatabase {
        digest: fixture.new.sha256.clone(),
        version: fixture.new.version.clone(),
        starts: 1,
    };
    Expected {
        status: "Completed".to_owned(),
        databases: names
            .iter()
            .map(|name| (name.clone(), database.clone()))
            .collect(),
        digests_allowed: BTreeSet::from([fixture.old.sha256.clone(), fixture.new.sha256.clone()]),
        updated_nodes: names.into_iter().collect(),
        order: UpdateOrder::LeaderLast,
        max_unavailable: 1,
        failures: scenario_result::FailurePolicy::Forbidden,
        requests_min: 100,
        writes_min: 50,
        rate_min_per_s: 150.0,
        connections_min: 8,
    }
}

/// Returns the failed checks, except the load rate and the observer's scan gaps. Those depend on
/// how busy the machine is with other tests.
fn failed_checks(result: &ScenarioResult) -> Vec<Verdict> {
    let machine_dependent = ["rate", "observer"];
    let verdicts = check_all(result).into_iter();
    verdicts
        .filter(|verdict| !verdict.ok && !machine_dependent.contains(&verdict.name))
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn update_with_drain_fails_no_requests() {
    let fixture = Fixture::new();
    // `true` drains each node first.
    let result = roll(&fixture, true).await;
    assert_eq!(failures(&result.load), Vec::<String>::new());
    let text = report::render(std::slice::from_ref(&result));
    assert!(failed_checks(&result).is_empty(), "{text}");
    assert!(text.contains("overhead: scheduling"), "{text}");
}

#[tokio::test(flavor = "multi_thread")]
async fn update_without_drain_reports_failed_requests() {
    let fixture = Fixture::new();
    // `false` stops each node without a drain.
    let result = roll(&fixture, false).await;
    let failed_checks = failed_checks(&result);
    assert_eq!(
        failed_checks
            .iter()
            .map(|verdict| verdict.name)
            .collect::<Vec<_>>(),
        ["requests"],
        "{failed_checks:#?}"
    );
    let failed = result
        .balancer
        .iter()
        .filter(|event| matches!(event.kind, EventKind::Failed { .. }))
        .count();
    assert_eq!(
        failed,
        failures(&result.load).len(),
        "balancer and clients agree on what failed"
    );
    assert!(
        result.read_back.lost.is_empty(),
        "a graceful stop loses no writes"
    );
}
