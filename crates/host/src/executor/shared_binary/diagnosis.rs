//! Chooses the problem that `status` shows for the *shared file*, a binary from which several nodes of this
//! host were started.
//!
//! The file should hold the highest version that those nodes run, while each node starts its own *private
//! copy*. Every second, a *pass* of the parent module collects each node's report (`Sharer`) in a `Survey`,
//! and decides whether to replace the file. This file only explains the outcome:
//!
//! | Problem | Example |
//! |---|---|
//! | `Overridden` | An operator has copied 0.3.0 over the file, but this node still starts its copy of 0.2.6 |
//! | `HeldBack` | This node was rolled back to 0.2.6, but another node needs the 0.3.0 in the file |
//! | `AwaitsDaemon` | The same, but it is unknown what the other node needs, because its daemon is unreachable |
//! | `Differs` | The nodes run 0.3.0, but the file cannot be replaced, and still holds 0.2.6 |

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
        let file_digest = pass.survey.file;
        let is_changing = pass.decision != Decision::Keep || pass.survey.targets().next().is_some();
        // If a systemd unit names the file through a link such as `current/bin/db`, the file belongs to one
        // release's directory, and keeps that release's binary after the node is updated.
        let last_recognized = own.history.followed.as_ref().map(|it| it.digest);
        let is_meant_to_differ =
            own.access == Access::CoveredBehindLink && last_recognized == Some(file_digest);
        if is_changing || is_meant_to_differ {
            return false;
        }
        let differs_from_copy = pass.latest.installed().is_some_and(|it| it != file_digest);
        // `version_of` knows every binary that a plan has installed or replaced.
        let is_operators_binary = differs_from_copy && self.link.version_of(file_digest).is_none();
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

    /// Returns why the file lacks the highest version: an obstacle, or a failure to replace the file or to
    /// *move* this node to its private copy.
    fn replacement_problem(&self, state: &State, pass: &Pass<'_>) -> Option<Problem> {
        let cause = match (&pass.decision, &state.failure) {
            // Every daemon finds the same obstacle, so only the one that would replace the file reports it.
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
