//! Client sessions of the reference node, the stand-in database for tests. Each session holds an
//! arbitrary JSON value as its work in progress. Sessions are lost when the process exits, unless
//! `POST /sessions` saves them for the next process.
//!
//! After the save, this process rejects changes with 503 and the code `session_moves`.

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
    saved_path: PathBuf,
    /// A file with the ID of every session ever started here. It distinguishes an aborted session
    /// from an unknown one.
    started_ids_path: PathBuf,
    /// The IDs of the sessions that earlier processes started.
    earlier_ids: BTreeSet<String>,
    open: Mutex<OpenSessions>,
}

struct OpenSessions {
    by_id: BTreeMap<String, Value>,
    /// True once the sessions are saved. This process then rejects changes to them.
    saved: bool,
}

impl Sessions {
    /// Loads the sessions that the previous process saved, if any.
    pub fn new(data_dir: &Path) -> Self {
        let saved_path = data_dir.join("sessions.json");
        let saved = fs::read(&saved_path).ok();
        let by_id = saved.and_then(|text| serde_json::from_slice(&text).ok());
        // Delete the file, so that a restart after a crash does not restore stale sessions.
        let _ = fs::remove_file(&saved_path);
        let started_ids_path = data_dir.join("sessions.begun");
        let started_ids = fs::read_to_string(&started_ids_path).unwrap_or_default();
        Self {
            saved_path,
            started_ids_path,
            earlier_ids: started_ids.lines().map(str::to_owned).collect(),
            open: Mutex::new(OpenSessions {
                by_id: by_id.unwrap_or_default(),
                saved: false,
            }),
        }
    }

    fn open(&self) -> MutexGuard<'_, OpenSessions> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns 410 for a session that was lost in a restart, and 404 for one that never existed.
    fn missing_session_response(&self, id: &str) -> Response {
        if self.earlier_ids.contains(id) {
            reject(StatusCode::GONE, "session_aborted")
        } else {
            reject(StatusCode::NOT_FOUND, "unknown_session")
        }
    }
}

/// `POST /sessions/{id}`: starts a session. An existing session keeps its value.
pub async fn begin(
    State(node): State<Node>,
    Named(id): Named<String>,
    Json(work): Json<Value>,
) -> Response {
    let mut open = node.sessions.open();
    if open.saved {
        return reject(StatusCode::SERVICE_UNAVAILABLE, "session_moves");
    }
    let path = &node.sessions.started_ids_path;
    let file = OpenOptions::new().create(true).append(true).open(path);
    if let Err(error) = file.and_then(|mut file| writeln!(file, "{id}")) {
        return reject(StatusCode::INTERNAL_SERVER_ERROR, &error.to_string());
    }
    session_response(&node, open.by_id.entry(id).or_insert(work))
}

/// `PUT /sessions/{id}`: replaces the value of an open session.
pub async fn work(
    State(node): State<Node>,
    Named(id): Named<String>,
    Json(work): Json<Value>,
) -> Response {
    let mut open = node.sessions.open();
    if open.saved {
        return reject(StatusCode::SERVICE_UNAVAILABLE, "session_moves");
    }
    let Some(stored) = open.by_id.get_mut(&id) else {
        return node.sessions.missing_session_response(&id);
    };
    *stored = work;
    session_response(&node, stored)
}

/// `GET /sessions/{id}`: returns the value of an open session.
pub async fn read(State(node): State<Node>, Named(id): Named<String>) -> Response {
    match node.sessions.open().by_id.get(&id) {
        Some(work) => session_response(&node, work),
        None => node.sessions.missing_session_response(&id),
    }
}

/// `POST /sessions`: saves the open sessions for the next process, and freezes them in this one.
pub async fn save(State(node): State<Node>) -> Response {
    let mut open = node.sessions.open();
    let saved = serde_json::to_vec(&open.by_id).map_err(std::io::Error::from);
    match saved.and_then(|text| fs::write(&node.sessions.saved_path, text)) {
        Ok(()) => {
            open.saved = true;
            Json(json!({ "kept": open.by_id.len() })).into_response()
        }
        Err(error) => reject(StatusCode::INTERNAL_SERVER_ERROR, &error.to_string()),
    }
}

fn session_response(node: &Node, work: &Value) -> Response {
    Json(json!({ "version": node.release.version, "work": work })).into_response()
}

fn reject(status: StatusCode, code: &str) -> Response {
    (status, Json(json!({ "success": false, "code": code }))).into_response()
}
