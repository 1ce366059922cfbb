//! Chooses the problem that `status` shows for the *shared file*, a binary from which several nodes of this
//! host were started.
//!
//! The file should hold the highest version that those nodes run, while each node starts its own *private
//! copy*. This file reads what one pass of the parent module has found, and changes nothing.

use aegis_updates_node::shared_binary::{Access, Decision, Sharer};

use super::survey::Survey;
use super::{Pass, State};
use crate::executor::Executor;
use crate::shared_binary::problem::{Cause, Problem};

impl Executor {
    /// Returns the most important problem, if any.
    pub(super) async fn find_problem(&self, state: &State, pass: &Pass<'_>) -> Option<Problem> {
        if self.is_overridden(&state.own, pass).await {
            return Some(Problem::Overridden);
        }
        self.rollback_problem(&state.own, &pass.survey)
            .or_else(|| self.replacement_problem(state, pass))
    }

    /// Whether an operator has overwritten the shared file to upgrade this node, but the node ignores that
    /// file because it starts its private copy.
    async fn is_overridden(&self, own: &Sharer, pass: &Pass<'_>) -> bool {
        let file = pass.survey.file;
        let is_changing = pass.decision != Decision::Keep || pass.survey.targets().next().is_some();
        // A systemd unit may name the file through a link such as `current/bin/db`. The file then belongs
        // to one release's directory, and is expected to keep that release's binary after the node is
        // updated.
        let followed = own.history.followed.as_ref();
        let is_meant_to_differ =
            own.access == Access::CoveredBehindLink && followed.is_some_and(|it| it.digest == file);
        if is_changing || is_meant_to_differ {
            return false;
        }
        let differs_from_copy = pass.latest.installed().is_some_and(|it| it != file);
        let is_operators_binary = differs_from_copy && self.link.version_of(file).is_none();
        is_operators_binary && self.query_service().await.is_ok_and(|it| !it.starts_shared)
    }

    /// Returns why the file still holds a binary from which this node has been rolled back, if it does.
    fn rollback_problem(&self, own: &Sharer, survey: &Survey) -> Option<Problem> {
        if let Some(node) = own.awaits_report_of(survey.file, &survey.sharers) {
            return Some(Problem::AwaitsDaemon(node.clone()));
        }
        let nodes = own.held_back_by(survey.file, &survey.sharers);
        if nodes.is_empty() {
            return None;
        }
        Some(Problem::HeldBack {
            nodes: nodes.iter().map(ToString::to_string).collect(),
            version: own.history.settled.as_ref()?.version.clone(),
            source: self.paths.install.program().into(),
        })
    }

    /// Returns why the file lacks the highest version: an obstacle, or a failed move or replacement.
    fn replacement_problem(&self, state: &State, pass: &Pass<'_>) -> Option<Problem> {
        let cause = match (&pass.decision, &state.failure) {
            (Decision::Report(..), _) if !pass.is_responsible => return None,
            (Decision::Report(_, obstacle), _) => Cause::Obstacle(obstacle.clone()),
            (_, Some((_, cause))) => cause.clone(),
            (_, None) => return None,
        };
        let survey = &pass.survey;
        let (binary, node) = survey.highest()?;
        // An update to another binary may still correct the file.
        if survey.targets().any(|target| target != binary.digest) {
            return None;
        }
        let source = survey.find_copy(binary.digest, &self.paths);
        Some(Problem::Differs {
            version: binary.version.clone(),
            source: source.unwrap_or(node.install_path.clone()),
            cause,
        })
    }
}
