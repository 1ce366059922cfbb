//! The routes that count stored documents and keys in the reference node, a small database that the
//! tests update. This file also implements the injected faults that lose documents. aegis-updates
//! compares the counts before and after an update to detect a loss.
//!
//! The routes return 404 unless the data directory contains `documents/items`, a text file with one
//! document per line. Tests write that file directly.

use std::fs;
use std::path::{Path, PathBuf};

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use serde_json::{Value, json};

use crate::fault::Fault;
use crate::node::Node;

/// Marks the documents file as compressed. A release built with `Fault::CompressesDocuments` adds
/// this first line at startup. Other releases then see no documents, which simulates data loss
/// after a rollback.
const COMPRESSED_MARKER: &str = "#compressed\n";

fn documents_path(data_dir: &Path) -> PathBuf {
    data_dir.join("documents/items")
}

/// Applies the faults that modify the documents at startup.
pub fn apply_startup_fault(data_dir: &Path, fault: &Fault) -> Result<(), String> {
    let path = documents_path(data_dir);
    let Ok(text) = fs::read_to_string(&path) else {
        return Ok(());
    };
    let changed = match fault {
        Fault::LosesDocuments => text.lines().skip(1).flat_map(|line| [line, "\n"]).collect(),
        Fault::CompressesDocuments if !text.starts_with(COMPRESSED_MARKER) => {
            format!("{COMPRESSED_MARKER}{text}")
        }
        _ => return Ok(()),
    };
    fs::write(&path, changed).map_err(|source| format!("cannot write {}: {source}", path.display()))
}

fn documents(node: &Node) -> Result<Vec<String>, StatusCode> {
    let text =
        fs::read_to_string(documents_path(&node.data_dir)).map_err(|_| StatusCode::NOT_FOUND)?;
    let readable = match (node.faults.read().0, text.strip_prefix(COMPRESSED_MARKER)) {
        (Fault::DataRoutesFail, _) => return Err(StatusCode::SERVICE_UNAVAILABLE),
        (Fault::CompressesDocuments, Some(rest)) => rest,
        // Like Aegis 0.2.6, it skips a file that it cannot read, without an error.
        (_, Some(_)) => "",
        (_, None) => &text,
    };
    Ok(readable.lines().map(str::to_owned).collect())
}

pub async fn collections(State(node): State<Node>) -> Result<Json<Value>, StatusCode> {
    Ok(Json(
        json!([{ "name": "items", "document_count": documents(&node)?.len() }]),
    ))
}

pub async fn list(State(node): State<Node>) -> Result<Json<Value>, StatusCode> {
    Ok(Json(json!({ "documents": documents(&node)? })))
}

pub async fn totals(State(node): State<Node>) -> Result<Json<Value>, StatusCode> {
    // Called only for its errors, so that this route fails together with the others.
    documents(&node)?;
    Ok(Json(json!({ "total_keys": node.store.len() })))
}
