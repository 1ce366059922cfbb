//! One thing that is waited for, as data: what it is, since when, what follows by itself, what helps.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::base::ids::{NodeName, PlanId};

/// The way on where there is none back.
pub const FORWARD: &str = "aegis-updates roll VERSION --irreversible --instead";

/// One thing that a plan waits for, or that needs a person.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Wait {
    /// Stable, snake_case.
    pub code: String,
    pub kind: WaitKind,
    /// The node or plan that it is about.
    pub subject: Option<String>,
    /// Where several plans are live: whose it is.
    #[serde(default)]
    pub plan: Option<PlanId>,
    /// One sentence, without its full stop.
    pub detail: String,
    /// How long it has been so; null when it is worked out anew and nobody remembers.
    pub for_ms: Option<u64>,
    /// What happens next by itself.
    pub next: Option<String>,
    /// Until then.
    pub left_ms: Option<u64>,
    pub help: Vec<Help>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum WaitKind {
    /// It stays so until a person does something.
    NeedsPerson,
    /// It ends by itself.
    Passing,
    /// Nothing is wrong; somebody may want to go on with it.
    Offer,
}

/// A command that helps, as a person types it, and when it is the right one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Help {
    /// As in `to go back to 1.2.0`.
    pub when: String,
    pub command: String,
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
            plan: None,
            detail: detail.into(),
            for_ms: None,
            next: None,
            left_ms: None,
            help: Vec::new(),
        }
    }

    pub fn passing(code: &str, subject: &impl ToString, detail: impl Into<String>) -> Self {
        Self::new(WaitKind::Passing, code, Some(subject.to_string()), detail)
    }

    pub fn needs_person(code: &str, subject: &impl ToString, detail: impl Into<String>) -> Self {
        let subject = Some(subject.to_string());
        Self::new(WaitKind::NeedsPerson, code, subject, detail)
    }

    pub fn of_plan(mut self, plan: PlanId) -> Self {
        self.plan = Some(plan);
        self.detail = format!("{} ({plan})", self.detail);
        self
    }

    pub fn since(mut self, for_ms: u64) -> Self {
        self.for_ms = Some(for_ms);
        self
    }

    pub fn then(mut self, next: impl Into<String>) -> Self {
        self.next = Some(next.into());
        self
    }

    pub fn within(mut self, left_ms: u64) -> Self {
        self.left_ms = Some(left_ms);
        self
    }

    pub fn help(mut self, when: impl Into<String>, command: impl Into<String>) -> Self {
        self.help.push(Help {
            when: when.into(),
            command: command.into(),
        });
        self
    }

    /// Past the point of no return.
    pub fn help_forward(self) -> Self {
        self.help("to go on with a newer release", FORWARD)
    }

    /// The daemon of a silent host, or the host itself.
    pub fn help_the_silent(self, node: &NodeName) -> Self {
        self.help(
            format!("on {node}, if that machine is up"),
            "systemctl start aegis-updates",
        )
        .help_the_lost(node)
    }

    pub fn help_the_lost(self, node: &NodeName) -> Self {
        self.help(
            format!("if the host of {node} is lost for good"),
            format!("aegis-updates cluster remove {node}"),
        )
    }
}
