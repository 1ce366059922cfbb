//! The demo's release that would lose data.

use std::collections::BTreeSet;
use std::fs;

use aegis_updates_cluster::journal::fact::Fact;
use aegis_updates_host::testing::probe_sandbox;
use aegis_updates_model::plans::strategy::OnNodeFailure;
use serde_json::Value;

use super::{FinishedScenario, expected_rollback, file_name, finish, plan_body};
use crate::cluster::Cluster;
use crate::console::print_line;
use crate::error::Error;
use crate::http_client;
use crate::load::REQUEST_TIMEOUT;
use crate::releases::Recipe;
use crate::rules::scenario::Verdict;
use crate::scenario_result::Expected;
use crate::scenario_run::{PlanAction, ScenarioRun, ScenarioSpec};

const DOCUMENTS_PER_NODE: usize = 20;
const DOCUMENTS_ROUTE: &str = "/api/v1/documents/collections/items/documents";

/// Scenario f: the release deletes a document when it starts. The rehearsal finds that on a copy of
/// the data, so no database is restarted. Returns `None` if this machine cannot run a rehearsal.
///
/// This scenario must run last, because its documents make every later plan rehearse too.
pub async fn refuse_data_loss(cluster: &mut Cluster) -> Result<Option<FinishedScenario>, Error> {
    if let Err(why) = probe_sandbox().await {
        print_line("Scenario f: SKIPPED, this machine cannot rehearse a release that loses data");
        print_line("  needs    root or user namespaces, util-linux and iproute2");
        print_line(&format!("  cause    {why}"));
        return Ok(None);
    }
    let documents = write_documents(cluster)?;
    let before = cluster.installed.clone();
    let recipe = Recipe::faulty("1.5.0", "loses-documents");
    let (release, url) = cluster.publish(&recipe, &file_name(&recipe)).await?;
    let title = format!(
        "roll {}, which reports healthy but deletes a document",
        release.version
    );
    let action = PlanAction::Roll(plan_body(cluster, &release, &url, OnNodeFailure::default()));
    let spec = ScenarioSpec::new("f", title, action);
    let mut run = ScenarioRun::journal_start(cluster, spec).await?;
    let status = run.wait_for_plan(cluster).await?;
    let verdict = check_data(
        &failure_details(&run),
        fewest_intact(cluster, &documents).await,
    );
    run.extra_checks.push(verdict);
    let expected = Expected {
        status: "Failed".to_owned(),
        digests_allowed: BTreeSet::from([before.sha256.clone()]),
        max_unavailable: 0,
        // The plan can end within a second.
        requests_min: 200,
        writes_min: 80,
        ..expected_rollback(cluster, &release, &[])
    };
    Ok(Some(finish(run, cluster, status, expected, before).await?))
}

/// Gives every database the same documents. The reference node has no route that writes them.
fn write_documents(cluster: &Cluster) -> Result<Vec<String>, Error> {
    let documents = Vec::from_iter((0..DOCUMENTS_PER_NODE).map(|index| format!("item-{index}")));
    for host in &cluster.hosts {
        let directory = host.database_dir().join("documents");
        fs::create_dir_all(&directory)
            .and_then(|()| fs::write(directory.join("items"), documents.join("\n")))
            .map_err(Error::io("write documents to", directory.display()))?;
    }
    Ok(documents)
}

/// Reads the documents back from every database, and returns the lowest number of unchanged ones.
async fn fewest_intact(cluster: &Cluster, documents: &[String]) -> usize {
    let mut fewest = documents.len();
    for address in cluster.databases().into_values() {
        let body: Value = match http_client::get(&address, DOCUMENTS_ROUTE, REQUEST_TIMEOUT).await {
            Ok((_, bytes)) => serde_json::from_slice(&bytes).unwrap_or_default(),
            Err(_) => return 0,
        };
        let listed = body["documents"].as_array().into_iter().flatten();
        let listed: BTreeSet<&str> = listed.filter_map(Value::as_str).collect();
        let intact = documents.iter().filter(|it| listed.contains(it.as_str()));
        fewest = fewest.min(intact.count());
    }
    fewest
}

/// Returns the journal's explanations for the statuses of the plan and its nodes.
fn failure_details(run: &ScenarioRun) -> String {
    let records = run.journal.records.iter();
    let details = records.filter_map(|record| match &record.fact {
        Fact::NodeStatus { plan, detail, .. } | Fact::PlanStatus { plan, detail, .. }
            if *plan == run.plan =>
        {
            detail.as_deref()
        }
        _ => None,
    });
    Vec::from_iter(details).join("; ")
}

/// Checks that the plan was refused for exactly the injected loss, and that no document is missing.
fn check_data(failure: &str, intact: usize) -> Verdict {
    let loss = format!("1 of {DOCUMENTS_PER_NODE}");
    let is_refused = failure.contains(&format!("would lose data (documents: {loss} (items))"));
    let outcome = if is_refused {
        format!("refused: the rehearsal lost {loss}")
    } else {
        format!("expected a refusal for {loss} documents, got `{failure}`")
    };
    Verdict {
        name: "data",
        ok: is_refused && intact == DOCUMENTS_PER_NODE,
        detail: format!("{outcome}; {intact} read back from every node"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_check_needs_the_refusal_and_every_document() {
        let refusal = "the restart would lose data (documents: 1 of 20 (items)).";
        assert!(check_data(refusal, 20).ok);
        assert!(!check_data(refusal, 19).ok);
        assert!(!check_data("the rehearsal cannot run", 20).ok);
    }
}
