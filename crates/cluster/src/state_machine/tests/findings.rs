//! Tests how a plan stores the findings that its hosts report.

use aegis_updates_model::base::version::Cluster;
use aegis_updates_model::fleet::observation::Report;
use aegis_updates_model::plans::findings::{FindingKind, NodeFinding};
use aegis_updates_model::plans::strategy::Strategy;

use crate::state_machine::test_log::TestCluster;

#[test]
fn kinds_are_stored_from_version_7_and_recovered_for_earlier_notes() {
    let mut cluster = TestCluster::rolling(3, Strategy::default());
    cluster.state.head.version = Cluster::SIXTH;
    let checked = Report::data(vec![NodeFinding::checked()], false);
    cluster.report(2, checked).unwrap();
    assert_eq!(cluster.progress(2).data_kinds, []);

    cluster.state.head.version = Cluster::SEVENTH;
    let held = NodeFinding::new(FindingKind::Held { seconds: 3 }, "any wording");
    let report = Report::data(vec![held.clone()], false);
    cluster.report(2, report).unwrap();
    let progress = cluster.progress(2);
    let findings = NodeFinding::join(&progress.data_notes, &progress.data_kinds);
    assert_eq!(findings, [NodeFinding::checked(), held]);
}
