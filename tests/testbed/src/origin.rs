//! The test cluster's download server (the origin), which serves a directory of releases over HTTP.
//! Tests can count the bytes served and stall selected downloads.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use axum::Router;
use axum::extract::{Path, State};
use axum::http::{Method, StatusCode};
use axum::routing::get;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::error::Error;

/// A running download server. Dropping it closes the port.
#[derive(Debug)]
pub struct Origin {
    address: SocketAddr,
    directory: PathBuf,
    bytes_sent: Arc<AtomicU64>,
    /// Downloads of files whose name contains this string wait until it changes.
    blocked_pattern: watch::Sender<Option<String>>,
    server: JoinHandle<()>,
}

#[derive(Clone)]
struct ServerState {
    directory: PathBuf,
    bytes_sent: Arc<AtomicU64>,
    blocked_pattern: watch::Receiver<Option<String>>,
}

impl Origin {
    pub async fn start(address: SocketAddr, directory: PathBuf) -> Result<Self, Error> {
        let io_error = |action| Error::io(action, address);
        std::fs::create_dir_all(&directory)
            .map_err(Error::io("create the directory", directory.display()))?;
        let listener = TcpListener::bind(address)
            .await
            .map_err(io_error("listen for downloads on"))?;
        let bytes_sent = Arc::new(AtomicU64::new(0));
        let (blocked_pattern, blocked_receiver) = watch::channel(None);
        let state = ServerState {
            directory: directory.clone(),
            bytes_sent: bytes_sent.clone(),
            blocked_pattern: blocked_receiver,
        };
        let router = Router::new()
            .route("/{*name}", get(serve_file))
            .with_state(state);
        let server = tokio::spawn(async move {
            // The server runs until this task is aborted.
            let _ = axum::serve(listener, router).await;
        });
        Ok(Self {
            address,
            directory,
            bytes_sent,
            blocked_pattern,
            server,
        })
    }

    /// Returns the path at which to store a file so that it is served as `name`.
    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }

    pub fn url(&self, name: &str) -> String {
        format!("http://{}/{name}", self.address)
    }

    /// Returns the total size of the files served so far, in bytes.
    pub fn bytes_sent(&self) -> u64 {
        self.bytes_sent.load(Ordering::Relaxed)
    }

    /// Stalls downloads of files whose name contains `pattern`. `None` lets them continue.
    pub fn block_downloads(&self, pattern: Option<&str>) {
        self.blocked_pattern
            .send_replace(pattern.map(str::to_owned));
    }

    /// Stops the server and waits until its port is closed.
    pub async fn stop(mut self) {
        self.server.abort();
        // The only expected error is the cancellation.
        let _ = (&mut self.server).await;
    }
}

impl Drop for Origin {
    fn drop(&mut self) {
        self.server.abort();
    }
}

/// Serves one file. Paths that could leave the directory get a 404.
async fn serve_file(
    method: Method,
    State(mut state): State<ServerState>,
    Path(name): Path<String>,
) -> Result<Vec<u8>, StatusCode> {
    let is_safe_segment = |part: &str| !part.contains('\0') && !["", "..", "."].contains(&part);
    if !name.split('/').all(is_safe_segment) {
        return Err(StatusCode::NOT_FOUND);
    }
    let contents = tokio::fs::read(state.directory.join(&name)).await;
    let contents = contents.map_err(|_| StatusCode::NOT_FOUND)?;
    if method == Method::GET {
        let is_blocked =
            |part: &Option<String>| part.as_ref().is_some_and(|part| name.contains(part));
        // The wait fails only if the server has been dropped.
        let _ = state
            .blocked_pattern
            .wait_for(|part| !is_blocked(part))
            .await;
        state
            .bytes_sent
            .fetch_add(contents.len() as u64, Ordering::Relaxed);
    }
    Ok(contents)
}
