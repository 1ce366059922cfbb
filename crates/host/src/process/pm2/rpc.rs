//! Sends the PM2 daemon the request behind `pm2 restart`, with changed settings.
//!
//! The command line changes an application's program only through `pm2 delete` and `pm2 start`. A
//! crash between the two would lose the application, and the start would replace its environment.
//! With this request, PM2 stores the settings and then stops and starts the process.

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

/// Restarts application `id`. The caller must check the outcome in the process list, because PM2
/// stores the settings but responds with an error if a restart is already pending.
pub(super) async fn restart(
    home: &Path,
    daemon_pid: u32,
    id: u64,
    settings: Map<String, Value>,
) -> io::Result<()> {
    let mut environment = settings.clone();
    environment.insert("current_conf".to_owned(), settings.into());
    let arguments = json!([{"id": id, "env": environment}]);
    let call = json!({"type": "call", "method": "restartProcessId", "args": arguments});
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
    let _ = timeout(RESPONSE_WAIT, socket.read_u8()).await;
    Ok(())
}
