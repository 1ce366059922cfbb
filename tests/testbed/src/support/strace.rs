//! Attaches `strace` to a running process and collects its output.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use tokio::process::{Child, Command};

use super::wait::wait_for;

const ATTACH_TIMEOUT: Duration = Duration::from_secs(30);

pub struct Strace {
    child: Child,
    log: PathBuf,
}

impl Strace {
    /// Attaches to `pid`, following its threads and children. Panics if tracing is not
    /// permitted.
    pub async fn attach(pid: u32, arguments: &[&str], log: &Path) -> Self {
        let stderr_path = log.with_extension("words");
        let stderr = fs::File::create(&stderr_path).unwrap();
        let mut child = Command::new("strace")
            .args(["-f", "-p", &pid.to_string(), "-o"])
            .arg(log)
            .args(arguments)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(stderr)
            .kill_on_drop(true)
            .spawn()
            .expect("this test needs strace");
        // `strace` either reports on stderr that it has attached, or exits.
        let attached = wait_for(ATTACH_TIMEOUT, "strace is attached", async || {
            if fs::read_to_string(&stderr_path)
                .unwrap_or_default()
                .contains("attached")
            {
                return Some(true);
            }
            child.try_wait().unwrap().map(|_| false)
        });
        assert!(
            attached.await,
            "strace cannot attach to process {pid}: {}",
            fs::read_to_string(&stderr_path).unwrap()
        );
        Self {
            child,
            log: log.to_owned(),
        }
    }

    /// Detaches from the process, if it is still running, and returns the output.
    pub async fn detach(mut self) -> String {
        if let Some(pid) = self.child.id().and_then(|pid| Pid::from_raw(pid as i32)) {
            // `strace` may have exited already.
            let _ = kill_process(pid, Signal::INT);
        }
        self.child.wait().await.unwrap();
        fs::read_to_string(&self.log).unwrap()
    }

    /// Waits until the traced process exits, and returns the output.
    pub async fn wait_for_exit(mut self) -> String {
        self.child.wait().await.unwrap();
        fs::read_to_string(&self.log).unwrap()
    }
}
