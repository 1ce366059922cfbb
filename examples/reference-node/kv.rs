//! The key-value routes of the reference node, the stand-in database for tests. Their paths and
//! bodies match the real `aegis-server`.

use axum::Json;
use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::fault::Fault;
use crate::node::Node;
use crate::record::{Entry, Record};
use crate::unix_ms;

const LIST_LIMIT: usize = 100;

#[derive(Deserialize)]
pub struct SetRequest {
    key: String,
    value: Value,
    ttl: Option<u64>,
}

#[derive(Deserialize)]
pub struct ListQuery {
    prefix: Option<String>,
    limit: Option<usize>,
}

pub async fn list(State(node): State<Node>, Query(query): Query<ListQuery>) -> Response {
    let prefix = query.prefix.unwrap_or_default();
    let keys = node.store.list(&prefix, query.limit.unwrap_or(LIST_LIMIT));
    let total = keys.len();
    Json(json!({ "keys": keys, "total": total })).into_response()
}

pub async fn set(State(node): State<Node>, Json(request): Json<SetRequest>) -> Response {
    let now = unix_ms();
    let created_at = node
        .store
        .get(&request.key)
        .map_or(now, |old| old.created_at);
    let entry = Entry {
        key: request.key,
        value: request.value,
        ttl: request.ttl,
        created_at,
        updated_at: now,
    };
    match write(&node, Record::Set(entry.clone())).await {
        Ok(()) => Json(entry).into_response(),
        Err(response) => response,
    }
}

pub async fn get(State(node): State<Node>, Path(key): Path<String>) -> Response {
    match node.store.get(&key) {
        Some(entry) => Json(entry).into_response(),
        None => (StatusCode::NOT_FOUND, Json(Value::Null)).into_response(),
    }
}

pub async fn delete(State(node): State<Node>, Path(key): Path<String>) -> Response {
    if node.store.get(&key).is_none() {
        let body = json!({ "success": false, "error": "Key not found" });
        return (StatusCode::NOT_FOUND, Json(body)).into_response();
    }
    match write(&node, Record::Delete { key: key.clone() }).await {
        Ok(()) => Json(json!({ "success": true, "key": key })).into_response(),
        Err(response) => response,
    }
}

async fn write(node: &Node, record: Record) -> Result<(), Response> {
    let reject = |message: &str| {
        let body = Json(json!({ "success": false, "error": message }));
        (StatusCode::INTERNAL_SERVER_ERROR, body).into_response()
    };
    // With this fault, every write fails although `/health` passes.
    if node.faults.read().0 == Fault::LyingHealth {
        return Err(reject("the write was dropped"));
    }
    node.store
        .write(record)
        .await
        .map_err(|message| reject(&message))
}
