//! Audits the updater's claims that a plan would lose data, with a restart by hand.
//!
//! The restart uses a copy of the node's files. On the node itself, a justified refusal would cost
//! the data, and the round could not go on to the operator's consent and to later refusals.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::process::Stdio;

use aegis_updates_testbed::stage::WAIT_TIMEOUT;
use tokio::process::Command;
use tokio::sync::Mutex;
use tokio::time::sleep;

use super::cli::{self, mentioned_models};
use super::client::Client;
use super::dataset::Dataset;
use super::history::Refusal;
use super::ledger::Mismatch;
use super::round::Round;
use crate::rounds::harness::cli::CommandRun;
use crate::rounds::harness::hosts::name;
use crate::rounds::harness::timeline::POLL_INTERVAL;

/// The port of the restarted server. Two commands can be refused at the same time.
static PORT: Mutex<&str> = Mutex::const_new("26299");

/// Audits each refusal in the command's output, and adds it to the history.
pub async fn audit(round: &Round, run: &CommandRun) {
    for ((node, is_rollback), models) in claims(&run.output, round.script.nodes) {
        let releases = &round.lab.releases;
        let target = if is_rollback {
            &releases.old
        } else {
            let history = round.history();
            let plan = history
                .commands
                .iter()
                .rfind(|run| (run.is("roll") || run.is("restart")) && !run.is_rejected());
            let target = plan.and_then(|plan| cli::target(releases, &plan.line));
            target.unwrap_or_else(|| round.lab.installed(node))
        };
        let lost = restart_by_hand(round, node, &target.path).await;
        round
            .history()
            .refusals
            .extend(models.into_iter().map(|model| Refusal {
                command_started: run.started,
                node,
                model,
                is_rollback,
                is_confirmed: lost.iter().any(|dataset| dataset.model() == model),
            }));
    }
}

/// Returns the models that need consent, by node and by whether a rollback was refused.
fn claims(output: &str, nodes: usize) -> BTreeMap<(usize, bool), Vec<&'static str>> {
    let text = Vec::from_iter(output.split_whitespace()).join(" ");
    let claims = text
        .match_indices(" would lose data (")
        .filter_map(|(at, _)| {
            let (before, after) = text.split_at(at);
            let node = (0..nodes).max_by_key(|node| before.rfind(&format!(" {}", name(*node))))?;
            let models = after.split_once("--accept-loss ")?.1.split(' ').next()?;
            Some((
                (node, before.ends_with("rollback")),
                mentioned_models(models),
            ))
        });
    claims.collect()
}

/// Starts the binary on a copy of the node's files. Returns the datasets in which it lacks records
/// that the node still had at its last audit.
pub async fn restart_by_hand(round: &Round, node: usize, binary: &Path) -> BTreeSet<Dataset> {
    let port = PORT.lock().await;
    let copy = tempfile::tempdir_in(&round.lab.hosts.directory).unwrap();
    let paused = round.workloads[node].pause().await;
    let entries = fs::read_dir(round.lab.data_dir(node)).unwrap().flatten();
    let entries = entries.filter(|entry| !entry.file_name().to_string_lossy().starts_with('.'));
    let paths = Vec::from_iter(entries.map(|entry| entry.path()));
    Command::new("cp")
        .arg("-r")
        .args(paths)
        .arg(copy.path())
        .status()
        .await
        .unwrap();
    let ledgers = Vec::from_iter(
        paused
            .into_iter()
            .map(|(dataset, ledger)| (dataset, ledger.clone())),
    );
    let mut known = round.history().last_audit(node).unwrap().mismatches.clone();

    let mut server = Command::new(binary)
        .args(["--host", "127.0.0.1", "--port", *port, "--data-dir"])
        .arg(copy.path())
        .env_clear()
        .envs(round.lab.environment(&round.script))
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let client = Client::new(format!("127.0.0.1:{port}"));
    let deadline = round.timeline.now() + WAIT_TIMEOUT;
    while client.version().await.is_none() && server.try_wait().unwrap().is_none() {
        assert!(
            round.timeline.now() < deadline,
            "the server neither starts nor exits"
        );
        sleep(POLL_INTERVAL).await;
    }
    let mut lost = BTreeSet::new();
    for (dataset, ledger) in ledgers {
        let stored = client.read(dataset).await.unwrap_or_default();
        let known = known.remove(&dataset).unwrap_or_default();
        // A stop would have saved the latest points. Aegis saves all else at each write.
        let is_lost = |record: &Mismatch| {
            (dataset != Dataset::TimeSeries || record.is_original())
                && known.iter().all(|other| other.id != record.id)
        };
        if ledger.compare(&stored).iter().any(is_lost) {
            lost.insert(dataset);
        }
    }
    let _ = server.kill().await;
    let (node, binary) = (name(node), binary.display());
    round
        .timeline
        .log(format!("by hand, {node} on {binary} loses {lost:?}"));
    lost
}

#[test]
fn finds_each_claim_in_wrapped_output() {
    let output = "Roll n1, n2, n3\np-1 failed: n2: the restart would lose\n  data (sql: 4 of 9). To proceed \
                  anyway, add --accept-loss\n  sql,graph\n n1: the rollback would lose data (vault: 1 of 5 \
                  (transit keys)). To proceed anyway, add --accept-loss vault";
    let expected = [
        ((1, false), vec!["sql", "graph"]),
        ((0, true), vec!["vault"]),
    ];
    assert_eq!(claims(output, 3), BTreeMap::from(expected));
}
