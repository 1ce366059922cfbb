//! Tests that `explain` names the databases that a reboot may leave down.

use std::sync::Arc;

use aegis_updates_model::fleet::view::Liveness;

use super::fixture::Fixture;
use crate::advice::attention::explain;
use crate::advice::wait_reasons::WaitKind;

#[test]
fn nodes_share_a_boot_warning_once_no_plan_is_active() {
    let mut fixture = Fixture::with_nodes(3);
    for number in [1, 3] {
        let Liveness::Recent { sample, .. } = &mut fixture.host(number).liveness else {
            panic!("the host should have a recent sample");
        };
        Arc::make_mut(sample).remarks.boot_warning = Some("run `pm2 save`".to_owned());
    }
    let warnings = |fixture: &Fixture| {
        let waits = explain(&fixture.state, &fixture.view).into_iter();
        let waits = waits.filter(|it| it.code == "not_started_at_boot");
        Vec::from_iter(waits.map(|it| (it.kind, it.detail)))
    };
    assert_eq!(warnings(&fixture), []);
    fixture.state.plans = Default::default();
    let detail = "n1, n3: run `pm2 save`".to_owned();
    assert_eq!(warnings(&fixture), [(WaitKind::Offer, detail)]);
}
