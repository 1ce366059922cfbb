//! Runs an endpoint that is a command, such as the database's own client.

use std::process::Stdio;
use std::time::Duration;
use std::{fmt, io};

use aegis_updates_host_os::{
    Owner, ResourceLimits, excerpts, kill_group, set_new_session, spawn_session,
};
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::process::Command;
use tokio::time::timeout;

use super::access::reports_refusal;
use super::output::{Output, quote};
use crate::adapter::Error;

const OUTPUT_MAX_BYTES: u64 = 1 << 20;

pub type Environment = Vec<(String, String)>;

/// The user and the environment of commands. `Debug` omits the environment, which holds secrets.
#[derive(Clone, Default)]
pub struct CommandRunner {
    /// `None` means the daemon's user.
    pub owner: Option<Owner>,
    /// Only `PATH` is inherited from the daemon.
    pub environment: Environment,
}

/// Kills a process group when dropped, so that a cancelled probe leaves no process behind.
struct GroupGuard(Option<u32>);

impl Drop for GroupGuard {
    fn drop(&mut self) {
        let _ = self.0.map(kill_group);
    }
}

impl CommandRunner {
    /// Returns the standard output if the program exits with 0. `origin` names it in errors.
    pub(super) async fn run(
        &self,
        origin: String,
        program: &str,
        arguments: &[String],
        time_limit: Duration,
    ) -> Result<Output, Error> {
        let not_run = |error: io::Error| Error::CommandNotRun {
            origin: origin.clone(),
            why: error.to_string(),
        };
        let mut command = Command::new(program);
        command
            .args(arguments)
            .env_clear()
            .envs(std::env::var_os("PATH").map(|path| ("PATH", path)))
            .envs(self.environment.iter().cloned())
            .current_dir("/")
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        set_new_session(&mut command, ResourceLimits::default(), self.owner.as_ref());
        let mut child = spawn_session(&mut command).await.map_err(not_run)?;
        let guard = GroupGuard(child.id());
        let (stdout, stderr) = (child.stdout.take(), child.stderr.take());
        let exited = async move {
            let status = child.wait().await;
            // A background process would hold the pipes open.
            drop(guard);
            status
        };
        let finished = async move { tokio::try_join!(exited, read(stdout), read(stderr)) };
        let Ok(result) = timeout(time_limit, finished).await else {
            return Err(Error::CommandTimedOut { origin });
        };
        let (status, stdout, stderr) = result.map_err(not_run)?;
        if status.success() {
            return Ok(Output::new(origin, None, &stdout, self.secrets()));
        }
        let output = quote(&last_lines(&stdout, &stderr), &self.secrets());
        Err(match status.code() {
            // A wrapper or the dynamic loader could not start the program.
            Some(126 | 127) => Error::CommandNotRun {
                why: excerpts::refer(status, &origin, &output),
                origin,
            },
            _ => Error::CommandFailed {
                quote: excerpts::keep(&origin, &output)
                    .unwrap_or_default()
                    .to_owned(),
                origin,
                status,
                is_refusal: reports_refusal(&stderr) || reports_refusal(&stdout),
            },
        })
    }

    /// Returns every variable's value, and the password of a value like `user:password`.
    fn secrets(&self) -> Vec<String> {
        let mut secrets = Vec::new();
        for (_, value) in &self.environment {
            secrets.push(value.clone());
            secrets.extend(value.split_once(':').map(|(_, rest)| rest.to_owned()));
        }
        secrets
    }
}

/// Returns the last two lines of the error output, or else all of the standard output. JSON log
/// lines, such as etcdctl's retry warnings, are skipped if there is anything else.
fn last_lines(stdout: &[u8], stderr: &[u8]) -> String {
    let errors = String::from_utf8_lossy(stderr);
    let lines: Vec<&str> = errors
        .trim()
        .lines()
        .filter(|it| !it.starts_with('{'))
        .collect();
    if lines.is_empty() {
        format!("{} {errors}", String::from_utf8_lossy(stdout))
    } else {
        lines[lines.len().saturating_sub(2)..].join("\n")
    }
}

async fn read(pipe: Option<impl AsyncRead + Unpin>) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if let Some(pipe) = pipe {
        pipe.take(OUTPUT_MAX_BYTES + 1)
            .read_to_end(&mut bytes)
            .await?;
    }
    if bytes.len() as u64 > OUTPUT_MAX_BYTES {
        return Err(io::Error::other(format!(
            "its output exceeds {OUTPUT_MAX_BYTES} bytes"
        )));
    }
    Ok(bytes)
}

impl fmt::Debug for CommandRunner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CommandRunner")
            .field("owner", &self.owner)
            .finish_non_exhaustive()
    }
}
