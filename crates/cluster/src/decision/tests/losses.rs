//! Tests that a loss is listed after its cause, and that its wording and its commands match the evidence.

use aegis_updates_model::data::status::{LossCause, LostData};
use aegis_updates_model::plans::data_policy::REPLICATED_WRITES;
use aegis_updates_model::plans::plan::Status;
use aegis_updates_model::plans::progress::{self, Step};

use super::data_advice::{cluster, commands, sample, set_running};
use super::fixture::{Fixture, name};
use crate::advice::attention::explain;
use crate::advice::wait::{Wait, WaitKind};
use crate::journal::fact::Fact;

const ACKNOWLEDGE: &str = "node acknowledge-loss n2";
const RESTORE_KEYS: &str = "restart --nodes n2 --restore-copy c-1 --accept-loss keys";

/// Returns a cluster after its update, in which n2 has these losses, and a copy of its stored models.
fn with_losses(losses: &[(&str, LossCause)]) -> Fixture {
    let mut fixture = cluster(3, Status::Completed);
    fixture.mark_updated([1, 2, 3]);
    for number in 1..=3 {
        set_running(&mut fixture, number, "new");
    }
    let loss = |&(model, cause): &(&str, LossCause)| LostData::new(model, None, cause);
    fixture.node(2).losses = losses.iter().map(loss).collect();
    let restorable = ["graph", "keys"].map(|model| (model.to_owned(), "c-1".parse().unwrap()));
    sample(&mut fixture, 2).remarks.data.restorable = restorable.into();
    fixture
}

fn waits(fixture: &Fixture) -> Vec<Wait> {
    explain(&fixture.state, &fixture.view)
}

#[test]
fn torn_file_after_a_plan_comes_first_with_its_crash_and_its_restore() {
    let mut fixture = with_losses(&[("keys", LossCause::Restart)]);
    sample(&mut fixture, 2).remarks.recent_crashes = 1;
    let possible = LostData::new(REPLICATED_WRITES, None, LossCause::Interrupted);
    fixture.node(1).losses.push(possible);
    let first = waits(&fixture).remove(0);
    assert_eq!(
        first.detail,
        "n2 lost data: a restart lost an unknown number of records of keys; its database has crashed once in the last hour"
    );
    assert_eq!(commands(&first), [RESTORE_KEYS, ACKNOWLEDGE]);
}

#[test]
fn restore_is_not_the_first_advice_for_a_possible_loss() {
    for cause in [LossCause::Overwritten, LossCause::Unexplained] {
        let first = waits(&with_losses(&[("keys", cause)])).remove(0);
        assert!(first.detail.starts_with("n2 may have lost data"));
        assert_eq!(commands(&first), [ACKNOWLEDGE, RESTORE_KEYS]);
        assert!(first.help[1].when.contains("if clients did not delete"));
    }
}

#[test]
fn restore_of_a_certain_loss_omits_the_models_of_a_possible_one() {
    let losses = [
        ("graph", LossCause::Overwritten),
        ("keys", LossCause::Restart),
    ];
    let restore_graph = RESTORE_KEYS.replace("keys", "graph");
    assert_eq!(
        commands(&waits(&with_losses(&losses))[0]),
        [RESTORE_KEYS, ACKNOWLEDGE, &restore_graph]
    );
}

#[test]
fn doctor_is_named_only_if_it_lists_secrets() {
    for cause in [LossCause::Restart, LossCause::OutdatedExport] {
        for has_list in [false, true] {
            let mut fixture = with_losses(&[("vault", cause)]);
            sample(&mut fixture, 2).remarks.data.lists_lost_secrets = has_list;
            let when = waits(&fixture).remove(0).help.remove(0).when;
            assert_eq!(when.contains("doctor"), has_list, "{when}");
            assert_eq!(when.contains("the lost"), cause == LossCause::Restart);
        }
    }
}

#[test]
fn every_message_for_a_possible_loss_says_so() {
    use LossCause::*;
    for (cause, is_certain) in [
        (Restart, true),
        (StoreFull, true),
        (Unexplained, false),
        (Interrupted, false),
        (Reordered, false),
        (Overwritten, false),
        (OutdatedExport, false),
        (Outage, false),
        (Uncounted, false),
    ] {
        let loss = LostData::new("vault", None, cause);
        assert_eq!(loss.to_string().contains(" may "), !is_certain, "{loss}");
        let headline = LostData::headline([&loss]);
        assert_eq!(headline.contains("possible"), !is_certain, "{loss}");
        let node = name(2);
        let sentence = Fact::DataLost { node, loss }.sentence().unwrap();
        assert_eq!(sentence.starts_with("POSSIBLE"), !is_certain, "{sentence}");
    }
}

#[test]
fn database_that_is_down_precedes_the_losses() {
    let mut fixture = with_losses(&[("vault", LossCause::Restart)]);
    fixture.set_unhealthy(3, 60_000);
    let waits = waits(&fixture);
    assert_eq!(waits[0].code, "database_down");
    assert!(commands(&waits[0]).contains(&"rollback p-1"));
    assert_eq!(waits[1].code, "data_lost");
}

#[test]
fn hung_node_in_its_rollback_precedes_its_loss() {
    let mut fixture = with_losses(&[(REPLICATED_WRITES, LossCause::Interrupted)]);
    fixture.begin_rollback();
    fixture.give_slot(2);
    let step = Some(Step::Restarting);
    fixture.progress(2).status = progress::Status::RollingBack { step };
    fixture.set_unhealthy(2, 60_000);
    let with_loss = waits(&fixture);
    assert_eq!(
        with_loss[0].detail,
        "n2 is unhealthy, and is being rolled back to 1.0.0: no response"
    );
    assert_eq!(commands(&with_loss[0]), ["watch p-1"]);
    assert!(with_loss[1..].iter().any(|it| it.code == "data_lost"));

    fixture.node(2).losses.clear();
    assert!(!waits(&fixture).iter().any(Wait::explains_loss));
}

#[test]
fn refused_login_needs_an_operator_and_hides_no_rollback() {
    let mut fixture = with_losses(&[]);
    sample(&mut fixture, 2).remarks.data.is_export_login_refused = true;
    let first = waits(&fixture).remove(0);
    assert_eq!(first.kind, WaitKind::NeedsPerson);
    assert!(
        first
            .detail
            .starts_with("a reboot would erase the vault on n2")
    );
    assert_eq!(commands(&first), ["doctor"]);

    sample(&mut fixture, 2).healthy = false;
    let waits = waits(&fixture);
    assert!(commands(&waits[0]).contains(&"rollback p-1"));
    assert!(waits.iter().all(|it| it.code != "login_refused"));
}
