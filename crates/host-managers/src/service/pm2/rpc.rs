//! Sends requests to the PM2 daemon's socket, as the `pm2` command does.

use std::io;
use std::path::Path;
use std::time::Duration;

use serde_json::{Map, Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::time::{sleep, timeout};

const RESPONSE_WAIT: Duration = Duration::from_secs(5);
/// PM2 responds only after a stop or a restart, and completes either even if the client has left.
const ACTION_WAIT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The first byte of an AMP message: protocol version 1, with two fields.
const HEADER: u8 = 0x12;
const RESPONSE_BYTES_MAX: u32 = 64 << 20;

/// Returns what `pm2 jlist` prints.
pub(super) async fn list(home: &Path, daemon_pid: u32) -> io::Result<String> {
    Ok(entries(home, daemon_pid).await?.to_string())
}

async fn entries(home: &Path, daemon_pid: u32) -> io::Result<Value> {
    let exchange =
        async { receive(send(home, daemon_pid, "getMonitorData", json!({})).await?).await };
    let list = timeout(RESPONSE_WAIT, exchange).await??;
    Ok(Some(list)
        .filter(Value::is_array)
        .ok_or(io::ErrorKind::InvalidData)?)
}

/// Stops application `id`.
pub(super) async fn stop(home: &Path, daemon_pid: u32, id: u64) -> io::Result<()> {
    let socket = send(home, daemon_pid, "stopProcessId", id.into()).await?;
    timeout(ACTION_WAIT, receive(socket)).await?.map(drop)
}

/// Restarts application `id`, whose process is `pid`. PM2
/// stores the settings but responds with an error if a restart is already pending.
///
/// The command line changes an application's program only through `pm2 delete` and `pm2 start`. A
/// crash between the two would lose the application, and the start would replace its environment.
/// With this request, PM2 stores the settings and then stops and starts the process. The string
/// `null` removes a setting.
pub(super) async fn restart(
    home: &Path,
    daemon_pid: u32,
    (id, pid): (u64, Option<u32>),
    settings: Map<String, Value>,
) -> io::Result<()> {
    let argument = json!({"id": id, "env": {"current_conf": settings}});
    let socket = send(home, daemon_pid, "restartProcessId", argument).await?;
    // With `wait_ready`, the response comes long after the process.
    let is_new = |it: &Value| {
        it["pm_id"] == id
            && it["pid"]
                .as_u64()
                .is_some_and(|new| new != 0 && Some(new) != pid.map(u64::from))
    };
    let has_started = async {
        loop {
            sleep(POLL_INTERVAL).await;
            if let Ok(Value::Array(list)) = entries(home, daemon_pid).await
                && list.iter().any(is_new)
            {
                return Ok(());
            }
        }
    };
    tokio::select! {
        response = timeout(ACTION_WAIT, receive(socket)) => response?.map(drop),
        result = has_started => result,
    }
}

async fn receive(mut socket: UnixStream) -> io::Result<Value> {
    let (header, length) = (socket.read_u8().await?, socket.read_u32().await?);
    let mut field = Vec::new();
    socket
        .take(length.min(RESPONSE_BYTES_MAX).into())
        .read_to_end(&mut field)
        .await?;
    let mut response: Value =
        serde_json::from_slice(field.strip_prefix(b"j:").unwrap_or_default())?;
    match response["error"].as_str() {
        _ if header != HEADER => Err(io::ErrorKind::InvalidData.into()),
        Some(error) => Err(io::Error::other(error)),
        None => Ok(response
            .pointer_mut("/args/0")
            .map(Value::take)
            .unwrap_or_default()),
    }
}

async fn send(
    home: &Path,
    daemon_pid: u32,
    method: &str,
    argument: Value,
) -> io::Result<UnixStream> {
    let call = json!({"type": "call", "method": method, "args": [argument]});
    let mut message = vec![HEADER];
    for field in [format!("j:{call}"), "s:aegis-updates:0".to_owned()] {
        let length = u32::try_from(field.len()).map_err(io::Error::other)?;
        message.extend(length.to_be_bytes());
        message.extend(field.bytes());
    }
    let mut socket = UnixStream::connect(home.join("rpc.sock")).await?;
    // PM2's user could have replaced the socket with a link to another service.
    if socket.peer_cred()?.pid() != i32::try_from(daemon_pid).ok() {
        return Err(io::Error::other("rpc.sock belongs to another process"));
    }
    socket.write_all(&message).await?;
    Ok(socket)
}
