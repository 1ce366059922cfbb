//! `Wait`, the structured description of a condition that delays a plan or needs an operator.
//! `advice::wait_reasons` builds the individual ones.

use aegis_updates_model::base::ids::{NodeName, PlanId};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::daemon_unit::UnitAction;
use super::remedy::Remedy;

/// The command that saves a join token in a file that only its owner can read.
pub(super) const JOIN_TOKEN_COMMAND: &str = "(umask 077; aegis-updates cluster join-token > FILE)";
pub(super) const CLIENTS_SHUT_OUT: &str = "clients_shut_out";
pub(super) const UNHEALTHY_IN_ROLLBACK: &str = "unhealthy_in_rollback";

/// A condition that a plan is waiting for, or that needs an operator.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Wait {
    /// Stable identifier of the condition, in snake_case.
    pub code: String,
    pub kind: WaitKind,
    /// The node or plan that the condition applies to.
    pub subject: Option<String>,
    /// The other nodes that the condition applies to, if it covers several.
    #[serde(default)]
    pub other_subjects: Vec<String>,
    /// The plan that is waiting. Set if several plans are active.
    #[serde(default)]
    pub plan: Option<PlanId>,
    /// Description of the condition, without a final full stop.
    pub detail: String,
    /// How long the condition has lasted, in milliseconds. Null if unknown.
    pub for_ms: Option<u64>,
    /// What happens next without operator action.
    pub next: Option<String>,
    /// Time until `next` happens, in milliseconds.
    pub left_ms: Option<u64>,
    /// Suggested commands.
    pub help: Vec<Help>,
}

/// Whether a condition needs an operator.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum WaitKind {
    /// The condition lasts until an operator acts.
    NeedsPerson,
    /// The condition clears automatically.
    Passing,
    /// Nothing is wrong. An operator can act on it, but does not have to.
    Offer,
}

/// A suggested command and when to use it.
#[derive(Debug, Clone, Eq, Serialize, Deserialize, ToSchema)]
pub struct Help {
    /// When or why to run the command, such as `to roll back to 1.2.0`.
    pub when: String,
    /// The command line. Placeholders are in capitals.
    pub command: String,
    /// The plan that the command resumes, if any.
    #[serde(default)]
    pub resumes: Option<PlanId>,
    /// The plan that the command cancels, if that declines a review.
    #[serde(default)]
    pub cancels: Option<PlanId>,
    /// Whether the command requests a rollback.
    pub rolls_back: bool,
    /// `None` if no other advice depends on the command, and after deserialization.
    #[serde(skip)]
    pub(crate) remedy: Option<Remedy>,
}

/// Ignores the remedy, so that a suggestion equals its deserialized copy.
impl PartialEq for Help {
    fn eq(&self, other: &Self) -> bool {
        self.when == other.when && self.command == other.command
    }
}

impl Help {
    pub fn new(when: impl Into<String>, command: impl Into<String>) -> Self {
        Self {
            when: when.into(),
            command: command.into(),
            resumes: None,
            cancels: None,
            rolls_back: false,
            remedy: None,
        }
    }

    /// Returns the command that lifts the quarantine of `build`, a version or a digest.
    pub fn unquarantine_command(build: &str) -> String {
        format!("aegis-updates release unquarantine {build} --reason TEXT")
    }

    pub(crate) fn is_roll(&self) -> bool {
        use Remedy::{Roll, RollFile, RollFixed, RollForward};
        matches!(
            self.remedy,
            Some(Roll { .. } | RollFile { .. } | RollFixed | RollForward)
        )
    }
}

impl Wait {
    pub fn new(
        kind: WaitKind,
        code: &str,
        subject: Option<String>,
        detail: impl Into<String>,
    ) -> Self {
        Self {
            code: code.to_owned(),
            kind,
            subject,
            other_subjects: Vec::new(),
            plan: None,
            detail: detail.into(),
            for_ms: None,
            next: None,
            left_ms: None,
            help: Vec::new(),
        }
    }

    /// Creates a condition that clears automatically.
    pub fn transient(code: &str, subject: &impl ToString, detail: impl Into<String>) -> Self {
        Self::new(WaitKind::Passing, code, Some(subject.to_string()), detail)
    }

    /// Creates a condition that lasts until an operator acts.
    pub fn needs_operator(code: &str, subject: &impl ToString, detail: impl Into<String>) -> Self {
        let subject = Some(subject.to_string());
        Self::new(WaitKind::NeedsPerson, code, subject, detail)
    }

    /// Creates a condition on which an operator can act, but does not have to.
    pub fn offer(code: &str, subject: &impl ToString, detail: impl Into<String>) -> Self {
        Self::new(WaitKind::Offer, code, Some(subject.to_string()), detail)
    }

    /// Returns whether the condition applies to this node.
    pub fn is_about(&self, node: &NodeName) -> bool {
        let mut subjects = self.subject.iter().chain(&self.other_subjects);
        subjects.any(|subject| subject == node.as_str())
    }

    /// Returns whether the condition is a safety check that blocks a plan.
    pub fn is_gate(&self) -> bool {
        self.code.starts_with("gate_")
    }

    /// Returns whether the condition explains why a host shuts clients out.
    pub fn explains_fence(&self) -> bool {
        self.code == CLIENTS_SHUT_OUT
    }

    /// Returns whether the condition is the cause of a reported loss. It is then listed before that
    /// loss, although it needs no operator.
    pub fn explains_loss(&self) -> bool {
        self.code == UNHEALTHY_IN_ROLLBACK
    }

    /// Returns the kind by which the conditions are ordered.
    pub fn urgency(&self) -> WaitKind {
        match self.explains_loss() {
            true => WaitKind::NeedsPerson,
            false => self.kind,
        }
    }

    /// Attributes the condition to `plan`, for use when several plans are active.
    pub fn for_plan(mut self, plan: PlanId) -> Self {
        self.plan = Some(plan);
        self.detail = format!("{} ({plan})", self.detail);
        self
    }

    /// Sets how long the condition has lasted.
    pub fn since(mut self, for_ms: u64) -> Self {
        self.for_ms = Some(for_ms);
        self
    }

    /// Sets what happens next without operator action.
    pub fn then(mut self, next: impl Into<String>) -> Self {
        self.next = Some(next.into());
        self
    }

    /// Sets the time until the event given to `then`.
    pub fn within(mut self, left_ms: u64) -> Self {
        self.left_ms = Some(left_ms);
        self
    }

    /// Adds a suggested command that is shown as it is. Prefer `suggest` if it has a `Remedy`.
    pub fn help(mut self, when: impl Into<String>, command: impl Into<String>) -> Self {
        self.help.push(Help::new(when, command));
        self
    }

    /// Adds a suggested command that `attention::explain` may adjust.
    pub(crate) fn suggest(mut self, when: impl Into<String>, remedy: Remedy) -> Self {
        self.help.push(remedy.help(when));
        self
    }

    /// Suggests a command for the units of the daemons that `when` describes.
    pub fn help_unit(self, when: &str, action: UnitAction) -> Self {
        self.suggest(when, Remedy::DaemonUnit(action, None))
    }

    /// Suggests rolling forward, for an irreversible plan that can no longer be rolled back.
    pub fn help_roll_forward(self) -> Self {
        self.suggest("to roll forward to a newer release", Remedy::RollForward)
    }

    /// Suggests starting the daemon of an unreachable host, or removing the host if it is lost.
    pub fn help_unreachable_host(self, node: &NodeName) -> Self {
        self.suggest(
            format!("on {node}, if the host is up"),
            Remedy::DaemonUnit(UnitAction::Start, Some(node.clone())),
        )
        .help_lost_host(node)
    }

    /// Suggests removing a permanently lost host from the cluster.
    pub fn help_lost_host(self, node: &NodeName) -> Self {
        self.suggest(
            format!("if the host of {node} is permanently lost"),
            Remedy::RemoveNode(node.clone()),
        )
    }
}
