//! The operator, after the release has failed outside a plan.

use std::time::Duration;

use tokio::time::sleep;

use super::history::{Inspection, losses, text};
use super::operator::{self, COMMANDS_MAX, READING_TIME};
use super::round::{Round, poll};
use super::script::Failure;
use super::{checker, clients};
use crate::real_aegis::NEW;
use crate::rounds::harness::advice;

/// How long a crash may take to reach `status`.
const REPORT_TIME: Duration = Duration::from_secs(30);

/// Reads `status` once the release has crashed, and rolls back whatever it reports.
pub async fn recover(round: &Round, plan: &str) {
    await_crashes(round).await;
    let inspection = inspect(round).await;
    let command = inspection.rollback.clone();
    round.history().inspection = Some(inspection);
    round.history().has_returned = operator::is_back(round);
    operator::run(round, "status").await;

    let mut next = command.or(Some("rollback".to_owned()));
    for _ in 0..COMMANDS_MAX {
        let Some(line) = next else { break };
        next = advice::amend(&operator::run(round, &line).await);
    }
    let status = round.read_status().await;
    let active_plan = status.0["progress"]["plan"].as_str();
    operator::finish_plan(round, active_plan.unwrap_or(plan)).await;
    round.history().has_returned_on_advice = operator::is_back(round);
}

async fn await_crashes(round: &Round) {
    let script = &round.script;
    let crashes = match script.failure {
        Failure::KeepsCrashing => 2,
        _ => 1,
    };
    poll(script.uptime + REPORT_TIME, async || {
        (round.history().incidents.len() >= crashes).then_some(())
    })
    .await;
}

/// Returns the first inspection that the checker accepts, or the last one.
async fn inspect(round: &Round) -> Inspection {
    let node = round.script.failing_node();
    let lost_models = clients::lost_models(&round.workloads[node]).await;
    // Until `status` has seen the node return, it is not OK for that reason alone.
    sleep(READING_TIME).await;
    let read = async || {
        let status = round.read_status().await;
        let mut commands = advice::from_status(&status, NEW).into_iter();
        Inspection {
            lost_models: lost_models.clone(),
            reported_models: losses(&status, node).map(|(model, _)| model).collect(),
            is_ok: status.verdict() == "ok",
            headline: text(&status.0["headline"]),
            rollback: commands.find(|it| it.split(' ').next() == Some("rollback")),
        }
    };
    let accepted = poll(REPORT_TIME, async || {
        let inspection = read().await;
        let harms = checker::after_plan::check_inspection(&round.script, &inspection);
        harms.is_empty().then_some(inspection)
    });
    match accepted.await {
        Some(inspection) => inspection,
        None => read().await,
    }
}
