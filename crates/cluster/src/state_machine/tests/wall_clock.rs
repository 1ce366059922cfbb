//! Tests forward jumps of the wall time, and their correction.

use aegis_updates_model::access::principal::{Principal, Role};
use aegis_updates_model::access::token::Permission;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::MemberId;
use aegis_updates_model::base::limits::TOKEN_TTL;
use aegis_updates_model::plans::approval::Approval;
use aegis_updates_model::plans::gates::Gate;
use aegis_updates_model::plans::plan::Status;
use aegis_updates_model::plans::strategy::Strategy;
use aegis_updates_model::releases::repository::Repository;

use crate::journal::fact::Fact;
use crate::state_machine::apply::{Outcome, apply};
use crate::state_machine::approvals::valid_approvals;
use crate::state_machine::commands::{
    Command, CreateToken, FormCluster, HoldRolls, OpenTerm, Purpose, ReleaseHold, RotateToken, Tick,
};
use crate::state_machine::hold_gates::active_holds;
use crate::state_machine::persistence::{all_rows, restore};
use crate::state_machine::state::State;
use crate::state_machine::submission::{Position, RequestKey, Submission};
use crate::state_machine::test_log::{
    PLAN, START_WALL_MS as START, TestCluster, form_cluster, spec,
};
use crate::state_machine::wall_clock::{metadata_time_ms, stamp_ms};

const HOUR: u64 = 3_600_000;
const DAY: u64 = 24 * HOUR;

fn formed() -> TestCluster {
    TestCluster::with_nodes(3)
}

/// Steps the hosts' clocks, and returns the replicated wall time after the next entry.
fn set_clocks(cluster: &mut TestCluster, wall_ms: u64) -> u64 {
    cluster.wall_ms = wall_ms;
    cluster.apply_as_leader(Tick::after(0).into());
    cluster.state.head.clock.wall_ms
}

/// Lets real time pass, and applies a tick that always has the same idempotency key.
fn tick_after(cluster: &mut TestCluster, elapsed_ms: u64) -> Outcome {
    cluster.wall_ms += elapsed_ms;
    let leader = MemberId(1);
    let submission = Submission {
        elapsed_ms,
        run_ms: None,
        wall_ms: cluster.wall_ms,
        actor: Principal::Member { member: leader },
        reason: None,
        request: Some(RequestKey {
            key: "key".to_owned(),
            body: Digest::of(b""),
        }),
        command: Tick::after(0).into(),
    };
    let (index, term) = (cluster.state.head.applied + 1, cluster.term);
    apply(
        &mut cluster.state,
        Position {
            index,
            term,
            leader,
        },
        &submission,
    )
}

fn apply_as_token(cluster: &mut TestCluster, id: &str, command: Command) {
    let (id, role) = (id.to_owned(), Role::Operator);
    cluster
        .apply_as(Principal::Token { id, role }, command)
        .unwrap();
}

/// Creates a token, and a hold by that token, with the same lifetime.
fn issue(cluster: &mut TestCluster, id: &str, ttl_ms: u64) {
    let create = CreateToken {
        id: id.to_owned(),
        hash: Digest::of(id.as_bytes()),
        grants: Permission::Role(Role::Operator),
        ttl_ms,
        key: Some(vec![1_u8].into()),
    };
    cluster.apply_as_operator(create.into()).unwrap();
    apply_as_token(cluster, id, HoldRolls { ttl_ms }.into());
}

/// Lets the holder renew the token and the hold.
fn renew(cluster: &mut TestCluster, holder: &str, ttl_ms: u64) {
    let (id, hash) = (holder.to_owned(), Digest::of(b"rotated"));
    apply_as_token(cluster, holder, RotateToken { id, hash, ttl_ms }.into());
    apply_as_token(cluster, holder, HoldRolls { ttl_ms }.into());
}

fn expiry(cluster: &TestCluster, id: &str) -> u64 {
    let (state, id) = (&cluster.state, id.to_owned());
    let until_ms = state.head.holds[&format!("token {id}")].until_wall_ms;
    assert_eq!(state.tokens[&id].expires_wall_ms, until_ms);
    until_ms
}

#[test]
fn reset_clock_goes_back_only_as_far_as_it_jumped() {
    let mut cluster = formed();
    assert_eq!(set_clocks(&mut cluster, 1), START);
    set_clocks(&mut cluster, START + HOUR);
    set_clocks(&mut cluster, START + DAY);
    cluster.state = restore(all_rows(&cluster.state).unwrap().into_iter()).unwrap();
    assert_eq!(set_clocks(&mut cluster, START + DAY - 5_000), START + DAY);
    assert_eq!(set_clocks(&mut cluster, START + 3 * HOUR), START + 3 * HOUR);
    tick_after(&mut cluster, HOUR);
    assert_eq!(set_clocks(&mut cluster, 0), START + 4 * HOUR);
    assert_eq!(set_clocks(&mut cluster, 1), START + HOUR);
    assert_eq!(set_clocks(&mut cluster, 1), START + HOUR);
    assert!(cluster.facts.is_empty());
}

#[test]
fn cluster_that_was_formed_with_fast_clocks_follows_their_correction() {
    let mut cluster = formed();
    issue(&mut cluster, "a", HOUR);
    let corrected = START - 30 * DAY;
    assert_eq!(
        stamp_ms(&cluster.state, vec![corrected, START]),
        Some(START)
    );
    assert_eq!(set_clocks(&mut cluster, 1), START);
    assert_eq!(set_clocks(&mut cluster, corrected), corrected);
    assert_eq!(expiry(&cluster, "a"), corrected + HOUR);
    // An outage that is shorter than the setback extends the hold, but not the token.
    let after_outage = corrected + 2 * DAY;
    set_clocks(&mut cluster, after_outage);
    assert_eq!(cluster.state.tokens["a"].expires_wall_ms, corrected + HOUR);
    assert_eq!(active_holds(&cluster.state).count(), 1);
}

#[test]
fn jump_before_the_formation_does_not_extend_the_first_token() {
    let mut cluster = TestCluster {
        state: State::default(),
        term: 1,
        wall_ms: START,
        facts: Vec::new(),
    };
    cluster.apply_as_leader(OpenTerm { idle_ms: None }.into());
    cluster.wall_ms = START + 30 * DAY;
    let form = FormCluster {
        token: Some(("first".to_owned(), Digest::of(b"first"))),
        ..form_cluster()
    };
    cluster.apply_as_leader(form.into());
    assert_eq!(set_clocks(&mut cluster, START), START);
    let token = &cluster.state.tokens[&"first".to_owned()];
    assert_eq!(token.expires_wall_ms, START + TOKEN_TTL.0);
}

#[test]
fn period_with_slow_clocks_neither_ends_nor_revives_a_token_or_a_hold() {
    let mut cluster = formed();
    issue(&mut cluster, "expired", HOUR);
    issue(&mut cluster, "before", 10 * DAY);
    tick_after(&mut cluster, 2 * HOUR);
    let now = START + 2 * HOUR;
    assert_eq!(set_clocks(&mut cluster, now - 30 * DAY), now - 30 * DAY);
    tick_after(&mut cluster, 8 * DAY);
    let now = now + 8 * DAY;
    issue(&mut cluster, "during", HOUR);
    assert_eq!(active_holds(&cluster.state).count(), 2);
    cluster.state = restore(all_rows(&cluster.state).unwrap().into_iter()).unwrap();
    assert_eq!(set_clocks(&mut cluster, now), now);
    let expiries = ["expired", "before", "during"].map(|id| expiry(&cluster, id));
    assert_eq!(expiries, [START + HOUR, START + 10 * DAY, now + HOUR]);
}

#[test]
fn false_window_starts_no_backup() {
    let mut cluster = TestCluster::rolling(3, Strategy::default());
    let strategy = &mut cluster.plan().strategy;
    // The cluster's clock stands at 11:06.
    strategy.window = Some("daily 11:00-15:00".parse().unwrap());
    strategy.snapshot = true;
    set_clocks(&mut cluster, START - 3 * HOUR);
    assert_eq!(cluster.plan().snapshot, None);
    set_clocks(&mut cluster, START);
    assert!(cluster.plan().snapshot.is_some());
}

#[test]
fn old_jump_is_accepted_unless_it_is_longer_than_its_age() {
    for (jump_ms, kept_ms) in [(DAY, DAY), (400 * DAY, 0)] {
        let mut cluster = formed();
        set_clocks(&mut cluster, START + jump_ms);
        tick_after(&mut cluster, 8 * DAY);
        // A reset clock causes no setback, and so undoes only the recorded jumps.
        assert_eq!(set_clocks(&mut cluster, 1), START + 8 * DAY + kept_ms);
    }
}

#[test]
fn correction_closes_the_window_before_the_grant_is_checked() {
    let mut cluster = TestCluster::rolling(3, Strategy::default());
    cluster.plan().strategy.window = Some("daily 02:00-04:00".parse().unwrap());
    set_clocks(&mut cluster, START.next_multiple_of(DAY) + 3 * HOUR);
    let grant = cluster.grant(2, Purpose::Update, &[]);
    assert_eq!(cluster.blocking_gate(grant.clone()), None);
    cluster.wall_ms = START;
    assert_eq!(cluster.blocking_gate(grant), Some(Gate::Window));
}

#[test]
fn tokens_and_holds_keep_their_lifetime_but_an_expired_token_stays_expired() {
    let mut cluster = formed();
    issue(&mut cluster, "expired", HOUR);
    issue(&mut cluster, "before", DAY);
    issue(&mut cluster, "renewed", DAY);
    set_clocks(&mut cluster, START + 3 * HOUR);
    issue(&mut cluster, "during", HOUR);
    renew(&mut cluster, "renewed", HOUR);
    set_clocks(&mut cluster, START + HOUR);
    set_clocks(&mut cluster, START);
    let left = ["before", "renewed", "during"].map(|id| expiry(&cluster, id) - START);
    assert_eq!(left, [DAY, HOUR, HOUR]);
    let expired = &cluster.state.tokens[&"expired".to_owned()];
    assert_eq!(expired.expires_wall_ms, START);
    assert_eq!(active_holds(&cluster.state).count(), 4);
}

#[test]
fn correction_brings_back_a_hold_but_not_a_token() {
    let mut cluster = formed();
    issue(&mut cluster, "held", HOUR);
    issue(&mut cluster, "released", HOUR);
    issue(&mut cluster, "admin", 2 * DAY);
    set_clocks(&mut cluster, START + DAY);
    for holder in [
        None,
        Some(crate::journal::record::actor_name("token released").to_owned()),
    ] {
        apply_as_token(
            &mut cluster,
            "admin",
            ReleaseHold { all: false, holder }.into(),
        );
    }
    set_clocks(&mut cluster, START);
    let holds =
        active_holds(&cluster.state).map(|(name, hold)| (name.as_str(), hold.until_wall_ms));
    assert_eq!(Vec::from_iter(holds), [("token held", START + HOUR)]);
    assert!(
        !cluster
            .state
            .tokens
            .values()
            .any(|it| it.id == "held" && it.is_valid_at(START))
    );
}

#[test]
fn correction_leaves_real_outages_in_place() {
    let mut cluster = formed();
    set_clocks(&mut cluster, START + DAY);
    issue(&mut cluster, "before", 9 * DAY);
    set_clocks(&mut cluster, START + DAY + HOUR);
    issue(&mut cluster, "during", 9 * DAY);
    set_clocks(&mut cluster, START + 2 * DAY + HOUR);
    assert_eq!(set_clocks(&mut cluster, START + 2 * DAY), START + 2 * DAY);
    for id in ["before", "during"] {
        assert_eq!(expiry(&cluster, id), START + 10 * DAY);
    }
}

#[test]
fn idempotency_keys_approvals_and_plans_stay_expired() {
    for (jump_ms, expected) in [
        (HOUR, (1, 1, Status::Pending)),
        (5 * DAY, (0, 0, Status::Pending)),
        (8 * DAY, (0, 0, Status::Cancelled)),
    ] {
        let mut cluster = formed();
        issue(&mut cluster, "a", 90 * DAY);
        cluster
            .apply_as_operator(spec(Strategy::default()).into())
            .unwrap();
        let plan = cluster.plan();
        plan.approvals.push(Approval {
            by: "a".to_owned(),
            key: vec![1_u8].into(),
            revision: plan.revision,
            wall_ms: START,
        });
        tick_after(&mut cluster, 0);
        set_clocks(&mut cluster, START + jump_ms);
        set_clocks(&mut cluster, START);
        let state = &cluster.state;
        let approvals = valid_approvals(state, &state.plans[&PLAN]).count();
        assert_eq!(
            (state.requests.len(), approvals, cluster.status()),
            expected
        );
    }
}

#[test]
fn retried_request_journals_the_correction_and_redates_new_rows() {
    let mut cluster = formed();
    set_clocks(&mut cluster, START + DAY);
    cluster
        .apply_as_operator(spec(Strategy::default()).into())
        .unwrap();
    tick_after(&mut cluster, 0);
    cluster.wall_ms = START;
    let facts = tick_after(&mut cluster, 0).facts;
    assert!(matches!(facts[0].fact, Fact::ClockCorrected { .. }));
    assert_eq!(cluster.plan().created_wall_ms, START);
    assert_eq!(
        cluster.state.requests.values().next().unwrap().wall_ms,
        START
    );
}

#[test]
fn metadata_stays_expired_until_it_is_renewed() {
    let repository = |expires: &str| Repository {
        url: String::new(),
        product: String::new(),
        root: format!(r#"{{"signed":{{"version":1,"expires":"{expires}T00:00:00Z"}}}}"#),
        metadata: Default::default(),
        window: None,
        cohorts: Default::default(),
    };
    let mut cluster = formed();
    cluster.state.repositories.insert(repository("2027-01-01"));
    for (jump_ms, is_expired) in [(HOUR, false), (400 * DAY, true), (HOUR, true)] {
        set_clocks(&mut cluster, START + jump_ms);
        set_clocks(&mut cluster, START);
        assert_eq!(metadata_time_ms(&cluster.state, START) > START, is_expired);
    }
    cluster.state.repositories.insert(repository("2027-01-02"));
    assert_eq!(metadata_time_ms(&cluster.state, START), START);
}

#[test]
fn going_back_needs_a_majority_of_the_clocks() {
    let mut cluster = formed();
    let now = set_clocks(&mut cluster, START + DAY);
    let stamp = |readings: &[u64]| stamp_ms(&cluster.state, readings.to_vec());
    assert_eq!(stamp(&[START]), None);
    assert_eq!(stamp(&[START, now + 5]), Some(now));
    assert_eq!(stamp(&[0, START]), Some(START));
    assert_eq!(stamp(&[now, 0, START]), Some(START));
    assert_eq!(stamp(&[now + DAY, now + 5]), Some(now + 5));
}
