//! Validates the API's responses, from the in-memory `TestServer`, against its OpenAPI document. No
//! documented field may be missing, and no other field may appear.

use std::collections::BTreeSet;

use aegis_updates_model::access::principal::Role;
use aegis_updates_model::base::failure::Class;
use aegis_updates_model::plans::progress::{Status, Step};
use serde_json::{Value, json};

use super::{PREFIX, TestServer, plan_body};

/// The requests to check: method, path pattern in the document, actual path and body.
const REQUESTS: &[(&str, &str, &str, &str)] = &[
    ("POST", "/tokens", "/tokens", r#"{"role":"viewer"}"#),
    ("POST", "/tokens", "/tokens", r#"{"role":"nobody"}"#),
    ("POST", "/cluster/join-tokens", "/cluster/join-tokens", ""),
    ("DELETE", "/tokens/{token}", "/tokens/viewer-1", ""),
    ("DELETE", "/tokens/{token}", "/tokens/nobody", ""),
    ("GET", "/version", "/version", ""),
    ("GET", "/history", "/history", ""),
    ("GET", "/status/{id}", "/status/p-1", ""),
    ("GET", "/plans", "/plans?status=Pending", ""),
    ("GET", "/plans/{id}", "/plans/p-1", ""),
    ("GET", "/plans/{id}", "/plans/p-9", ""),
    ("GET", "/plans/{id}/explain", "/plans/p-1/explain", ""),
    ("GET", "/plans/{id}/nodes", "/plans/p-1/nodes", ""),
    ("GET", "/nodes", "/nodes", ""),
    ("GET", "/nodes/{node}", "/nodes/node-1", ""),
    ("GET", "/nodes/{node}/copies", "/nodes/node-1/copies", ""),
    (
        "DELETE",
        "/nodes/{node}/copies/{copy}",
        "/nodes/node-1/copies/c-1",
        "",
    ),
    (
        "POST",
        "/nodes/{node}/acknowledge-loss",
        "/nodes/node-1/acknowledge-loss",
        "",
    ),
    ("GET", "/cluster", "/cluster?digest=true", ""),
    ("GET", "/cluster/members", "/cluster/members", ""),
    ("GET", "/journal", "/journal", ""),
    ("GET", "/journal", "/journal?order=newest&brief=true", ""),
    ("GET", "/journal", "/journal?limit=0", ""),
    ("GET", "/tokens", "/tokens", ""),
    ("GET", "/whoami", "/whoami", ""),
    ("POST", "/nodes/{node}/clear", "/nodes/node-1/clear", ""),
    ("POST", "/execute", "/execute", r#"{"plan_id":"p-1"}"#),
    ("GET", "/plans/{id}/explain", "/plans/p-1/explain", ""),
    ("POST", "/plans/{id}/pause", "/plans/p-1/pause", ""),
    ("POST", "/plans/{id}/cancel", "/plans/p-1/cancel", ""),
];

#[tokio::test]
async fn responses_match_their_schemas() {
    let server = TestServer::new();
    let document = server.get_document().await;
    let plan = plan_body().to_string();
    // These requests run first, because the others need plan `p-1`.
    let setup_requests = [
        ("POST", "/plans/preview", "/plans/preview", plan.as_str()),
        ("POST", "/plan", "/plan", plan.as_str()),
    ];
    for (method, path, uri, body) in setup_requests.iter().chain(REQUESTS) {
        let response = server.send(Some(Role::Admin), method, uri, body).await;
        let operation = &document["paths"][format!("{PREFIX}{path}")][method.to_lowercase()];
        let response_spec = &operation["responses"][response.status.as_str()];
        let schema = &response_spec["content"]["application/json"]["schema"];
        let location = format!("{method} {uri}: {}", response.status);
        assert!(schema.is_object(), "{location} is not described");
        let validator = SchemaValidator {
            document: &document,
        };
        if let Err(error) = validator.validate(schema, &response.body, &location) {
            panic!("{error}\n{}", response.body);
        }
    }
}

/// The response matches its schema for every node status, and the schema lists no other status.
#[tokio::test]
async fn plan_matches_schema_for_every_node_status() {
    let server = TestServer::new();
    let document = server.get_document().await;
    server.send_as_admin("POST", "/plan", &plan_body()).await;
    let execute = json!({ "plan_id": "p-1" });
    let executed = server.send_as_admin("POST", "/execute", &execute).await;
    assert_eq!(executed.status, 202, "{}", executed.body);
    let response_spec =
        &document["paths"][format!("{PREFIX}/plans/{{id}}")]["get"]["responses"]["200"];
    let schema = &response_spec["content"]["application/json"]["schema"];
    let validator = SchemaValidator {
        document: &document,
    };
    let mut seen = BTreeSet::new();
    for status in node_statuses() {
        server.service.set_node_statuses(&status);
        let response = server.get("/plans/p-1").await;
        if let Err(error) = validator.validate(schema, &response.body, "p-1") {
            panic!("{status:?}: {error}");
        }
        let node_status = &response.body["plan"]["nodes"][0]["status"];
        assert_eq!(
            &response.body["plan"]["node_statuses"]["node-1"],
            node_status
        );
        seen.insert(node_status.as_str().expect("a string").to_owned());
    }
    let documented = &document["components"]["schemas"]["NodeStatus"]["enum"];
    let documented: BTreeSet<String> = serde_json::from_value(documented.clone()).expect("a list");
    assert_eq!(seen, documented);
}

/// Returns every status that a node can have in a plan.
fn node_statuses() -> Vec<Status> {
    let (class, detail) = (
        Class::HealthGateFailed,
        "the health check returned 503".to_owned(),
    );
    let reason = "the node is being replaced".to_owned();
    let mut node_statuses = vec![
        Status::Pending,
        Status::Staging,
        Status::Staged,
        Status::Updating { step: None },
        Status::Updated,
        Status::Failed {
            class,
            detail: detail.clone(),
        },
        Status::RollingBack { step: None },
        Status::RolledBack,
        Status::Skipped { reason },
        Status::NeedsOperator { class, detail },
    ];
    let steps = Step::GRANTED_STEPS.into_iter().chain([Step::Drained]);
    for step in steps.map(Some) {
        node_statuses.extend([Status::Updating { step }, Status::RollingBack { step }]);
    }
    node_statuses
}

/// A minimal JSON Schema validator for the keywords that the OpenAPI document uses.
struct SchemaValidator<'a> {
    document: &'a Value,
}

impl SchemaValidator<'_> {
    /// Checks `value` against `schema`. `location` identifies the value in the error message.
    fn validate(&self, schema: &Value, value: &Value, location: &str) -> Result<(), String> {
        if let Some(reference) = schema["$ref"].as_str() {
            let pointer = reference.trim_start_matches('#');
            let schema = self.document.pointer(pointer);
            return self.validate(schema.ok_or(reference)?, value, location);
        }
        if let Some(alternatives) = schema["oneOf"].as_array() {
            let errors: Vec<_> = alternatives
                .iter()
                .filter_map(|alternative| self.validate(alternative, value, location).err())
                .collect();
            return if errors.len() < alternatives.len() {
                Ok(())
            } else {
                Err(errors.join(", or "))
            };
        }
        let kinds = match &schema["type"] {
            Value::Array(kinds) => kinds.clone(),
            Value::Null => return Ok(()),
            kind => vec![kind.clone()],
        };
        if !kinds.contains(&json!(kind(value))) {
            return Err(format!(
                "{location}: expected one of the types {kinds:?}, found {}",
                kind(value)
            ));
        }
        if let Some(choices) = schema["enum"].as_array()
            && !choices.contains(value)
        {
            return Err(format!(
                "{location}: expected one of {choices:?}, found {value}"
            ));
        }
        match value {
            Value::Object(fields) => self.validate_fields(schema, fields, location),
            Value::Array(elements) => elements
                .iter()
                .try_for_each(|element| self.validate(&schema["items"], element, location)),
            _ => Ok(()),
        }
    }

    /// Checks that an object has exactly the documented properties. If the schema is a map, checks
    /// only the values.
    fn validate_fields(
        &self,
        schema: &Value,
        fields: &serde_json::Map<String, Value>,
        location: &str,
    ) -> Result<(), String> {
        let Some(properties) = schema["properties"].as_object() else {
            let value_schema = &schema["additionalProperties"];
            let mut fields = fields.iter();
            return fields.try_for_each(|(_, field)| self.validate(value_schema, field, location));
        };
        // These types are also stored, and omit the fields if they are not set.
        let is_missing = |name: &&String| {
            !fields.contains_key(*name)
                && !["accept_loss_on", "restore_copy", "snapshot_approvals"]
                    .contains(&name.as_str())
        };
        if let Some(missing) = properties.keys().find(is_missing) {
            return Err(format!("{location}: {missing} is missing"));
        }
        fields.iter().try_for_each(|(name, field)| {
            let schema = properties.get(name);
            let schema = schema.ok_or_else(|| format!("{location}: {name} is not described"))?;
            self.validate(schema, field, &format!("{location} {name}"))
        })
    }
}

/// Returns the JSON Schema type of a value.
fn kind(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "boolean",
        Value::Number(_) => "integer",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    }
}
