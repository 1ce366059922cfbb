//! The server and client for the supervisor's control socket, which carries one JSON message per line.
//! The daemon is the client, and the server passes each request to the supervisor's event loop.

use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use aegis_updates_host_os::run_blocking;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{MissedTickBehavior, interval, sleep};

use super::protocol::{Reply, Request};

/// The size limit of a message, far above any real request or reply.
const LINE_MAX: u64 = 64 * 1024;
/// How often the supervisor checks that its socket file still exists, and recreates it if not.
///
/// The interval must be short. If the file is missing, the daemon assumes that no supervisor runs, spawns
/// another, and waits a limited time for the socket. The new supervisor exits at once, because the running
/// one holds the lock. Only the running one can therefore recreate the socket in time.
const SOCKET_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A request and the channel for its reply.
pub(crate) type Command = (Request, oneshot::Sender<Reply>);

/// Returns the socket's path in `data_dir`, the supervisor's directory.
pub fn path(data_dir: &Path) -> PathBuf {
    data_dir.join("supervisor.sock")
}

/// Serves the socket until the task is aborted. If the socket is removed or cannot be created, for
/// example on a full disk, this tries again. The event loop keeps managing the database in the
/// meantime.
pub(crate) async fn serve(data_dir: PathBuf, commands: mpsc::Sender<Command>) {
    let path = path(&data_dir);
    let mut is_failure_logged = false;
    loop {
        let socket_path = path.clone();
        let listening = run_blocking(move || listen(&socket_path)).await;
        match listening.and_then(|(socket, inode)| Ok((UnixListener::from_std(socket)?, inode))) {
            Ok((listener, inode)) => {
                is_failure_logged = false;
                accept(&listener, &commands, &path, inode).await;
                continue;
            }
            Err(error) if !is_failure_logged => {
                tracing::error!(%error, path = %path.display(), "failed to listen on the control socket; the daemon cannot reach the supervisor");
            }
            Err(_) => {}
        }
        is_failure_logged = true;
        sleep(SOCKET_CHECK_INTERVAL).await;
    }
}

/// Binds the socket and returns it with its inode. The caller holds the supervisor's lock, so an
/// existing socket file is stale and is replaced.
fn listen(path: &Path) -> io::Result<(std::os::unix::net::UnixListener, u64)> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let listener = std::os::unix::net::UnixListener::bind(path)?;
    listener.set_nonblocking(true)?;
    fs::set_permissions(path, fs::Permissions::from_mode(0o600))?;
    Ok((listener, fs::metadata(path)?.ino()))
}

/// Accepts connections until the socket file is removed or replaced.
async fn accept(
    listener: &UnixListener,
    commands: &mpsc::Sender<Command>,
    path: &Path,
    inode: u64,
) {
    let mut check_timer = interval(SOCKET_CHECK_INTERVAL);
    check_timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            accepted = listener.accept() => match accepted {
                Ok((stream, _)) => {
                    let commands = commands.clone();
                    tokio::spawn(async move {
                        // An error is ignored. The daemon can be killed in the middle of a request, and
                        // repeats the request after its restart.
                        let _ = serve_connection(stream, &commands).await;
                    });
                }
                Err(error) => {
                    tracing::warn!(%error, "failed to accept a connection on the control socket");
                    sleep(Duration::from_millis(100)).await;
                }
            },
            _ = check_timer.tick() => {
                let file_metadata = tokio::fs::metadata(path).await;
                if file_metadata.map(|file_metadata| file_metadata.ino()).ok() != Some(inode) {
                    return;
                }
            }
        }
    }
}

/// Replies to each request on one connection, until the daemon closes it or the event loop ends.
async fn serve_connection(stream: UnixStream, commands: &mpsc::Sender<Command>) -> io::Result<()> {
    let (read, mut write) = stream.into_split();
    let mut read = BufReader::new(read);
    loop {
        let mut line = String::new();
        if (&mut read).take(LINE_MAX).read_line(&mut line).await? == 0 {
            return Ok(());
        }
        let request: Request = serde_json::from_str(&line)?;
        let Some(reply) = dispatch(commands, request).await else {
            return Ok(());
        };
        let mut line = serde_json::to_vec(&reply)?;
        line.push(b'\n');
        write.write_all(&line).await?;
    }
}

/// Passes a request to the event loop and waits for the reply. Returns `None` if the loop has
/// ended.
pub(crate) async fn dispatch(commands: &mpsc::Sender<Command>, request: Request) -> Option<Reply> {
    let (reply_sender, reply) = oneshot::channel();
    commands.send((request, reply_sender)).await.ok()?;
    reply.await.ok()
}

/// Sends one request to the supervisor of `data_dir` and waits for the reply.
pub(crate) async fn call(data_dir: &Path, request: &Request, limit: Duration) -> io::Result<Reply> {
    let exchange = async {
        let mut stream = UnixStream::connect(path(data_dir)).await?;
        let mut line = serde_json::to_vec(request)?;
        line.push(b'\n');
        stream.write_all(&line).await?;
        let mut response = String::new();
        BufReader::new(stream.take(LINE_MAX))
            .read_line(&mut response)
            .await?;
        if response.is_empty() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok(serde_json::from_str(&response)?)
    };
    match tokio::time::timeout(limit, exchange).await {
        Ok(reply) => reply,
        Err(_) => Err(io::ErrorKind::TimedOut.into()),
    }
}
