//! The tests' download server (the origin). It serves a directory, or single files with a chosen
//! fault. It writes raw bytes to the socket, because an HTTP library would not let it truncate a
//! response or send it byte by byte.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinHandle;

/// How the server responds to a GET of a file.
#[derive(Debug, Clone)]
pub enum Mode {
    /// Sends the whole file.
    Normal,
    /// Returns this status with a short body.
    Status(u16),
    /// Announces the full length, sends half of the file and closes the connection.
    Truncated,
    /// Honors the start of a `Range` header, and closes the connection after this many bytes.
    DisconnectsAfter(usize),
    /// Sends the whole file without a content length.
    NoLength,
    /// Sends bytes forever, without a content length.
    Endless,
    /// Announces the full length and sends one byte per interval.
    Drip(Duration),
    /// Returns a 302 to this location.
    Redirect(String),
    /// Sends the file on the first request, and different bytes of the same length on later ones.
    ChangesContent,
    /// Accepts the request and never responds.
    Unresponsive,
}

#[derive(Debug, Default)]
struct ServerState {
    files: BTreeMap<String, (Mode, Vec<u8>)>,
    /// The path of each request, in order of arrival.
    requested_paths: Vec<String>,
    /// The raw request lines and headers of all requests.
    request_heads: String,
}

#[derive(Debug)]
struct Directory {
    path: PathBuf,
    bytes_sent: AtomicU64,
    /// Downloads of files whose name contains this string wait until it changes.
    blocked_pattern: watch::Sender<Option<String>>,
}

/// A running download server. Dropping it stops the server.
#[derive(Debug)]
pub struct Origin {
    address: SocketAddr,
    state: Arc<Mutex<ServerState>>,
    directory: Option<Arc<Directory>>,
    task: JoinHandle<()>,
}

impl Origin {
    /// Starts a server for the files that are passed to `serve`. It records every request.
    pub async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0")
            .await
            .expect("loopback has a free port");
        Self::listen(listener, None)
    }

    /// Creates the directory `path` and serves its files.
    pub async fn for_directory(address: SocketAddr, path: &Path) -> std::io::Result<Self> {
        std::fs::create_dir_all(path)?;
        let listener = TcpListener::bind(address).await?;
        let directory = Directory {
            path: path.to_owned(),
            bytes_sent: AtomicU64::new(0),
            blocked_pattern: watch::channel(None).0,
        };
        Ok(Self::listen(listener, Some(Arc::new(directory))))
    }

    fn listen(listener: TcpListener, directory: Option<Arc<Directory>>) -> Self {
        let address = listener
            .local_addr()
            .expect("a bound listener has an address");
        let state = Arc::new(Mutex::new(ServerState::default()));
        let shared = (Arc::clone(&state), directory.clone());
        let task = tokio::spawn(async move {
            // Aborting this task drops the set, which closes the connections.
            let mut connections = tokio::task::JoinSet::new();
            while let Ok((stream, _)) = listener.accept().await {
                let (state, directory) = shared.clone();
                connections.spawn(async move {
                    // The client is free to disconnect from a bad response.
                    let _ = respond(stream, &state, directory.as_deref()).await;
                });
                while connections.try_join_next().is_some() {}
            }
        });
        Self {
            address,
            state,
            directory,
            task,
        }
    }

    /// Serves `bytes` at `/name` in the given mode, and returns the URL.
    pub fn serve(&self, name: &str, bytes: Vec<u8>, mode: Mode) -> String {
        self.state
            .lock()
            .expect("the server state is not poisoned")
            .files
            .insert(format!("/{name}"), (mode, bytes));
        self.url(name)
    }

    pub fn url(&self, name: &str) -> String {
        format!("http://{}/{name}", self.address)
    }

    /// Returns how many times `/name` was requested.
    pub fn request_count(&self, name: &str) -> usize {
        let path = format!("/{name}");
        let state = self.state.lock().expect("the server state is not poisoned");
        state
            .requested_paths
            .iter()
            .filter(|requested| **requested == path)
            .count()
    }

    /// Returns the request lines and headers of all requests so far.
    pub fn request_heads(&self) -> String {
        let state = self.state.lock().expect("the server state is not poisoned");
        state.request_heads.clone()
    }

    fn directory(&self) -> &Directory {
        self.directory
            .as_deref()
            .expect("the origin serves a directory")
    }

    /// Returns the path at which to store a file so that it is served as `name`.
    pub fn path(&self, name: &str) -> PathBuf {
        self.directory().path.join(name)
    }

    /// Returns the total size of the files served so far, in bytes.
    pub fn bytes_sent(&self) -> u64 {
        self.directory().bytes_sent.load(Ordering::Relaxed)
    }

    /// Stalls downloads of files whose name contains `pattern`. `None` lets them continue.
    pub fn block_downloads(&self, pattern: Option<&str>) {
        self.directory()
            .blocked_pattern
            .send_replace(pattern.map(str::to_owned));
    }

    /// Stops the server and waits until its port is closed.
    pub async fn stop(mut self) {
        self.task.abort();
        // The only expected error is the cancellation.
        let _ = (&mut self.task).await;
    }

    /// `host:port`
    pub fn address(&self) -> String {
        self.address.to_string()
    }
}

impl Drop for Origin {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Directory {
    /// Serves one file. Paths that could leave the directory get a 404.
    async fn respond(
        &self,
        stream: &mut TcpStream,
        method: &str,
        path: &str,
    ) -> std::io::Result<()> {
        if !["GET", "HEAD"].contains(&method) {
            return send_whole(stream, "405 Method Not Allowed", b"").await;
        }
        let Some(name) = file_name(path) else {
            return send_whole(stream, "404 Not Found", b"").await;
        };
        let Ok(bytes) = tokio::fs::read(self.path.join(&name)).await else {
            return send_whole(stream, "404 Not Found", b"").await;
        };
        if method == "HEAD" {
            return send_head(stream, "200 OK", Some(bytes.len())).await;
        }
        let is_blocked =
            |part: &Option<String>| part.as_ref().is_some_and(|part| name.contains(part));
        let mut pattern = self.blocked_pattern.subscribe();
        // The wait cannot fail, because `self` holds the sender.
        let _ = pattern.wait_for(|part| !is_blocked(part)).await;
        self.bytes_sent
            .fetch_add(bytes.len() as u64, Ordering::Relaxed);
        send_whole(stream, "200 OK", &bytes).await
    }
}

/// Returns the percent-decoded path of a request without its query, if it is a plain relative path.
fn file_name(path: &str) -> Option<String> {
    let mut parts = path.strip_prefix('/')?.split('?').next()?.split('%');
    let mut bytes = parts.next()?.as_bytes().to_vec();
    for part in parts {
        bytes.push(u8::from_str_radix(part.get(..2)?, 16).ok()?);
        bytes.extend_from_slice(&part.as_bytes()[2..]);
    }
    let name = String::from_utf8(bytes).ok()?;
    let is_plain = name.split('/').all(|part| !["", ".", ".."].contains(&part));
    is_plain.then_some(name)
}

/// Reads one request, and responds from the directory or according to the file's `Mode`.
async fn respond(
    stream: TcpStream,
    state: &Mutex<ServerState>,
    directory: Option<&Directory>,
) -> std::io::Result<()> {
    let mut stream = BufReader::new(stream);
    let mut request_line = String::new();
    stream.read_line(&mut request_line).await?;
    let mut head = request_line.clone();
    // The headers end with an empty line, which is two bytes long.
    while stream.read_line(&mut head).await? > 2 {}
    let target = request_line.split(' ').nth(1).unwrap_or_default();
    // A client that uses this server as a proxy sends the absolute URL.
    let path = match target.strip_prefix("http://") {
        Some(rest) => rest.find('/').map_or("/", |slash| &rest[slash..]),
        None => target,
    };
    if let Some(directory) = directory {
        let method = request_line.split(' ').next().unwrap_or_default();
        return directory.respond(stream.get_mut(), method, path).await;
    }
    let path = path.to_owned();
    let (file, earlier_requests) = {
        let mut state = state.lock().expect("the server state is not poisoned");
        let earlier_requests = state
            .requested_paths
            .iter()
            .filter(|requested| **requested == path)
            .count();
        state.requested_paths.push(path.clone());
        state.request_heads.push_str(&head);
        (state.files.get(&path).cloned(), earlier_requests)
    };
    let mut stream = stream.into_inner();
    let Some((mode, bytes)) = file else {
        return send_whole(&mut stream, "404 Not Found", b"no such file").await;
    };
    match mode {
        Mode::Normal => send_whole(&mut stream, "200 OK", &bytes).await,
        Mode::Status(status) => {
            send_whole(&mut stream, &format!("{status} Refused"), b"refused").await
        }
        Mode::Truncated => {
            send_head(&mut stream, "200 OK", Some(bytes.len())).await?;
            stream.write_all(&bytes[..bytes.len() / 2]).await?;
            stream.shutdown().await
        }
        Mode::DisconnectsAfter(after) => {
            send_part(&mut stream, &bytes, range_start(&head), after).await
        }
        Mode::NoLength => {
            send_head(&mut stream, "200 OK", None).await?;
            stream.write_all(&bytes).await?;
            stream.shutdown().await
        }
        Mode::Endless => {
            send_head(&mut stream, "200 OK", None).await?;
            loop {
                stream.write_all(&[0x7f; 16 * 1024]).await?;
            }
        }
        Mode::Drip(pause) => {
            send_head(&mut stream, "200 OK", Some(bytes.len())).await?;
            for byte in bytes {
                stream.write_all(&[byte]).await?;
                tokio::time::sleep(pause).await;
            }
            Ok(())
        }
        Mode::Redirect(location) => {
            let head = format!(
                "HTTP/1.1 302 Found\r\nlocation: {location}\r\ncontent-length: 0\r\nconnection: close\r\n\r\n"
            );
            stream.write_all(head.as_bytes()).await
        }
        Mode::ChangesContent if earlier_requests > 0 => {
            let other: Vec<u8> = bytes.iter().map(|byte| byte ^ 0xff).collect();
            send_whole(&mut stream, "200 OK", &other).await
        }
        Mode::ChangesContent => send_whole(&mut stream, "200 OK", &bytes).await,
        Mode::Unresponsive => std::future::pending().await,
    }
}

/// Returns the start offset of the request's `Range` header, or 0 if it has none.
fn range_start(head: &str) -> usize {
    let head = head.to_ascii_lowercase();
    let range = head.split("range: bytes=").nth(1);
    let from = range.and_then(|range| range.split('-').next()?.parse().ok());
    from.unwrap_or(0)
}

/// Announces the file from `offset` to its end, but sends at most `length` bytes and disconnects.
async fn send_part(
    stream: &mut TcpStream,
    bytes: &[u8],
    offset: usize,
    length: usize,
) -> std::io::Result<()> {
    let (last, rest) = (bytes.len() - 1, &bytes[offset..]);
    let status = match offset {
        0 => "200 OK".to_owned(),
        _ => format!(
            "206 Partial Content\r\ncontent-range: bytes {offset}-{last}/{}",
            bytes.len()
        ),
    };
    send_head(stream, &status, Some(rest.len())).await?;
    stream.write_all(&rest[..length.min(rest.len())]).await?;
    stream.shutdown().await
}

async fn send_whole(stream: &mut TcpStream, status: &str, bytes: &[u8]) -> std::io::Result<()> {
    send_head(stream, status, Some(bytes.len())).await?;
    stream.write_all(bytes).await?;
    stream.shutdown().await
}

async fn send_head(
    stream: &mut TcpStream,
    status: &str,
    length: Option<usize>,
) -> std::io::Result<()> {
    let length = length
        .map(|length| format!("content-length: {length}\r\n"))
        .unwrap_or_default();
    let head = format!(
        "HTTP/1.1 {status}\r\n{length}content-type: application/octet-stream\r\nconnection: close\r\n\r\n"
    );
    stream.write_all(head.as_bytes()).await
}
