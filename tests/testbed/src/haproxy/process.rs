//! Runs an HAProxy process with a given configuration, and queries its stats socket.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::process::{Child, Command};

/// A running HAProxy. Dropping it kills the process.
#[derive(Debug)]
pub struct Process {
    pub socket: StatsSocket,
    command: Command,
    child: Child,
}

impl Process {
    /// Adds a stats socket to `configuration` and starts HAProxy. Its files in `directory` are
    /// named after `name`.
    pub fn start(directory: &Path, name: &str, configuration: &str) -> io::Result<Self> {
        let [file, socket, log] =
            ["cfg", "sock", "log"].map(|extension| directory.join(format!("{name}.{extension}")));
        let text = format!(
            "global\n    stats socket {} mode 600 level admin\n{configuration}",
            socket.display()
        );
        fs::write(&file, text)?;
        let mut command = Command::new("haproxy");
        // `-db` keeps HAProxy in the foreground. `-L` sets the local peer name.
        command
            .args(["-db", "-L", name, "-f"])
            .arg(file)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(File::create(log)?)
            .kill_on_drop(true);
        Ok(Self {
            socket: StatsSocket(socket),
            child: command.spawn()?,
            command,
        })
    }

    pub fn pid(&self) -> u32 {
        self.child.id().expect("HAProxy is running")
    }

    pub async fn kill(&mut self) {
        self.child.kill().await.expect("HAProxy is running");
    }

    pub fn restart(&mut self) {
        self.child = self.command.spawn().expect("HAProxy has started before");
    }
}

/// HAProxy's admin socket. Its methods return `None` while HAProxy is not listening.
#[derive(Debug, Clone)]
pub struct StatsSocket(PathBuf);

impl StatsSocket {
    pub async fn command(&self, command: &str) -> Option<String> {
        let mut stream = UnixStream::connect(&self.0).await.ok()?;
        stream
            .write_all(format!("{command}\n").as_bytes())
            .await
            .ok()?;
        let mut response = String::new();
        stream.read_to_string(&mut response).await.ok()?;
        Some(response)
    }

    /// Returns each server's name with its value in one column of `show stat`. The first line names
    /// the columns (HAProxy management guide, 9.1).
    pub async fn column(&self, column: &str) -> Option<Vec<(String, String)>> {
        let table = self.command("show stat").await?;
        let mut rows = table.lines();
        let index = rows.next()?.split(',').position(|name| name == column)?;
        let servers = rows.filter_map(|row| {
            let (server, _) = row.strip_prefix("databases,")?.split_once(',')?;
            let value = row.split(',').nth(index)?;
            (server != "BACKEND").then(|| (server.to_owned(), value.to_owned()))
        });
        Some(servers.collect())
    }
}
