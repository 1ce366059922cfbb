//! Client sessions that hold work in progress. They are lost when the process exits, unless `POST
//! /sessions` saves them for the next process.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, OpenOptions};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

use axum::Json;
use axum::extract::{Path as Named, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use serde_json::{Value, json};

use crate::node::Node;

pub struct Sessions {
    /// The file that passes saved sessions to the next process.
    kept_path: PathBuf,
    /// A file with the ID of every session ever started here. It distinguishes an aborted session
    /// from an unknown one.
    begun_path: PathBuf,
    begun_earlier: BTreeSet<String>,
    open: Mutex<Open>,
}

struct Open {
    by_id: BTreeMap<String, Value>,
    /// True once the sessions are saved. This process then rejects changes to them.
    kept: bool,
}

impl Sessions {
    /// Loads the sessions that the previous process saved, if any.
    pub fn new(data_dir: &Path) -> Self {
        let kept_path = data_dir.join("sessions.json");
        let kept = fs::read(&kept_path).ok();
        let by_id = kept.and_then(|text| serde_json::from_slice(&text).ok());
        // Delete the file, so that a restart after a crash does not restore stale sessions.
        let _ = fs::remove_file(&kept_path);
        let begun_path = data_dir.join("sessions.begun");
        let begun = fs::read_to_string(&begun_path).unwrap_or_default();
        Self {
            kept_path,
            begun_path,
            begun_earlier: begun.lines().map(str::to_owned).collect(),
            open: Mutex::new(Open {
                by_id: by_id.unwrap_or_default(),
                kept: false,
            }),
        }
    }

    fn open(&self) -> MutexGuard<'_, Open> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn not_open(&self, id: &str) -> Response {
        if self.begun_earlier.contains(id) {
            refuse(StatusCode::GONE, "session_aborted")
        } else {
            refuse(StatusCode::NOT_FOUND, "unknown_session")
        }
    }
}

pub async fn begin(
    State(node): State<Node>,
    Named(id): Named<String>,
    Json(work): Json<Value>,
) -> Response {
    let mut open = node.sessions.open();
    if open.kept {
        return refuse(StatusCode::SERVICE_UNAVAILABLE, "session_moves");
    }
    let path = &node.sessions.begun_path;
    let file = OpenOptions::new().create(true).append(true).open(path);
    if let Err(error) = file.and_then(|mut file| writeln!(file, "{id}")) {
        return refuse(StatusCode::INTERNAL_SERVER_ERROR, &error.to_string());
    }
    served(&node, open.by_id.entry(id).or_insert(work))
}

pub async fn work(
    State(node): State<Node>,
    Named(id): Named<String>,
    Json(work): Json<Value>,
) -> Response {
    let mut open = node.sessions.open();
    if open.kept {
        return refuse(StatusCode::SERVICE_UNAVAILABLE, "session_moves");
    }
    let Some(known) = open.by_id.get_mut(&id) else {
        return node.sessions.not_open(&id);
    };
    *known = work;
    served(&node, known)
}

pub async fn read(State(node): State<Node>, Named(id): Named<String>) -> Response {
    match node.sessions.open().by_id.get(&id) {
        Some(work) => served(&node, work),
        None => node.sessions.not_open(&id),
    }
}

/// Saves the open sessions for the next process, and freezes them in this one.
pub async fn keep(State(node): State<Node>) -> Response {
    let mut open = node.sessions.open();
    let kept = serde_json::to_vec(&open.by_id).map_err(std::io::Error::from);
    match kept.and_then(|text| fs::write(&node.sessions.kept_path, text)) {
        Ok(()) => {
            open.kept = true;
            Json(json!({ "kept": open.by_id.len() })).into_response()
        }
        Err(error) => refuse(StatusCode::INTERNAL_SERVER_ERROR, &error.to_string()),
    }
}

fn served(node: &Node, work: &Value) -> Response {
    Json(json!({ "version": node.release.version, "work": work })).into_response()
}

fn refuse(status: StatusCode, code: &str) -> Response {
    (status, Json(json!({ "success": false, "code": code }))).into_response()
}
