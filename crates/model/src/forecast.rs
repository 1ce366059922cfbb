//! The refusals of a host's data checks that are known before a plan starts.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::base::duration::format_duration;
use crate::data::OTHER_FILES;
use crate::data::fence::LAST_RETRY;
use crate::plans::data_policy::{DataPolicy, REPLICATED_WRITES};

/// The warning for `Forecast::strands_writes` (R20).
pub const STRANDED_WRITES: &str = "moved clients' writes stay on the other node, because Aegis does not \
     replicate this data. A load balancer or a hook follows drains; to make clients wait instead, see \
     docs/guides/balancers.md";

/// The model in which a database without a data directory may always have records, because no route
/// lists its unregistered metrics.
pub const POINTS_MODEL: &str = "timeseries";

/// What a database with `Forecast::cannot_delegate` cannot do, and the alternatives.
pub const DELEGATION: &str =
    "hand over in-flight work to the new process; use `--in-flight drain` or `--in-flight abort`";

/// Why a host would refuse to restart its database. An empty value does not rule out a refusal.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
#[non_exhaustive]
pub struct Forecast {
    /// The data models that a restart erases, because the database has no data directory. They always
    /// include `timeseries`, which cannot be counted there.
    pub erases: BTreeSet<String>,
    /// The data models whose loss a drain must accept. Null in the preview of another kind of plan, and if
    /// the host has not completed its check in time.
    pub drain_loses: Option<BTreeSet<String>>,
    /// The kinds of data that a restart loses without needing consent, such as logins.
    pub forgets: Vec<String>,
    /// The addresses in the database's `--peers` that belong to no node of the cluster.
    pub outside_peers: Vec<String>,
    /// The host cannot run a rehearsal.
    pub cannot_rehearse: bool,
    /// The database does not support `--in-flight delegate`.
    pub cannot_delegate: bool,
    /// The host cannot store the writes that peers replicate during the restart.
    pub misses_writes: bool,
    /// What the host's firewall does that makes the host refuse any restart. Null if nothing is known.
    pub firewall: Option<String>,
    /// What happens to a direct client's new requests during the restart. Null if unknown.
    pub clients: Option<ClientImpact>,
    /// How long a restart takes, according to the last restart or rehearsal. Null if unknown.
    pub restart_ms: Option<u64>,
    /// The host has no load balancer, so it skips the waits for one that the plan does not set.
    pub skips_balancer_waits: bool,
    /// A load balancer moves the node's clients during a drain, and their writes are not replicated back.
    pub strands_writes: bool,
    /// Why the stop could cut the database's save short. Null if no such cause is known.
    pub save_risk: Option<SaveRisk>,
    pub settings: SettingsForecast,
}

/// A host's warning for the preview of a plan.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum HostCaution {
    /// A data check is limited, or cannot run.
    DataChecks(String),
    /// An update replaces a file that other databases start from. The text names them.
    SharedBinary(String),
}

impl HostCaution {
    pub fn into_text(self) -> String {
        let (Self::DataChecks(text) | Self::SharedBinary(text)) = self;
        text
    }
}

const CUTS_SAVE: &str = "a plan's stop can cut the database's save short";
const UNWRAP: &str = "To avoid that, start the database without a wrapper process or a pipe";

/// Why a plan cannot keep the database's wrapper and the readers of its output alive until it has exited (R25).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema, thiserror::Error)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum SaveRisk {
    #[error("{CUTS_SAVE}, if the unit's ExecStop= fails or signals the wrapper. {UNWRAP}")]
    StopCommand,
    #[error(
        "{CUTS_SAVE}, because systemd also signals its wrapper, and a plan cannot add a drop-in to this unit. {UNWRAP}"
    )]
    NoDropIn,
    #[error(
        "{CUTS_SAVE} once, because PM2 signals every process of `script` when the node moves off the shared binary. {UNWRAP}"
    )]
    MoveUnderPm2,
}

/// What a restart would do to the database's settings. It has no value of a variable.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
#[non_exhaustive]
pub struct SettingsForecast {
    /// The edit that the restart would apply.
    pub edit: Option<String>,
    /// A change that the process manager reports, if there is no `edit`.
    pub drift: Option<String>,
    /// Whether the host is known to refuse that edit or change without `allow_drift`.
    pub is_drift: bool,
    /// The edits that the host would refuse, or could not apply or rehearse.
    pub warnings: Vec<String>,
    /// Why an edit might go unnoticed. These concern only a restart plan.
    pub restart_warnings: Vec<String>,
}

impl SettingsForecast {
    /// Returns the lines for the preview of a plan.
    pub fn cautions(&self, is_restart: bool, allows_drift: bool) -> Vec<String> {
        let edit = self
            .edit
            .iter()
            .chain(self.drift.iter().filter(|_| !allows_drift))
            .map(|edit| match self.is_drift && !allows_drift {
                true => format!("{edit}, so plans on this node need --allow-drift"),
                false => edit.clone(),
            });
        let warnings = self
            .warnings
            .iter()
            .chain(self.restart_warnings.iter().filter(|_| is_restart));
        edit.chain(warnings.cloned()).collect()
    }
}

/// What happens to new requests while a database restarts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ClientImpact {
    Wait,
    /// They fail, because `database.clients_wait` is off.
    Refused,
    /// They fail, because the host cannot shut clients out.
    Unprotected,
}

impl ClientImpact {
    pub const fn description(self) -> &'static str {
        match self {
            Self::Wait => "new requests wait during the restart, and fail if it takes over 30s",
            Self::Refused => {
                "new requests fail during the restart, because `database.clients_wait` is off"
            }
            Self::Unprotected => {
                "new requests fail during the restart, because the host cannot make them wait"
            }
        }
    }
}

impl Forecast {
    /// Removes what `policy` allows.
    pub fn under(mut self, policy: &DataPolicy) -> Self {
        // Only the host knows which models `other-files` includes.
        self.erases
            .retain(|model| !policy.accepts(model) && !policy.accepts(OTHER_FILES));
        if let Some(models) = &mut self.drain_loses {
            models.retain(|model| !policy.accepts(model));
        }
        self.cannot_rehearse &= !policy.skip_rehearsal;
        self.misses_writes &= !policy.accepts(REPLICATED_WRITES);
        self
    }

    pub fn is_refusal(&self) -> bool {
        self.cannot_rehearse || self.losses().next().is_some()
    }

    /// Returns the models that the plan would have to accept the loss of.
    pub fn losses(&self) -> impl Iterator<Item = &str> {
        let models = self.erases.iter().chain(self.drain_loses.iter().flatten());
        models
            .map(String::as_str)
            .chain(self.misses_writes.then_some(REPLICATED_WRITES))
    }

    /// Returns the warnings that apply to every kind of plan that restarts the node. A preview lists
    /// `forgets` separately, for all nodes together.
    pub fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::from_iter(self.erasure_warning());
        warnings.extend(self.save_risk.map(|it| it.to_string()));
        warnings.extend(self.long_restart_warning());
        if !self.outside_peers.is_empty() {
            warnings.push(format!(
                "--peers lists {}, which is not the address of any node. A plan neither restarts nor checks a peer \
                 whose host has not joined the cluster. To add that host, see docs/getting-started/first-roll.md",
                self.outside_peers.join(", ")
            ));
        }
        warnings
    }

    /// Clients that do not wait fail during any restart, which `ClientImpact` reports.
    fn long_restart_warning(&self) -> Option<String> {
        let restart_ms = self.restart_ms.filter(|it| *it > LAST_RETRY.0)?;
        (self.clients == Some(ClientImpact::Wait)).then(|| {
            format!(
                "a restart takes about {}, according to the last restart or rehearsal, so expect direct requests \
                 to fail: Aegis's own clients give up if it exceeds {LAST_RETRY}",
                format_duration(restart_ms)
            )
        })
    }

    fn erasure_warning(&self) -> Option<String> {
        let models = Vec::from_iter(self.erases.iter().cloned()).join(",");
        if models.is_empty() {
            return None;
        }
        Some(format!(
            "the database runs without --data-dir, so a restart erases its data, and plans on this node need \
             --accept-loss {models}"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_restart_is_a_warning_if_clients_wait_for_it() {
        let warnings = |restart_ms, clients| {
            let forecast = Forecast {
                restart_ms: Some(restart_ms),
                clients: Some(clients),
                ..Forecast::default()
            };
            forecast.warnings().concat()
        };
        assert!(warnings(31_000, ClientImpact::Wait).starts_with("a restart takes about 31 s"));
        assert_eq!(warnings(LAST_RETRY.0, ClientImpact::Wait), "");
        assert_eq!(warnings(31_000, ClientImpact::Refused), "");
    }

    #[test]
    fn refusal_remains_until_the_policy_allows_every_cause() {
        let forecast = Forecast {
            settings: SettingsForecast::default(),
            clients: Some(ClientImpact::Wait),
            restart_ms: None,
            skips_balancer_waits: false,
            strands_writes: false,
            save_risk: None,
            firewall: None,
            forgets: Vec::new(),
            outside_peers: Vec::new(),
            erases: ["kv".to_owned()].into(),
            drain_loses: None,
            cannot_rehearse: true,
            cannot_delegate: false,
            misses_writes: true,
        };
        let losses: Vec<String> = forecast.losses().map(str::to_owned).collect();
        let is_refused = |losses, skip| {
            forecast
                .clone()
                .under(&DataPolicy::new(losses, skip).unwrap())
                .is_refusal()
        };
        assert!(!is_refused(&losses, true));
        assert!(is_refused(&losses, false));
        assert!(is_refused(&losses[..1], true));
        assert!(is_refused(&losses[1..], true));
    }
}
