//! Requests that are made of a plan that is there: the same once more, or another release in its place.

use aegis_updates_core::plans::spec::Kind;
use aegis_updates_core::plans::strategy::Strategy;
use serde::Serialize;
use serde_json::Value;

use super::plan::Plan;
use super::plans::CreatePlan;

impl CreatePlan {
    /// An update as it was asked for. Nodes that run its release by now are left alone.
    pub fn again(plan: Plan) -> Self {
        let data = plan.data_policy.clone().unwrap_or_default();
        Self {
            nodes: asked_nodes(&plan),
            version: plan.version,
            // A query is not shown; the cluster finds the whole URL by the version.
            binary_url: plan.binary_url.filter(|url| !url.contains('?')),
            sha256: plan.sha256.map(|sha256| sha256.to_string()),
            back_up_data: plan.back_up_data,
            accept_loss: data.accept_loss.into_iter().collect(),
            skip_rehearsal: data.skip_rehearsal,
            rehearse_only: data.rehearse_only,
            irreversible: plan.point_of_no_return.is_some(),
            strategy: Some(given(&plan.strategy)),
            ..Self::of(Kind::Update)
        }
    }

    /// For the nodes of that plan and in its way, where nothing else is said.
    pub fn in_place_of(mut self, plan: &Plan) -> Self {
        if plan.kind != Kind::Update {
            return self;
        }
        if self.nodes.is_none() && self.scope.is_none() && self.labels.is_empty() {
            self.nodes = asked_nodes(plan);
        }
        let mut before = plan.strategy.clone();
        // Its backups are made, and a node that it has broken could make none.
        before.snapshot &= plan.snapshot.is_none();
        let typed = self.strategy.unwrap_or_else(|| serde_json::json!({}));
        self.strategy = Some(inherited(&before, typed));
        self
    }
}

fn asked_nodes(plan: &Plan) -> Option<Vec<String>> {
    let names = plan.asked_nodes.as_ref()?;
    Some(names.iter().map(ToString::to_string).collect())
}

/// The API's `strategy`, from its flags.
pub fn given(flags: &impl Serialize) -> Value {
    // Flags are plain data with text keys, which JSON always holds.
    without_absent(serde_json::to_value(flags).unwrap_or_default())
}

/// The strategy of another plan, under what was `typed`. What was allowed for its release is not for the next, and of a
/// hard fork only the times fit any other.
pub fn inherited(before: &Strategy, typed: Value) -> Value {
    let kept = match before.hard_fork {
        true => Strategy {
            deadlines: before.deadlines.clone(),
            ..Strategy::default()
        },
        false => Strategy {
            allow_downgrade: false,
            allow_drift: false,
            ..before.clone()
        },
    };
    let mut whole = given(&kept);
    lay_over(&mut whole, typed);
    whole
}

fn lay_over(whole: &mut Value, typed: Value) {
    match (whole, typed) {
        (Value::Object(whole), Value::Object(typed)) => {
            for (name, value) in typed {
                lay_over(whole.entry(name).or_insert(Value::Null), value);
            }
        }
        (whole, typed) => *whole = typed,
    }
}

/// No flag, no field.
fn without_absent(value: Value) -> Value {
    let Value::Object(fields) = value else {
        return value;
    };
    let fields = fields
        .into_iter()
        .map(|(name, value)| (name, without_absent(value)));
    let left_out = |value: &Value| match value {
        Value::Array(items) => items.is_empty(),
        value => matches!(value, Value::Null | Value::Bool(false)),
    };
    Value::Object(fields.filter(|(_, value)| !left_out(value)).collect())
}
