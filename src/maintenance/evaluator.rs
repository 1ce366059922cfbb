//! Evaluates whether a release may be activated (rolled out to the nodes), either offline against a
//! given policy or by asking the local daemon.

use aegis_updates_api::client;
use aegis_updates_api::plans::Preview;
use aegis_updates_api::policies::Evaluate;
use aegis_updates_api::problem::Problem;
use aegis_updates_api::releases::Activation;
pub use aegis_updates_api::releases::{ActivationDecision, ActivationReason};
pub use aegis_updates_cluster::policy::{
    Candidate as ActivationCandidate, Decision, Policy as ActivationPolicy, Reason,
};
pub use aegis_updates_model::plans::window::Window;

use super::{ActivationScope, Error, OtaManager};

/// Decides whether a release may be activated without an operator's command.
#[derive(Debug, Clone, Copy, Default)]
pub struct OtaPolicyEvaluator;

/// The cluster's decision on a release, from [`OtaPolicyEvaluator::evaluate_in_cluster`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ActivationReport {
    /// `Allow` if both lists are empty, `Defer` if every entry can clear without an operator, and
    /// otherwise `Deny`.
    pub decision: ActivationDecision,
    /// Why the cluster would not roll the release automatically, as `aegis-updates policy evaluate`
    /// reports it.
    pub policy_reasons: Vec<ActivationReason>,
    /// Why a plan for the scope could not start now, even on an operator's command, as
    /// `aegis-updates plan preview` reports it.
    pub plan_blockers: Vec<ActivationReason>,
}

impl OtaPolicyEvaluator {
    /// Creates an evaluator.
    pub const fn new() -> Self {
        Self
    }

    /// Evaluates `candidate` against `policy`, using only the values passed in.
    ///
    /// This checks the update window, the rollout cohort, the "not before" time, the number of
    /// approvals, and whether the release is irreversible or a hard fork (it cannot run alongside
    /// the previous version).
    ///
    /// It does not contact the daemon, so it does not check signatures, upgrade paths, artifacts,
    /// node health, active plans, or operator holds and write fences that block updates.
    /// [`Decision::Allow`] therefore does not mean that the cluster would roll the release. For
    /// that, use [`Self::evaluate_in_cluster`].
    pub fn evaluate_activation(
        &self,
        policy: &ActivationPolicy,
        candidate: &ActivationCandidate<'_>,
    ) -> Decision {
        policy.reasons(candidate).into()
    }

    /// Asks the daemon whether `manager`'s release may be activated on `scope` now. This changes
    /// nothing in the cluster.
    ///
    /// The report combines two evaluations:
    ///
    /// - The cluster's activation policy, which applies to the whole cluster regardless of `scope`.
    ///   It covers everything in [`Self::evaluate_activation`], the release's signature and upgrade
    ///   path, and approval requirements. Without a trusted repository, it denies every release
    ///   with `no_repository`.
    /// - A preview of a plan for `scope`. It covers conflicts with active plans, holds, the quorum
    ///   and health checks for the first node, and whether each reachable host can fetch and
    ///   install the release.
    ///
    /// Two checks apply only to an existing plan, and the daemons enforce them later: that every
    /// node has staged the release, and that the identity epoch has not changed since a hard fork
    /// or irreversible plan was created.
    ///
    /// # Errors
    ///
    /// Returns an error if the request is malformed, or if the daemon is unreachable or cannot
    /// complete the evaluation. A rejected release is reported as a reason, not as an error.
    pub async fn evaluate_in_cluster(
        &self,
        manager: &OtaManager,
        scope: &ActivationScope,
    ) -> Result<ActivationReport, Error> {
        let request = manager.plan_request(scope)?;
        let client = manager.connection.client()?;
        let version = manager.version.clone();
        let evaluation = Evaluate { version };
        let policy = match client.evaluate_activation(&evaluation).await {
            Ok(activation) => activation,
            Err(error) => activation_from_rejection(into_rejection(error)?),
        };
        let plan = match client.preview_plan(&request).await {
            Ok(preview) => evaluate_preview(preview),
            Err(error) => activation_from_rejection(into_rejection(error)?),
        };
        let decisions = [policy.decision, plan.decision];
        let strictest = [ActivationDecision::Deny, ActivationDecision::Defer]
            .into_iter()
            .find(|decision| decisions.contains(decision));
        Ok(ActivationReport {
            decision: strictest.unwrap_or(ActivationDecision::Allow),
            policy_reasons: policy.reasons,
            plan_blockers: plan.reasons,
        })
    }
}

/// Returns the problem if the daemon rejected a well-formed request (HTTP 409 or 422), and passes
/// on any other error.
fn into_rejection(error: client::Error) -> Result<Problem, Error> {
    match error {
        client::Error::Refused(response) if matches!(response.status, 409 | 422) => {
            Ok(Problem::clone(&response.body))
        }
        error => Err(error.into()),
    }
}

/// Converts a rejection to a decision. It is `Defer` for an active plan or a cluster that is not
/// ready, which can clear without an operator, and otherwise `Deny`.
fn activation_from_rejection(problem: Problem) -> Activation {
    let decision = match problem.code.as_str() {
        "plan_live" | "cluster_not_ready" => ActivationDecision::Defer,
        _ => ActivationDecision::Deny,
    };
    let reason = ActivationReason {
        code: problem.code,
        detail: problem.error,
    };
    Activation {
        decision,
        reasons: vec![reason],
    }
}

/// Converts a plan preview to a decision: `Deny` if a node cannot fetch or install the release, and
/// otherwise `Defer` if a safety check currently blocks the plan.
fn evaluate_preview(preview: Preview) -> Activation {
    if let Some(problem) = preview.refused {
        return activation_from_rejection(problem);
    }
    let nodes = preview.waves.iter().flatten();
    let unavailable = nodes.filter_map(|node| {
        let error = node.artifact_error.as_ref()?;
        Some(ActivationReason {
            code: "artifact_unavailable".to_owned(),
            detail: format!("{} cannot fetch or install the release: {error}", node.node),
        })
    });
    let mut reasons: Vec<_> = unavailable.collect();
    let decision = if !reasons.is_empty() {
        ActivationDecision::Deny
    } else if preview.blocked.is_empty() {
        ActivationDecision::Allow
    } else {
        ActivationDecision::Defer
    };
    reasons.extend(preview.blocked.into_iter().map(|blocked| ActivationReason {
        code: blocked.gate.code().to_owned(),
        detail: blocked.detail,
    }));
    Activation { decision, reasons }
}
