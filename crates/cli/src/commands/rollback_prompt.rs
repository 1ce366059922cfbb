//! Shows what the hosts already know about a rollback, and asks for its confirmation.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use aegis_updates_api::consent::MissingConsent;
use aegis_updates_api::node_ref::NodeRef;
use aegis_updates_api::plan::Plan;
use aegis_updates_api::plans::{CreatePlan, Preview, RollBack};
use aegis_updates_api::preview::{forgotten_warning, missing_forecast_warning};
use aegis_updates_api::summary::Summary;
use aegis_updates_host_os::shell_quote;
use aegis_updates_model::base::text::format_names;
use aegis_updates_model::forecast::STRANDED_WRITES;
use aegis_updates_model::plans::data_policy::DataPolicy;
use aegis_updates_model::plans::spec::Kind;
use tokio::time::timeout;

use crate::confirm;
use crate::exit::{Exit, Failure};
use crate::follow::findings;
use crate::output::term::{self, note};
use crate::output::wrap::with_warnings;
use crate::plan_flow::forecast::{
    command_without, describe_clients, typed_arguments, warn_of_consent,
};
use crate::plan_flow::obstacles::StagingObstacle;
use crate::session::Session;

/// A slow host must not delay a script's rollback.
const SCRIPT_PREVIEW_TIMEOUT: Duration = Duration::from_secs(2);
/// Outlasts the leader's wait for a slow host, so that an operator sees the other hosts' warnings.
const PREVIEW_TIMEOUT: Duration = Duration::from_secs(4);

pub(super) struct Prompt<'a> {
    pub summary: &'a Summary,
    /// The plan to roll back, or `None` if it could not be read.
    pub update: Option<&'a Plan>,
    /// The nodes that the rollback may change.
    pub nodes: &'a [&'a str],
    pub warnings: &'a [String],
    pub question: &'a str,
}

impl Prompt<'_> {
    /// Prints the warnings and asks the question. If the rollback is certain to fail, reports that
    /// instead, and returns the exit code with which it would have ended.
    pub(crate) async fn confirm(
        &self,
        session: &Session,
        request: &mut RollBack,
    ) -> Result<Option<Exit>, Failure> {
        // Skip the prompt: the server rejects the request and names the node.
        if self.names_unknown_node(request) {
            return Ok(None);
        }
        let is_interactive = confirm::is_interactive(session);
        if let Some(preview) = self.preview_restart(session, request).await {
            let can_refuse = is_interactive && self.can_wait();
            if can_refuse && let Some(obstacle) = StagingObstacle::find_firewall(&preview) {
                obstacle.report();
                return Ok(Some(Exit::NeedsOperator));
            }
            self.print_warnings(&preview);
            let missing = MissingConsent::find(&preview.waves);
            let losses = losses_by_node(&missing);
            if can_refuse && !losses.is_empty() {
                term::error(format!(
                    "the data checks on {} would refuse this rollback. Nothing was changed",
                    format_names(&Vec::from_iter(losses.keys().copied()))
                ));
                let advice = advice(&typed_arguments(), request, &losses, self.nodes);
                note!("{advice}");
                return Ok(Some(Exit::NeedsOperator));
            }
        }
        let mut covered = self.nodes.to_vec();
        covered.retain(|node| covers(request, node));
        warn_of_consent(&request.accept_loss, &covered);
        let is_broad = !request.accept_loss.is_empty() && request.accept_loss_on.is_none();
        if is_broad && is_interactive && covered.len() > 1 {
            note!("To accept it only on some of them, add `--accept-loss-on NODE`");
        }
        ask(session, self.question, self.warnings)?;
        Ok(None)
    }

    fn names_unknown_node(&self, request: &RollBack) -> bool {
        let mut named = request.accept_loss_on.iter().flatten();
        self.update.is_some_and(|plan| {
            named.any(|name| plan.nodes.iter().all(|it| it.node.as_str() != name))
        })
    }

    /// Whether nothing is urgent, and the rollback would be a plan of its own. Such a plan changes no
    /// node until all have been rehearsed. Any other request also stops an update or repairs a node, so
    /// it must reach the cluster.
    fn can_wait(&self) -> bool {
        let has_ended = |plan: &Plan| plan.ended_at.is_some() && plan.point_of_no_return.is_none();
        let mut nodes = self.summary.nodes.iter();
        self.update.is_some_and(has_ended)
            && self.summary.progress.is_none()
            && nodes.all(|it| it.in_balancer == Some(true))
    }

    /// Previews a restart of the same nodes. Each forecast omits the losses that `request` accepts.
    async fn preview_restart(&self, session: &Session, request: &RollBack) -> Option<Preview> {
        let policy = DataPolicy::new(&request.accept_loss, request.skip_rehearsal).ok()?;
        let body = CreatePlan {
            nodes: Some(NodeRef::names(self.nodes)),
            ..CreatePlan::new(Kind::Restart)
        };
        let limit = match confirm::is_interactive(session) {
            true => PREVIEW_TIMEOUT,
            false => SCRIPT_PREVIEW_TIMEOUT,
        };
        let preview = timeout(limit, session.client.preview_plan(&body)).await;
        let Ok(Ok(mut preview)) = preview else {
            if !self.nodes.is_empty() {
                note!("warning: the forecast did not arrive in time, so warnings may be missing");
            }
            return None;
        };
        if let Some(warning) = missing_forecast_warning(&preview.waves) {
            note!("warning: {warning}");
        }
        for node in preview.waves.iter_mut().flatten() {
            if covers(request, node.node.as_str()) {
                node.forecast = node.forecast.clone().under(&policy);
            }
        }
        Some(preview)
    }

    fn print_warnings(&self, preview: &Preview) {
        let nodes = || preview.waves.iter().flatten();
        let mut groups = BTreeMap::<String, Vec<&str>>::new();
        for node in nodes() {
            let firewall = node.forecast.firewall.iter();
            let firewall =
                firewall.map(|why| format!("the rollback will be refused, because {why}"));
            for warning in node.forecast.warnings().into_iter().chain(firewall) {
                groups.entry(warning).or_default().push(node.node.as_str());
            }
        }
        if let Some(warning) = forgotten_warning(&preview.waves) {
            note!("warning: {warning}");
        }
        for (warning, nodes) in &groups {
            note!("warning: on {}: {warning}", format_names(nodes));
        }
        findings::record_previewed(preview, groups.into_keys().collect());
        // The rest describes nodes that restart one at a time.
        if self.update.is_none_or(|it| it.strategy.hard_fork) {
            return;
        }
        if let Some(warning) = nodes().find_map(|it| it.handover_warning.as_ref()) {
            note!("warning: {warning}");
        }
        if nodes().any(|it| it.forecast.strands_writes) {
            note!("warning: {STRANDED_WRITES}");
        }
        for line in describe_clients(preview).lines() {
            note!("{line}");
        }
    }
}

/// Asks the question below its warnings. `--yes` skips only the question.
pub(super) fn ask(session: &Session, question: &str, warnings: &[String]) -> Result<(), Failure> {
    if session.globals.yes {
        for warning in warnings {
            note!("warning: {warning}");
        }
    }
    confirm::yes_no(session, &with_warnings(question.to_owned(), warnings))
}

/// Whether the request's `accept_loss` applies to this node.
fn covers(request: &RollBack, node: &str) -> bool {
    let nodes = request.accept_loss_on.as_ref();
    nodes.is_none_or(|nodes| nodes.iter().any(|it| it == node))
}

/// Prints the command that proceeds, if a restore has ended because its hosts refused it. For any other
/// rollback, the cluster's status has that command.
pub(super) fn print_restore_advice(plan: &Plan, request: &RollBack) {
    let missing = MissingConsent::of_plan(plan);
    let losses = losses_by_node(&missing);
    if !losses.is_empty() && plan.ended_at.is_some() {
        let nodes = Vec::from_iter(plan.nodes.iter().map(|it| it.node.as_str()));
        note!("{}", advice(&typed_arguments(), request, &losses, &nodes));
    }
}

/// Returns the typed command with the consent that it lacks. That consent covers only the refusing
/// nodes and those that the operator has named.
fn advice(typed: &[String], request: &RollBack, losses: &Losses<'_>, nodes: &[&str]) -> String {
    let accepted = request.accept_loss.iter().map(String::as_str);
    let models = BTreeSet::from_iter(accepted.chain(losses.values().flatten().copied()));
    let models = Vec::from_iter(models);
    let mut command = command_without(typed, &["--accept-loss", "--accept-loss-on"]);
    command += &format!(" --accept-loss {}", shell_quote(&models.join(",")));
    let is_named = |node: &str| request.accept_loss_on.is_some() && covers(request, node);
    let mut covered = nodes.to_vec();
    covered.retain(|node| losses.contains_key(node) || is_named(node));
    if covered.len() < nodes.len() {
        command += &format!(" --accept-loss-on {}", covered.join(","));
    }
    format!(
        "To roll back and lose data ({}) on {}, run:\n  {command}",
        models.join(", "),
        format_names(&covered)
    )
}

/// The models for which each refusing node needs consent.
type Losses<'a> = BTreeMap<&'a str, Vec<&'a str>>;

fn losses_by_node(missing: &[MissingConsent]) -> Losses<'_> {
    let mut losses = Losses::new();
    for group in missing.iter().filter(|it| !it.accept_loss.is_empty()) {
        for node in &group.nodes {
            let models = group.accept_loss.iter().map(String::as_str);
            losses.insert(node.as_str(), models.collect());
        }
    }
    losses
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advice_covers_only_the_refusing_and_the_named_nodes() {
        let typed = ["rollback", "--accept-loss=sql", "--accept-loss-on", "a"].map(str::to_owned);
        let request = RollBack {
            accept_loss: vec!["sql".to_owned()],
            accept_loss_on: Some(vec!["a".to_owned()]),
            ..RollBack::default()
        };
        let losses = Losses::from([("b", vec!["keys"])]);
        let advise = |nodes| advice(&typed, &request, &losses, nodes);
        assert_eq!(
            advise(&["a", "b", "c"]),
            "To roll back and lose data (keys, sql) on a, b, run:\n  \
             aegis-updates rollback --accept-loss keys,sql --accept-loss-on a,b"
        );
        assert!(
            advise(&["a", "b"])
                .ends_with("a, b, run:\n  aegis-updates rollback --accept-loss keys,sql")
        );
    }
}
