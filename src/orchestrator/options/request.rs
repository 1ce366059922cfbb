//! Converts a plan's options to the body of `POST /plan`.

use std::fmt::Display;
use std::time::Duration;

use aegis_updates_api::plans::CreatePlan;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::data::copy::CopyId;
use aegis_updates_model::plans::spec::Kind;
use aegis_updates_model::plans::version;
use serde_json::{Value, json};

use super::{Deadlines, MaxUnavailable, PlanKind, PlanOptions};
use crate::orchestrator::Error;

impl PlanOptions {
    /// Returns the request without `file` and `nodes`, which need the cluster.
    pub(crate) fn request(&self) -> Result<CreatePlan, Error> {
        self.validate()?;
        let scope = self.scope.as_deref().map(str::parse).transpose();
        let labels: Result<Vec<_>, _> = self.labels.iter().map(|it| it.parse()).collect();
        let restore_copy = self.restore_copy.clone().map(CopyId::try_from).transpose();
        // Every field is named, so that a new field of the API does not compile without an option.
        Ok(CreatePlan {
            kind: match self.kind {
                PlanKind::Update => Kind::Update,
                PlanKind::Restart => Kind::Restart,
                PlanKind::Drain => Kind::Drain,
            },
            version: self.version.clone(),
            binary_url: self.binary_url.clone(),
            sha256: self.sha256.clone(),
            archive_sha256: self.archive_sha256.clone(),
            back_up_data: self.back_up_data,
            irreversible: self.irreversible,
            nodes: None,
            scope: scope.map_err(|why| invalid("scope", why))?,
            labels: labels.map_err(|why| invalid("labels", why))?,
            ttl: self.ttl.map(format_duration),
            strategy: Some(without_nulls(self.strategy())),
            accept_loss: self.accept_loss.clone(),
            skip_rehearsal: self.skip_rehearsal,
            rehearse_only: self.rehearse_only,
            restore_copy: restore_copy.map_err(|why| invalid("restore_copy", why))?,
        })
    }

    /// Parses `sha256`, which may be a whole line of `sha256sum` output.
    pub(crate) fn digest(&self) -> Result<Option<Digest>, Error> {
        let digest = self.sha256.as_deref().map(Digest::pasted).transpose();
        digest.map_err(|why| Error::new("malformed_sha256", why.to_string()))
    }

    fn validate(&self) -> Result<(), Error> {
        self.digest()?;
        if let Some(requested) = &self.version {
            version::parse_requested(requested)
                .map_err(|why| Error::new("malformed_version", why.to_string()))?;
        } else if self.kind == PlanKind::Update {
            return Err(invalid("version", "an update needs a version"));
        }
        if self.nodes.as_ref().is_some_and(Vec::is_empty) {
            let detail = "the list of nodes is empty".to_owned();
            return Err(Error::new("empty_nodes", detail));
        }
        if self.nodes.is_some() && self.scope.is_some() {
            return Err(invalid("scope", "it cannot be combined with `nodes`"));
        }
        if self.file.is_some() && self.kind != PlanKind::Update {
            return Err(invalid("file", "only an update installs a file"));
        }
        if self.file.is_some() && (self.binary_url.is_some() || self.archive_sha256.is_some()) {
            let why = "it cannot be combined with `binary_url` or `archive_sha256`";
            return Err(invalid("file", why));
        }
        Ok(())
    }

    fn strategy(&self) -> Value {
        let max_unavailable = self.max_unavailable.map(|limit| match limit {
            MaxUnavailable::Nodes(count) => json!(count),
            MaxUnavailable::Percent(share) => json!(format!("{share}%")),
            MaxUnavailable::Auto => json!("auto"),
        });
        json!({
            "max_unavailable": max_unavailable,
            "min_available": self.min_available,
            "order": self.order,
            "window": self.window,
            "canary": self.canary,
            "on_node_failure": self.on_node_failure,
            "on_unreachable": self.on_unreachable,
            "on_quorum_loss": self.on_quorum_loss,
            "on_handoff_failure": self.on_handoff_failure,
            "allow_downgrade": self.allow_downgrade,
            "allow_downtime": self.allow_downtime,
            "allow_drift": self.allow_drift,
            "hard_fork": self.hard_fork,
            "snapshot": self.snapshot,
            "hooks": self.hooks,
            "unreachable_after": self.unreachable_after.map(format_duration),
            "progress_deadline": self.progress_deadline.map(format_duration),
            "rollback_deadline": self.rollback_deadline.map(format_duration),
            "rollback_notice": self.rollback_notice.map(format_duration),
            "deadlines": without_nulls(self.deadlines.to_json()),
        })
    }
}

impl Deadlines {
    fn to_json(&self) -> Value {
        json!({
            "staging": self.staging.map(format_duration),
            "drain_grace": self.drain_grace.map(format_duration),
            "drain": self.drain.map(format_duration),
            "in_flight": self.in_flight,
            "flush": self.flush.map(format_duration),
            "backup": self.backup.map(format_duration),
            "stop": self.stop.map(format_duration),
            "start": self.start.map(format_duration),
            "verify": self.verify.map(format_duration),
            "rejoin": self.rejoin.map(format_duration),
            "ready_settle": self.ready_settle.map(format_duration),
            "soak": self.soak.map(format_duration),
            "health_grace": self.health_grace.map(format_duration),
            "health_interval": self.health_interval.map(format_duration),
            "health_timeout": self.health_timeout.map(format_duration),
            "health_successes": self.health_successes,
            "staging_retries": self.staging_retries,
            "restart_retries": self.restart_retries,
        })
    }
}

/// Omits the unset options. Sending their defaults would differ: a host never skips a wait that the
/// request has set.
fn without_nulls(mut object: Value) -> Value {
    if let Some(fields) = object.as_object_mut() {
        fields.retain(|_, value| !value.is_null());
    }
    object
}

fn format_duration(duration: Duration) -> String {
    format!("{}ms", duration.as_millis())
}

fn invalid(option: &str, why: impl Display) -> Error {
    let detail = format!("invalid `PlanOptions::{option}`: {why}");
    Error::new("malformed_body", detail)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use aegis_updates_model::plans::deadlines;
    use aegis_updates_model::plans::strategy::Strategy;
    use utoipa::PartialSchema;

    use super::*;

    fn keys(object: &Value) -> BTreeSet<String> {
        object.as_object().unwrap().keys().cloned().collect()
    }

    /// Reads the schema, because a serialized value can omit a field at its default.
    fn property_names<T: PartialSchema>() -> BTreeSet<String> {
        keys(&json!(T::schema())["properties"])
    }

    #[test]
    fn library_has_every_option_of_the_api() {
        let options = PlanOptions::default();
        assert_eq!(keys(&options.strategy()), property_names::<Strategy>());
        assert_eq!(
            keys(&options.deadlines.to_json()),
            property_names::<deadlines::Deadlines>()
        );
    }

    #[test]
    fn unset_options_leave_the_defaults() {
        let sent = without_nulls(PlanOptions::default().strategy());
        assert_eq!(sent["deadlines"], json!({}));
        let strategy: Strategy = serde_json::from_value(sent).unwrap();
        assert_eq!(strategy, Strategy::default());
    }
}
