//! Captures a bounded amount of a program's output. Another user may control the program, as with
//! `pm2`, and must not be able to exhaust the daemon's memory.

use std::io;
use std::process::{Output, Stdio};

use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::process::Command;

/// Enough for PM2's description of a thousand applications.
const OUTPUT_MAX: u64 = 32 << 20;

/// Like `Command::output`. Kills the program if it exceeds the limit or the future is dropped.
pub fn capture(command: &mut Command) -> impl Future<Output = io::Result<Output>> + use<> {
    let child = command
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn();
    async move {
        let mut child = child?;
        let (stdout, stderr) = (read(child.stdout.take()), read(child.stderr.take()));
        let (status, stdout, stderr) = tokio::try_join!(child.wait(), stdout, stderr)?;
        Ok(Output {
            status,
            stdout,
            stderr,
        })
    }
}

async fn read(pipe: Option<impl AsyncRead + Unpin>) -> io::Result<Vec<u8>> {
    let mut pipe = pipe.ok_or(io::ErrorKind::BrokenPipe)?.take(OUTPUT_MAX);
    let mut bytes = Vec::new();
    pipe.read_to_end(&mut bytes).await?;
    if pipe.limit() == 0 {
        return Err(io::ErrorKind::FileTooLarge.into());
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn output_has_a_size_limit() {
        let zeros = |size| capture(Command::new("head").args(["-c", size, "/dev/zero"]));
        assert_eq!(zeros("1M").await.unwrap().stdout.len(), 1 << 20);
        assert_eq!(
            zeros("40M").await.err().unwrap().kind(),
            io::ErrorKind::FileTooLarge
        );
    }
}
