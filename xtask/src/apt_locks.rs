//! Waits for apt's locks, which a new machine's automatic updates often hold.
//!
//! apt's own `DPkg::Lock::Timeout` covers only dpkg's locks, and not those of the package lists and
//! the download cache.

use std::process::Command;
use std::time::Duration;

use crate::shell::{Failure, format_command, log, stream_lines};

const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// Ten minutes in total.
const RETRIES: u32 = 120;

/// Runs a command, and repeats it while it reports that another process holds one of apt's locks.
/// All output goes to stderr, because stdout is reserved for results.
pub fn run_when_free(mut new_command: impl FnMut() -> Command) -> Result<(), Failure> {
    let mut retries = 0;
    loop {
        let mut command = new_command();
        // apt exits with 100 for every error, so only its untranslated message identifies a lock.
        command.env("LC_ALL", "C");
        let text = format_command(&command);
        log(&text);
        let mut is_locked = false;
        let status = stream_lines(command, |line| {
            eprintln!("{line}");
            is_locked |= line.starts_with("E: Could not get lock ");
        })?;
        if status.success() {
            return Ok(());
        }
        if !is_locked || retries == RETRIES {
            return Err(Failure(format!("failed with {status}: {text}")));
        }
        retries += 1;
        log(format!("waiting for apt's lock ({retries} of {RETRIES})"));
        #[expect(clippy::disallowed_methods, reason = "xtask is synchronous")]
        std::thread::sleep(RETRY_INTERVAL);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_held_lock_is_retried() {
        let mut errors = [
            "E: Could not get lock /var/lib/apt/lists/lock. It is held by process 7 (apt-get)",
            "E: Could not open lock file /var/lib/apt/lists/lock - open (13: Permission denied)",
        ]
        .into_iter();
        let result = run_when_free(|| {
            let error = errors.next().expect("the last error was retried");
            let mut command = Command::new("sh");
            command.args(["-c", r#"echo "$0" >&2; exit 100"#, error]);
            command
        });
        assert!(result.is_err());
        assert_eq!(errors.next(), None);
    }
}
