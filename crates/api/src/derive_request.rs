//! Derives a `CreatePlan` request from an existing plan, either to continue the same update or to
//! supersede it with another release.

use aegis_updates_core::plans::spec::Kind;
use aegis_updates_core::plans::strategy::Strategy;
use serde::Serialize;
use serde_json::Value;

use super::plan::Plan;
use super::plans::CreatePlan;

impl CreatePlan {
    /// Builds a request that repeats the update in `plan`. The new plan leaves alone any node that
    /// already runs the release.
    pub fn continuing(plan: Plan) -> Self {
        let data = plan.data_policy.clone().unwrap_or_default();
        Self {
            nodes: requested_nodes(&plan),
            version: plan.version,
            // The API redacts query strings, so such a URL is unusable. Omit it, and the cluster
            // looks up the full URL by version.
            binary_url: plan.binary_url.filter(|url| !url.contains('?')),
            sha256: plan.sha256.map(|sha256| sha256.to_string()),
            back_up_data: plan.back_up_data,
            accept_loss: data.accept_loss.into_iter().collect(),
            skip_rehearsal: data.skip_rehearsal,
            rehearse_only: data.rehearse_only,
            irreversible: plan.point_of_no_return.is_some(),
            strategy: Some(strategy_json(&plan.strategy)),
            ..Self::of(Kind::Update)
        }
    }

    /// Fills in the node selection and strategy from `plan`, which this request supersedes. Values
    /// that are set in the request take precedence.
    pub fn superseding(mut self, plan: &Plan) -> Self {
        if plan.kind != Kind::Update {
            return self;
        }
        if self.nodes.is_none() && self.scope.is_none() && self.labels.is_empty() {
            self.nodes = requested_nodes(plan);
        }
        let mut before = plan.strategy.clone();
        // Do not repeat backups that the old plan has taken: a node that it broke could not take
        // one.
        before.snapshot &= plan.snapshot.is_none();
        let overrides = self.strategy.unwrap_or_else(|| serde_json::json!({}));
        self.strategy = Some(inherit_strategy(&before, overrides));
        self
    }
}

fn requested_nodes(plan: &Plan) -> Option<Vec<String>> {
    let names = plan.asked_nodes.as_ref()?;
    Some(names.iter().map(ToString::to_string).collect())
}

/// Converts strategy flags to the request's `strategy` object, omitting those that are not set.
pub fn strategy_json(flags: &impl Serialize) -> Value {
    // Flags are plain data with string keys, so serialization cannot fail.
    remove_unset(serde_json::to_value(flags).unwrap_or_default())
}

/// Applies the operator's overrides to the strategy of an earlier plan.
///
/// `allow_downgrade` and `allow_drift` are not inherited, because they were granted for one
/// release. From a hard fork only the deadlines are inherited, because its other settings do not
/// suit an ordinary update.
pub fn inherit_strategy(before: &Strategy, overrides: Value) -> Value {
    let base = if before.hard_fork {
        Strategy {
            deadlines: before.deadlines.clone(),
            ..Strategy::default()
        }
    } else {
        Strategy {
            allow_downgrade: false,
            allow_drift: false,
            ..before.clone()
        }
    };
    let mut merged = strategy_json(&base);
    merge_json(&mut merged, overrides);
    merged
}

/// Merges the overrides into the first argument, recursing into objects.
fn merge_json(merged: &mut Value, overrides: Value) {
    match (merged, overrides) {
        (Value::Object(merged), Value::Object(overrides)) => {
            for (name, value) in overrides {
                merge_json(merged.entry(name).or_insert(Value::Null), value);
            }
        }
        (merged, overrides) => *merged = overrides,
    }
}

/// Recursively removes fields that are null, false or an empty array, which is how unset flags
/// serialize.
fn remove_unset(value: Value) -> Value {
    let Value::Object(fields) = value else {
        return value;
    };
    let fields = fields
        .into_iter()
        .map(|(name, value)| (name, remove_unset(value)));
    let is_unset = |value: &Value| match value {
        Value::Array(items) => items.is_empty(),
        value => matches!(value, Value::Null | Value::Bool(false)),
    };
    Value::Object(fields.filter(|(_, value)| !is_unset(value)).collect())
}
