//! Tests of automatic rolls and rollbacks, and of how `explain` reports new, revoked and disputed
//! releases. Automatic plans start only in the update window, only once, and only while every node
//! is healthy.
//!
//! The tests call the leader's decision logic on an in-memory cluster state (`Fixture`). Its
//! `repositories` table holds one release repository, under the key `()`.

use std::collections::BTreeSet;

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::PlanId;
use aegis_updates_model::fleet::intent::{Permit, PermitKind};
use aegis_updates_model::fleet::view::Liveness;
use aegis_updates_model::plans::plan::Status;
use aegis_updates_model::plans::spec::Release;
use aegis_updates_model::releases::quarantine::{Cause, Quarantine};
use aegis_updates_model::releases::repository::{Advice, Dispute, Metadata, Repository};
use aegis_updates_model::scopes::{RollbackPreference, Scope};

use super::fixture::{Fixture, NOW, PLAN};
use crate::advice::attention::explain;
use crate::advice::automatic_rolls::obstacles;
use crate::journal::fact::Fact;
use crate::policy::Reason;
use crate::state_machine::commands::plan::roll_back_plan::newest_update;
use crate::state_machine::commands::release::roll_newest;
use crate::state_machine::commands::release::update_metadata::change_facts;
use crate::state_machine::commands::{Command, QuarantineRelease, UpdateMetadata};
use crate::state_machine::hold_gates::check_hold_and_window;

/// Returns an idle cluster on 1.1.0 whose repository offers 1.2.0. Without a `window`, automatic
/// plans are disabled. `daily 00:00-00:00` is always open.
pub(super) fn idle_cluster(window: Option<&str>) -> Fixture {
    let mut fixture = Fixture::with_nodes(3);
    fixture.plan().status = Status::Completed;
    fixture.state.head.clock.wall_ms = NOW;
    let cluster = fixture.state.head.cluster.as_mut().unwrap();
    cluster.settings.url_allow = vec!["https://ok.example/".to_owned()];
    for number in 1..=3 {
        let database = &mut fixture.node(number).database;
        database.version = Some("1.1.0".to_owned());
        (database.digest, database.installed) =
            (Some(Digest::of(b"old")), Some(Digest::of(b"old")));
    }
    fixture.state.repositories.insert(Repository {
        url: "https://ok.example/releases".to_owned(),
        product: "aegis-server".to_owned(),
        root: "{}".to_owned(),
        metadata: Metadata {
            offers: vec![Release {
                version: "1.2.0".parse().unwrap(),
                url: "https://ok.example/1.2.0".to_owned(),
                sha256: Digest::of(b"newest"),
                upgrades_from: None,
                back_up_data: false,
                hard_fork: false,
                irreversible: false,
            }],
            ..Metadata::default()
        },
        window: window.map(|window| window.parse().unwrap()),
        cohorts: BTreeSet::new(),
    });
    fixture
}

pub(super) fn starts_roll(fixture: &Fixture) -> bool {
    matches!(fixture.decide().proposal, Some(Command::RollNewest(_)))
}

#[test]
fn automatic_roll_starts_once_inside_window() {
    assert!(
        !starts_roll(&idle_cluster(None)),
        "automatic rolls are disabled"
    );
    assert!(!starts_roll(&idle_cluster(Some("wed 12:00-13:00"))));
    let mut fixture = idle_cluster(Some("wed 11:00-12:00"));
    let proposed = fixture.decide().proposal.unwrap();
    fixture.commit(proposed);
    let plan = fixture.state.active_plan().unwrap();
    assert_eq!(plan.release.as_ref().unwrap().version.to_string(), "1.2.0");
    let (id, nodes) = (plan.id, plan.nodes.len());
    assert_eq!(nodes, 3);
    let plan: &mut _ = fixture.state.plans.get_mut(&id).unwrap();
    plan.status = Status::RolledBack;
    assert!(!starts_roll(&fixture), "a release is attempted only once");
}

#[test]
fn unconfirmed_policy_blocks_the_roll_and_advises_the_window() {
    let mut fixture = idle_cluster(Some("daily 00:00-00:00"));
    let repository = fixture.state.repositories.get_mut(&()).unwrap();
    repository.cohorts.insert("early".to_owned());
    assert!(starts_roll(&fixture));
    fixture.state.head.is_policy_unconfirmed = true;
    assert_eq!(obstacles(&fixture.state)[0].code(), "policy_unconfirmed");
    assert!(!starts_roll(&fixture));
    let waits = explain(&fixture.state, &fixture.view);
    let wait = waits.iter().find(|it| it.code == "policy_unconfirmed");
    assert_eq!(
        wait.unwrap().help.last().unwrap().command,
        "aegis-updates policy set --window 'daily 00:00-00:00'"
    );
}

#[test]
fn passed_rehearsal_is_not_the_automatic_attempt() {
    for (rehearse_only, status, starts) in [
        (true, Status::Cancelled, true),
        (true, Status::Failed, false),
        (false, Status::Cancelled, false),
    ] {
        let mut fixture = idle_cluster(Some("daily 00:00-00:00"));
        let plan = fixture.plan();
        plan.release.as_mut().unwrap().sha256 = Digest::of(b"newest");
        plan.data.get_or_insert_default().rehearse_only = rehearse_only;
        plan.status = status;
        assert_eq!(starts_roll(&fixture), starts);
    }
}

/// A release's signer can limit it to a cohort, or delay it.
#[test]
fn automatic_roll_follows_signer_advice() {
    let mut fixture = idle_cluster(Some("daily 00:00-00:00"));
    let advise = |fixture: &mut Fixture, cohort: Option<&str>, not_before_ms: Option<u64>| {
        let repository_state = fixture.state.repositories.get_mut(&()).unwrap();
        let advice = Advice {
            cohort: cohort.map(str::to_owned),
            not_before_wall_ms: not_before_ms,
        };
        repository_state.metadata.advice = [(Digest::of(b"newest"), advice)].into();
    };
    advise(&mut fixture, Some("early"), None);
    assert!(!starts_roll(&fixture));
    let repository_state = fixture.state.repositories.get_mut(&()).unwrap();
    repository_state.cohorts = ["early".to_owned()].into();
    assert!(starts_roll(&fixture));
    advise(&mut fixture, None, Some(NOW + 7_200_000));
    assert!(!starts_roll(&fixture));
    let waits = explain(&fixture.state, &fixture.view);
    let released = waits.iter().find(|wait| wait.code == "released").unwrap();
    let next = released.next.as_ref().unwrap();
    assert!(next.ends_with("advises waiting another 2 h"), "{next}");
    advise(&mut fixture, None, Some(NOW));
    assert!(starts_roll(&fixture));
}

/// Returns a cluster on 1.1.0 that is offered these versions, each after this many days. The digest
/// of a release is that of its version.
fn cluster_with_offers(offers: &[(&str, u64)]) -> Fixture {
    let mut fixture = idle_cluster(Some("daily 00:00-00:00"));
    fixture.plan().release.as_mut().unwrap().version = "1.1.0".parse().unwrap();
    let metadata = &mut fixture.state.repositories.get_mut(&()).unwrap().metadata;
    let template = metadata.offers.remove(0);
    for (version, days) in offers {
        let sha256 = Digest::of(version.as_bytes());
        metadata.offers.push(Release {
            version: version.parse().unwrap(),
            sha256,
            ..template.clone()
        });
        let advice = Advice {
            cohort: None,
            not_before_wall_ms: Some(NOW + days * 86_400_000),
        };
        metadata.advice.insert(sha256, advice);
    }
    fixture
}

fn due_version(fixture: &Fixture) -> Option<String> {
    roll_newest::due(&fixture.state).map(|it| it.version.to_string())
}

fn mark_tried(fixture: &mut Fixture, version: &str) {
    let release = fixture.plan().release.as_mut().unwrap();
    release.version = version.parse().unwrap();
    release.sha256 = Digest::of(version.as_bytes());
    fixture.plan().status = Status::RolledBack;
}

#[test]
fn future_release_does_not_delay_a_fix() {
    let mut fixture = cluster_with_offers(&[("2.0.0", 90), ("1.1.1", 0)]);
    assert!(starts_roll(&fixture));
    assert_eq!(due_version(&fixture).unwrap(), "1.1.1");
    let repository = fixture.state.repositories.get(&()).unwrap();
    let future = &repository.metadata.offers[0];
    let reasons = roll_newest::reasons(&fixture.state, repository, future);
    assert!(matches!(reasons[..], [Reason::TooEarly { .. }]));

    fixture.state.head.clock.wall_ms += 90 * 86_400_000;
    assert_eq!(due_version(&fixture).unwrap(), "2.0.0");
}

#[test]
fn automatic_roll_never_falls_back_past_a_tried_release() {
    for tried in ["2.0.0", "1.2.0", "1.1.2"] {
        let offers = [("2.0.0", 90), ("1.2.0", 10), ("1.1.2", 0), ("1.1.1", 0)];
        let mut fixture = cluster_with_offers(&offers);
        assert_eq!(due_version(&fixture).unwrap(), "1.1.2");
        mark_tried(&mut fixture, tried);
        assert_eq!(due_version(&fixture), None, "{tried}");
    }
}

#[test]
fn automatic_roll_does_not_pass_a_tried_release_that_was_superseded() {
    let mut fixture = cluster_with_offers(&[("1.3.0", 90), ("1.1.1", 0)]);
    mark_tried(&mut fixture, "1.2.0");
    assert_eq!(due_version(&fixture), None);
}

#[test]
fn soonest_future_release_is_prefetched_if_no_fix_is_left() {
    let prefetched = |fixture: &Fixture| {
        roll_newest::release_to_prefetch(&fixture.state).map(|it| it.version.to_string())
    };
    let with_last = |last| cluster_with_offers(&[("2.0.0", 90), ("1.2.0", 10), (last, 0)]);
    assert_eq!(prefetched(&with_last("1.0.9")).unwrap(), "1.2.0");
    let mut tried = with_last("1.1.1");
    mark_tried(&mut tried, "1.1.1");
    assert_eq!(prefetched(&tried).unwrap(), "1.2.0");
    let mut running = with_last("1.1.0");
    for number in 1..=3 {
        let database = &mut running.node(number).database;
        database.digest = Some(Digest::of(b"1.1.0"));
        database.installed = database.digest;
    }
    assert_eq!(prefetched(&running).unwrap(), "1.2.0");
}

/// 1.2.0 can only be installed over 1.1.5 or newer.
#[test]
fn older_cluster_rolls_intermediate_release_first() {
    let mut fixture = idle_cluster(Some("daily 00:00-00:00"));
    let offers = &mut fixture
        .state
        .repositories
        .get_mut(&())
        .unwrap()
        .metadata
        .offers;
    offers[0].upgrades_from = Some("1.1.5".parse().unwrap());
    assert!(!starts_roll(&fixture), "there is no upgrade path");
    let repository_state = fixture.state.repositories.get_mut(&()).unwrap();
    repository_state.metadata.offers.push(Release {
        version: "1.1.5".parse().unwrap(),
        url: "https://ok.example/1.1.5".to_owned(),
        sha256: Digest::of(b"between"),
        upgrades_from: None,
        back_up_data: false,
        hard_fork: false,
        irreversible: false,
    });
    let proposed = fixture.decide().proposal.unwrap();
    fixture.commit(proposed);
    let plan = fixture.state.active_plan().unwrap();
    assert_eq!(plan.release.as_ref().unwrap().version.to_string(), "1.1.5");
}

#[test]
fn unhealthy_nodes_or_quarantine_block_automatic_roll() {
    // Node 2 or 3 is unhealthy, unreachable or externally changed; a node may not be updated or is
    // already out of service; the release is quarantined.
    let faults: [fn(&mut Fixture); 6] = [
        |fixture| fixture.set_unhealthy(2, 1_000),
        |fixture| fixture.set_unreachable(3, 5_000),
        |fixture| fixture.node(2).drift = Some("the binary was replaced".to_owned()),
        |fixture| fixture.node(1).observe_only = true,
        |fixture| {
            fixture.give_slot(2);
            let node = fixture.node(2);
            node.open_permits.push(Permit {
                generation: node.generation,
                kind: PermitKind::Restart,
                attempt: 1,
            });
        },
        |fixture| {
            fixture.state.quarantine.insert(Quarantine {
                sha256: Digest::of(b"newest"),
                version: "1.2.0".to_owned(),
                cause: Cause::Failed { plan: PlanId(9) },
                reason: "it answered 503".to_owned(),
                since_wall_ms: 0,
            });
        },
    ];
    for (number, inject) in faults.iter().enumerate() {
        let mut fixture = idle_cluster(Some("daily 00:00-00:00"));
        assert!(starts_roll(&fixture));
        inject(&mut fixture);
        assert!(!starts_roll(&fixture), "fault {number}");
    }
}

#[test]
fn whatever_blocks_every_release_is_an_obstacle() {
    let require_approval: fn(&mut Fixture) = |fixture| {
        let cluster = fixture.state.head.cluster.as_mut().unwrap();
        cluster.settings.approvals = 1;
    };
    let add_scope: fn(&mut Fixture) = |fixture| {
        fixture.state.scopes.insert(Scope {
            name: "payments".parse().unwrap(),
            nodes: ["n1".parse().unwrap()].into(),
            approvers: ["dba".to_owned()].into(),
            rollback: None,
        });
    };
    let disarm: fn(&mut Fixture) = |fixture| fixture.node(1).observe_only = true;
    for (restrict, text) in [
        (require_approval, "the cluster requires approvals"),
        (add_scope, "scope payments has approvers"),
        (disarm, "observe-only"),
    ] {
        let mut fixture = idle_cluster(Some("daily 00:00-00:00"));
        assert_eq!(obstacles(&fixture.state), []);
        restrict(&mut fixture);
        let (_, reasons) = roll_newest::blockers(&fixture.state).unwrap();
        let [obstacle] = &obstacles(&fixture.state)[..] else {
            panic!("expected only: {text}");
        };
        assert!(obstacle.to_string().contains(text), "{obstacle}");
        assert_eq!(obstacle.code(), reasons[0].code());
        fixture.state.repositories.get_mut(&()).unwrap().window = None;
        assert_eq!(obstacles(&fixture.state), []);
    }
}

#[test]
fn explain_lists_blockers_before_window_opens() {
    let next_action = |fixture: &Fixture| {
        let waits = explain(&fixture.state, &fixture.view);
        let released = waits.into_iter().find(|wait| wait.code == "released");
        released.unwrap().next.unwrap()
    };
    let mut fixture = idle_cluster(Some("wed 12:00-13:00"));
    assert_eq!(
        next_action(&fixture),
        "it will be rolled automatically: wed 12:00-13:00 (UTC)"
    );
    fixture.set_unhealthy(2, 1_000);
    assert_eq!(
        next_action(&fixture),
        "it will not be rolled automatically: n2 is unhealthy, is not ready or was changed externally"
    );
}

#[test]
fn explain_announces_new_release() {
    let announcement = |fixture: &Fixture| {
        let waits = explain(&fixture.state, &fixture.view);
        let release_wait = waits.into_iter().find(|wait| wait.code == "released");
        release_wait.map(|wait| (wait.detail, wait.next, wait.help[0].command.clone()))
    };
    let fixture = idle_cluster(Some("sat,sun 02:00-04:00"));
    let (detail, next, command) = announcement(&fixture).unwrap();
    assert_eq!(detail, "release 1.2.0 is available");
    assert!(next.unwrap().ends_with("sat,sun 02:00-04:00 (UTC)"));
    assert_eq!(command, "aegis-updates roll 1.2.0");
    let mut fixture = idle_cluster(None);
    fixture.node(2).database.version = Some("1.2.0".to_owned());
    assert_eq!(announcement(&fixture), None);
    assert!(fixture.state.plans.contains_key(&PLAN));
}

/// Returns a cluster in which every node runs 1.1.0, which has been revoked.
fn cluster_on_revoked_release(window: Option<&str>) -> Fixture {
    let mut fixture = idle_cluster(window);
    fixture.mark_updated(1..=3);
    let repository_state = fixture.state.repositories.get_mut(&()).unwrap();
    repository_state.metadata.offers.clear();
    fixture.state.quarantine.insert(Quarantine {
        sha256: Digest::of(b"new"),
        version: "1.1.0".to_owned(),
        cause: Cause::Revoked,
        reason: "it loses writes".to_owned(),
        since_wall_ms: 0,
    });
    for number in 1..=3 {
        fixture.node(number).database.digest = Some(Digest::of(b"new"));
        if let Liveness::Recent { sample, .. } = &mut fixture.host(number).liveness {
            let sample = std::sync::Arc::make_mut(sample);
            sample.digest = Some(Digest::of(b"new"));
        }
    }
    fixture
}

#[test]
fn revoked_release_rolls_back_once_inside_window() {
    let starts_rollback =
        |fixture: &Fixture| matches!(fixture.decide().proposal, Some(Command::RollBackRevoked(_)));
    assert!(
        !starts_rollback(&cluster_on_revoked_release(None)),
        "automatic rollbacks are disabled"
    );
    assert!(!starts_rollback(&cluster_on_revoked_release(Some(
        "wed 12:00-13:00"
    ))));
    let mut fixture = cluster_on_revoked_release(Some("wed 11:00-12:00"));
    let reported = explain(&fixture.state, &fixture.view);
    let reported = reported.iter().find(|wait| wait.code == "revoked").unwrap();
    assert!(reported.next.as_ref().unwrap().contains("wed 11:00-12:00"));
    fixture.set_unreachable(2, 5_000);
    assert!(!starts_rollback(&fixture), "a node is unreachable");
    let mut fixture = cluster_on_revoked_release(Some("wed 11:00-12:00"));
    let proposed = fixture.decide().proposal.unwrap();
    assert!(
        matches!(proposed, Command::RollBackRevoked(_)),
        "{proposed:?}"
    );
    fixture.commit(proposed);
    let rollback_plan = fixture.state.active_plan().unwrap();
    assert_eq!(
        (rollback_plan.rolls_back, rollback_plan.nodes.len()),
        (Some(PLAN), 3)
    );
    let why = rollback_plan.detail.as_deref().unwrap_or_default();
    assert!(why.contains("has revoked it"), "{why}");
    let id = rollback_plan.id;
    fixture.state.plans.get_mut(&id).unwrap().status = Status::Failed;
    assert!(
        !starts_rollback(&fixture),
        "the rollback is attempted only once"
    );
}

#[test]
fn rollbacks_follow_the_update_that_started_last() {
    let mut fixture = cluster_on_revoked_release(Some("daily 00:00-00:00"));
    let mut overtaking = fixture.plan().clone();
    overtaking.id = PlanId(2);
    overtaking.release.as_mut().unwrap().sha256 = Digest::of(b"old");
    fixture.state.plans.insert(overtaking);
    fixture.plan().executed_wall_ms = Some(NOW);
    assert_eq!(newest_update(&fixture.state).unwrap().id, PLAN);
    assert!(fixture.decide().proposal.is_some());
}

#[test]
fn automatic_plans_wait_until_the_hosts_reach_the_cluster_time() {
    let window = Some("wed 11:00-12:00");
    for mut fixture in [idle_cluster(window), cluster_on_revoked_release(window)] {
        fixture.set_clocks(&[NOW - 3_600_000; 3]);
        assert_eq!(fixture.decide().proposal, None);
        fixture.set_clocks(&[NOW]);
        assert_eq!(fixture.decide().proposal, None);
        fixture.set_clocks(&[NOW; 3]);
        assert!(fixture.decide().proposal.is_some());
    }
}

#[test]
fn immediate_rollback_ignores_the_clocks() {
    let mut fixture = cluster_on_revoked_release(None);
    fixture.set_clocks(&[NOW - 3_600_000; 3]);
    fixture.state.scopes.insert(Scope {
        name: "all".parse().unwrap(),
        nodes: fixture.state.nodes.keys().cloned().collect(),
        approvers: BTreeSet::new(),
        rollback: Some(RollbackPreference::Automatic),
    });
    let proposal = fixture.decide().proposal;
    assert!(matches!(proposal, Some(Command::RollBackRevoked(_))));
}

#[test]
fn no_automatic_rollback_to_revoked_release() {
    let mut fixture = cluster_on_revoked_release(Some("daily 00:00-00:00"));
    fixture.state.quarantine.insert(Quarantine {
        sha256: Digest::of(b"old"),
        version: "1.0.0".to_owned(),
        cause: Cause::Revoked,
        reason: "it leaks".to_owned(),
        since_wall_ms: 0,
    });
    assert_eq!(fixture.decide().proposal, None);
}

/// A release is disputed if an independent builder produced a different binary from its source.
#[test]
fn builder_dispute_is_reported_until_quarantine() {
    let mut fixture = idle_cluster(None);
    let (sha256, version) = (Digest::of(b"forged"), "1.3.0".to_owned());
    let old_metadata = fixture
        .state
        .repositories
        .get(&())
        .unwrap()
        .metadata
        .clone();
    let mut metadata = old_metadata.clone();
    metadata.versions.targets += 1;
    let builder = "https://lab.example".to_owned();
    metadata.disputed = [(
        sha256,
        Dispute {
            version: version.clone(),
            builder,
        },
    )]
    .into();
    // The journal records a dispute only when it first appears.
    assert!(matches!(
        change_facts(&old_metadata, &metadata)[..],
        [Fact::BuildersDisagree { .. }]
    ));
    assert_eq!(change_facts(&metadata, &metadata), []);
    let is_reported = |fixture: &Fixture| {
        let waits = explain(&fixture.state, &fixture.view);
        waits.iter().any(|wait| wait.code == "builders_disagree")
    };
    fixture.commit(UpdateMetadata { metadata }.into());
    assert!(is_reported(&fixture));
    fixture.commit(QuarantineRelease { sha256, version }.into());
    assert!(!is_reported(&fixture));
}

/// `NOW` is on a Wednesday.
#[test]
fn window_of_whole_days_stays_open_at_midnight() {
    const DAY: u64 = 86_400_000;
    let before_midnight = NOW.next_multiple_of(DAY) - 1_000;
    for (window, is_open) in [
        ("daily 00:00-24:00", true),
        ("wed,thu 00:00-24:00", true),
        ("tue,wed 00:00-24:00", false),
        ("daily 00:01-24:00", false),
    ] {
        let mut fixture = idle_cluster(Some(window));
        fixture.state.head.clock.wall_ms = before_midnight;
        fixture.set_clocks(&[before_midnight; 3]);
        assert_eq!(starts_roll(&fixture), is_open, "{window}");
        fixture.plan().strategy.window = Some(window.parse().unwrap());
        let plan = fixture.plan().clone();
        let gate = check_hold_and_window(&fixture.state, &plan);
        assert_eq!(gate.is_ok(), is_open, "{window}");
    }
}

#[test]
fn status_announces_the_downtime_of_a_revoked_hard_fork() {
    for is_hard_fork in [true, false] {
        let mut fixture = cluster_on_revoked_release(Some("wed 12:00-13:00"));
        fixture.plan().strategy.hard_fork = is_hard_fork;
        let waits = explain(&fixture.state, &fixture.view);
        let wait = waits.iter().find(|it| it.code == "revoked").unwrap();
        let next = wait.next.as_ref().unwrap();
        assert_eq!(next.contains("downtime"), is_hard_fork, "{next}");
    }
}

#[test]
fn offer_names_the_token_and_yields_to_a_pending_plan() {
    let offer = |fixture: &Fixture| {
        let waits = explain(&fixture.state, &fixture.view);
        let wait = waits.into_iter().find(|it| it.code == "released")?;
        Some(wait.help[0].command.clone())
    };
    let mut fixture = idle_cluster(None);
    assert_eq!(offer(&fixture).unwrap(), "aegis-updates roll 1.2.0");
    fixture.state.scopes.insert(Scope {
        name: "all".parse().unwrap(),
        nodes: fixture.state.nodes.keys().cloned().collect(),
        approvers: ["anna".to_owned()].into(),
        rollback: None,
    });
    assert_eq!(
        offer(&fixture).unwrap(),
        "aegis-updates roll 1.2.0 --token-file FILE"
    );
    fixture.plan().status = Status::Pending;
    fixture.plan().release.as_mut().unwrap().sha256 = Digest::of(b"newest");
    assert_eq!(offer(&fixture), None);
}
