//! The suggested commands that `attention::explain` adjusts to the state of the cluster.

use std::fmt;

use aegis_updates_model::base::ids::{NodeName, PlanId};
use aegis_updates_model::base::shell::shell_quote;

use super::daemon_unit::{LocalCommand, UnitAction};
use super::wait::Help;

/// What a suggested command does. Displays as its command line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Remedy {
    /// Rolls a known release to all nodes.
    Roll {
        version: String,
        allow_downgrade: bool,
        allow_drift: bool,
    },
    /// Rolls a binary that was installed externally. `file` is quoted for a shell.
    RollFile {
        version: String,
        file: String,
    },
    /// Rolls a fixed release of the operator's choice.
    RollFixed,
    /// Replaces an irreversible release with a newer one when a rollback is impossible.
    RollForward,
    /// Restarts the named nodes.
    Restart(Vec<String>),
    /// Rolls back a plan, by default the current one. Runs the data checks, unlike `Restore`.
    Rollback(Option<PlanId>),
    /// Restores the database backups that the plan took.
    Restore(PlanId),
    /// Resumes a paused plan. `is_forward` chooses the direction after a loss of quorum.
    Resume {
        plan: PlanId,
        is_forward: bool,
    },
    Cancel(PlanId),
    RetryNode(NodeName),
    RemoveNode(NodeName),
    /// Acts on the unit of a node's daemon. Without a node, the suggestion's text selects them.
    DaemonUnit(UnitAction, Option<NodeName>),
    /// Acts on the files of a node's daemon. Without a node, the suggestion's text selects it.
    Local(LocalCommand, Option<NodeName>),
}

impl Remedy {
    pub(crate) fn restart(nodes: &[&str]) -> Self {
        Self::Restart(nodes.iter().map(ToString::to_string).collect())
    }

    /// Builds the suggestion, given when or why to run it.
    pub(crate) fn help(self, when: impl Into<String>) -> Help {
        Help {
            when: when.into(),
            command: self.to_string(),
            resumes: match self {
                Self::Resume { plan, .. } => Some(plan),
                _ => None,
            },
            cancels: match self {
                Self::Cancel(plan) => Some(plan),
                _ => None,
            },
            rolls_back: matches!(self, Self::Rollback(_) | Self::Restore(_)),
            remedy: Some(self),
        }
    }
}

impl fmt::Display for Remedy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let arguments = match self {
            Self::Roll {
                version,
                allow_downgrade,
                allow_drift,
            } => {
                let downgrade = if *allow_downgrade {
                    " --allow-downgrade"
                } else {
                    ""
                };
                let drift = if *allow_drift { " --allow-drift" } else { "" };
                format!("roll {version}{downgrade}{drift}")
            }
            Self::RollFile { version, file } => {
                // The database reports the version, so it can be any text.
                let version = shell_quote(version);
                format!("roll {version} --file {file} --allow-drift")
            }
            Self::RollFixed => "roll VERSION".to_owned(),
            Self::RollForward => "roll VERSION --irreversible --instead".to_owned(),
            Self::Restart(nodes) => format!("restart --nodes {}", nodes.join(",")),
            Self::Rollback(None) => "rollback".to_owned(),
            Self::Rollback(Some(plan)) => format!("rollback {plan}"),
            Self::Restore(plan) => format!("rollback {plan} --restore"),
            Self::Resume { plan, is_forward } => {
                let direction = if *is_forward { " --forward" } else { "" };
                format!("plan resume {plan}{direction}")
            }
            Self::Cancel(plan) => format!("plan cancel {plan}"),
            Self::RetryNode(node) => format!("node retry {node}"),
            Self::RemoveNode(node) => format!("cluster remove {node}"),
            Self::DaemonUnit(action, _) => return f.write_str(action.command()),
            Self::Local(command, _) => return f.write_str(command.command()),
        };
        write!(f, "aegis-updates {arguments}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reported_version_is_quoted() {
        let remedy = Remedy::RollFile {
            version: "1.0 (beta)".to_owned(),
            file: "/opt/db".to_owned(),
        };
        assert_eq!(
            remedy.to_string(),
            "aegis-updates roll '1.0 (beta)' --file /opt/db --allow-drift"
        );
    }

    #[test]
    fn remedy_is_not_serialized() {
        let help = Remedy::Rollback(Some(PlanId(7))).help("now");
        let json = r#"{"when":"now","command":"aegis-updates rollback p-7","resumes":null,"cancels":null,"rolls_back":true}"#;
        assert_eq!(serde_json::to_string(&help).unwrap(), json);
        assert_eq!(serde_json::from_str::<Help>(json).unwrap(), help);
    }
}
