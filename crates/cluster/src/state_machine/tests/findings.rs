//! Tests how a plan stores the findings that its hosts report.

use aegis_updates_model::fleet::observation::Report;
use aegis_updates_model::plans::findings::{FindingKind, NodeFinding};
use aegis_updates_model::plans::strategy::Strategy;

use crate::state_machine::test_log::TestCluster;

#[test]
fn findings_accumulate_with_their_kinds() {
    let mut cluster = TestCluster::rolling(3, Strategy::default());
    let checked = Report::data(vec![NodeFinding::checked()], false);
    cluster.report(2, checked).unwrap();

    let held = NodeFinding::new(FindingKind::Held { seconds: 3 }, "any wording");
    let report = Report::data(vec![held.clone()], false);
    cluster.report(2, report).unwrap();
    let progress = cluster.progress(2);
    let findings = NodeFinding::join(&progress.data_notes, &progress.data_kinds);
    assert_eq!(findings, [NodeFinding::checked(), held]);
}
