//! Fuzzes the path, query, headers and body of API requests, against the real router with an
//! in-memory cluster service. No request may cause a server error, every error must have the
//! standard JSON fields, and a rejected request must not write to the journal.

use std::sync::Arc;

use aegis_updates_api::PREFIX;
use aegis_updates_model::access::principal::Role;
use aegis_updates_server::testing::{ApiState, Limiter, ROUTES, api_router};
use aegis_updates_testbed::in_process::service::{InMemoryService, secret_of};
use axum::body::Body;
use axum::http::{Request, Response, header};
use http_body_util::BodyExt as _;
use serde_json::{Value, json};
use tower::ServiceExt as _;

use crate::runner::{JsonCodec, Target, Verdict};

/// Each input is a JSON array: the route's index, the value for its path parameters, the query, the
/// headers and the body.
#[test]
fn requests() {
    let target = Target {
        name: "requests",
        seeds: seeds()
            .iter()
            .map(|seed| seed.to_string().into_bytes())
            .collect(),
        codec: Some(JsonCodec {
            decode: &|bytes| serde_json::from_slice(bytes).ok(),
            encode: &|value| serde_json::to_vec(&value).ok(),
        }),
        inputs: 4_000,
        check: &|_, bytes| check_input(bytes),
    };
    target.run();
}

/// Builds the well-formed inputs that the fuzzer mutates, three for each route.
fn seeds() -> Vec<Value> {
    let plan = json!({
        "version": "1.1.0",
        "binary_url": "https://ok.example/aegis-1.1.0",
        "sha256": "ab".repeat(32),
        "nodes": ["node-1"],
        "strategy": { "max_unavailable": 1, "allow_downtime": true, "deadlines": { "soak": "5s" } },
    });
    let mut seeds = Vec::new();
    for (route_index, route) in ROUTES.iter().enumerate() {
        let body = match route.path {
            "/plan" | "/plans/preview" => plan.clone(),
            "/execute" => json!({ "plan_id": "p-1", "revision": 1 }),
            "/plans/{id}/resume" => json!({ "direction": "rollback" }),
            "/plans/{id}/rollback" => json!({ "nodes": ["node-1"] }),
            "/nodes/{node}/release-slot" => json!({ "host_is_off": true }),
            "/cluster/leader" => json!({ "to": "node-1" }),
            "/tokens" => json!({ "id": "t-1", "role": "viewer", "ttl": "1h" }),
            "/cluster/join-tokens" => json!({ "ttl": "1h" }),
            _ => json!({}),
        };
        let body = if route.method == "GET" {
            Value::Null
        } else {
            body
        };
        let query = match route.path {
            "/plans" | "/history" => "limit=5&cursor=p-9&status=Pending",
            "/journal" => {
                "limit=5&cursor=1.0&order=newest&plan=p-1&node=node-1&by=admin-1&since=2h&until=2026-12-19T03:00&brief=true"
            }
            _ if route.method == "GET" => "consistency=local",
            _ => "",
        };
        // Use the name of an existing plan, node and token as the path parameter.
        for parameter in ["p-1", "node-1", "viewer-1"] {
            let headers =
                json!({ "x-reason": "why", "idempotency-key": "k-1", "if-match": "\"1\"" });
            seeds.push(json!([route_index, parameter, query, headers, body]));
        }
    }
    seeds
}

fn check_input(bytes: &[u8]) -> Result<Verdict, String> {
    let Some(request) = parse_request(bytes) else {
        return Ok(Verdict::Undecodable);
    };
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    runtime
        .map_err(|error| error.to_string())?
        .block_on(check_request(request))
}

/// Converts an input to a request from an administrator. Returns `None` if it is malformed.
fn parse_request(bytes: &[u8]) -> Option<Request<Body>> {
    let parts: (usize, String, String, Value, Value) = serde_json::from_slice(bytes).ok()?;
    let (route_index, parameter, query, headers, body) = parts;
    let route = &ROUTES[route_index % ROUTES.len()];
    let path = ["{id}", "{node}", "{token}"]
        .iter()
        .fold(route.path.to_owned(), |path, placeholder| {
            path.replace(placeholder, &parameter)
        });
    let mut request = Request::builder()
        .method(route.method.clone())
        .uri(format!("{PREFIX}{path}?{query}"))
        .header(
            header::AUTHORIZATION,
            format!("Bearer {}", secret_of(Role::Admin)),
        );
    for (name, value) in headers.as_object()? {
        request = request.header(name, value.as_str()?);
    }
    let body = match body {
        Value::Null => Body::empty(),
        Value::String(text) => Body::from(text),
        value => Body::from(value.to_string()),
    };
    request.body(body).ok()
}

/// Sends the request to a new cluster and checks the response.
async fn check_request(request: Request<Body>) -> Result<Verdict, String> {
    let service = InMemoryService::formed();
    // The rate limit is high enough never to apply.
    let api = ApiState::with_limiter(service.clone(), Limiter::new(1_000_000, 1_000_000));
    create_plan(&api).await;
    let before = service.journal_length();
    let request_text = format!("{request:?}");
    let response = send(&api, request).await?;
    let status = response.status();
    // A streaming response may never end, so its body is not read.
    let content_type = response.headers().get(header::CONTENT_TYPE).cloned();
    let streams = ["text/event-stream", "application/x-ndjson"];
    if status.is_success()
        && content_type.is_some_and(|content_type| {
            streams
                .iter()
                .any(|stream_type| content_type == stream_type)
        })
    {
        return Ok(Verdict::Accepted);
    }
    let body = response
        .into_body()
        .collect()
        .await
        .map_err(|error| error.to_string())?;
    let body: Value = serde_json::from_slice(&body.to_bytes()).unwrap_or_default();
    if status.is_server_error() {
        return Err(format!("{status} {body} to {request_text}"));
    }
    if status.is_success() {
        return if body["success"] == json!(true) {
            Ok(Verdict::Accepted)
        } else {
            Err(format!("{status} {body} to {request_text}"))
        };
    }
    // The request was rejected. Check the error's fields and the journal.
    let has_error_fields = ["error", "code", "remedy"]
        .iter()
        .all(|field| body[field].is_string());
    if body["success"] != json!(false) || !has_error_fields || !body["details"].is_object() {
        return Err(format!("{status} {body} to {request_text}"));
    }
    if service.journal_length() == before {
        Ok(Verdict::Rejected)
    } else {
        Err(format!(
            "{status} {body} wrote to the journal: {request_text}"
        ))
    }
}

async fn send(api: &Arc<ApiState>, request: Request<Body>) -> Result<Response<Body>, String> {
    match api_router(api).oneshot(request).await {
        Ok(response) => Ok(response),
        Err(never) => match never {},
    }
}

/// Creates the plan `p-1`, which the requests refer to.
async fn create_plan(api: &Arc<ApiState>) {
    let body = json!({
        "version": "1.1.0",
        "binary_url": "https://ok.example/aegis-1.1.0",
        "sha256": "ab".repeat(32),
        "strategy": { "allow_downtime": true },
    });
    let request = Request::post(format!("{PREFIX}/plan"))
        .header(
            header::AUTHORIZATION,
            format!("Bearer {}", secret_of(Role::Admin)),
        )
        .body(Body::from(body.to_string()))
        .expect("failed to build the request");
    let created = send(api, request).await.expect("failed to create the plan");
    assert_eq!(created.status(), 201);
}
