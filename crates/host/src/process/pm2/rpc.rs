//! Sends requests to the PM2 daemon's socket, as the `pm2` command does.

use std::io;
use std::path::Path;
use std::time::Duration;

use serde_json::{Map, Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::time::timeout;

/// PM2 responds only after the restart, and completes it even if the client has left.
const RESPONSE_WAIT: Duration = Duration::from_secs(5);
/// The first byte of an AMP message: protocol version 1, with two fields.
const HEADER: u8 = 0x12;
const RESPONSE_BYTES_MAX: u32 = 64 << 20;

/// Returns what `pm2 jlist` prints.
pub(super) async fn list(home: &Path, daemon_pid: u32) -> io::Result<String> {
    let exchange = async {
        let mut socket = send(home, daemon_pid, "getMonitorData", json!({})).await?;
        let (header, length) = (socket.read_u8().await?, socket.read_u32().await?);
        let mut field = Vec::new();
        socket
            .take(length.min(RESPONSE_BYTES_MAX).into())
            .read_to_end(&mut field)
            .await?;
        let response: Value =
            serde_json::from_slice(field.strip_prefix(b"j:").unwrap_or_default())?;
        match &response["args"][0] {
            list if header == HEADER && list.is_array() => Ok(list.to_string()),
            _ => Err(io::ErrorKind::InvalidData.into()),
        }
    };
    timeout(RESPONSE_WAIT, exchange).await?
}

/// Restarts application `id`. The caller must check the outcome in the process list, because PM2
/// stores the settings but responds with an error if a restart is already pending.
///
/// The command line changes an application's program only through `pm2 delete` and `pm2 start`. A
/// crash between the two would lose the application, and the start would replace its environment.
/// With this request, PM2 stores the settings and then stops and starts the process. The string
/// `null` removes a setting.
pub(super) async fn restart(
    home: &Path,
    daemon_pid: u32,
    id: u64,
    settings: Map<String, Value>,
) -> io::Result<()> {
    let argument = json!({"id": id, "env": {"current_conf": settings}});
    let mut socket = send(home, daemon_pid, "restartProcessId", argument).await?;
    let _ = timeout(RESPONSE_WAIT, socket.read_u8()).await;
    Ok(())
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
