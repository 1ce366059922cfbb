//! Helpers that the xtask commands share for running subprocesses, logging progress and reporting
//! errors.

use std::ffi::{OsStr, OsString};
use std::fmt;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, ExitStatus, Stdio};

/// An error message for the developer who ran the command.
#[derive(Debug)]
pub struct Failure(pub String);

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl From<anyhow::Error> for Failure {
    fn from(error: anyhow::Error) -> Self {
        Self(format!("{error:#}"))
    }
}

impl From<String> for Failure {
    fn from(message: String) -> Self {
        Self(message)
    }
}

/// Returns a `map_err` adapter that prefixes an error with its location. I/O errors do not include
/// the path.
pub fn error_at<E: fmt::Display>(location: impl fmt::Display) -> impl FnOnce(E) -> Failure {
    move |error| Failure(format!("{location}: {error}"))
}

/// Prints a progress line to stderr, which leaves stdout free for data.
pub fn log(line: impl fmt::Display) {
    eprintln!("xtask: {line}");
}

/// Logs a command and runs it to completion with inherited output. The log line is abbreviated, but
/// an error includes the full command so that it can be rerun.
pub fn run(command: &mut Command) -> Result<(), Failure> {
    log(words(command)
        .skip(1)
        .fold(program_name(command), |line, word| line + " " + &word));
    let status = command
        .status()
        .map_err(error_at(format_command(command)))?;
    if status.success() {
        return Ok(());
    }
    Err(Failure(format!(
        "failed with {status}: {}",
        format_command(command)
    )))
}

/// Runs a command without logging it, and returns its stdout.
pub fn capture_stdout(command: &mut Command) -> Result<String, Failure> {
    let output = command
        .stderr(Stdio::inherit())
        .output()
        .map_err(error_at(format_command(command)))?;
    if !output.status.success() {
        return Err(Failure(format!(
            "failed with {}: {}",
            output.status,
            format_command(command)
        )));
    }
    String::from_utf8(output.stdout).map_err(error_at(format_command(command)))
}

/// Runs a command, and passes each line of its stdout and stderr to `on_line`.
pub fn stream_lines(
    mut command: Command,
    mut on_line: impl FnMut(&str),
) -> Result<ExitStatus, Failure> {
    let text = format_command(&command);
    let (reader, writer) = std::io::pipe().map_err(error_at("a pipe"))?;
    command.stdout(writer.try_clone().map_err(error_at("a pipe"))?);
    let mut child = command.stderr(writer).spawn().map_err(error_at(&text))?;
    // `command` holds the write ends of the pipe, which would keep it open.
    drop(command);
    for line in BufReader::new(reader).split(b'\n').map_while(Result::ok) {
        on_line(&String::from_utf8_lossy(&line));
    }
    child.wait().map_err(error_at(&text))
}

/// Returns an installed program. If the installation failed, logs the reason, and lets the other
/// tests run.
pub fn optional<T>(name: &str, installed: Result<T, Failure>) -> Option<T> {
    if let Err(failure) = &installed {
        log(format!(
            "cannot install {name}, so some tests will fail: {failure}"
        ));
    }
    installed.ok()
}

/// Returns true if a command starts and exits successfully. Its output is discarded.
pub fn succeeds(command: &mut Command) -> bool {
    command
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .status()
        .is_ok_and(|status| status.success())
}

/// Returns a command for the cargo that started xtask, without the variables that `cargo run`
/// added.
///
/// `cargo run` sets variables that describe the xtask package. Some build scripts, such as
/// `ring`'s, watch them and would rerun on every switch between `cargo xtask` and plain `cargo`.
pub fn cargo() -> Command {
    let mut command =
        Command::new(std::env::var_os("CARGO").unwrap_or_else(|| OsString::from("cargo")));
    for (name, _) in std::env::vars_os() {
        if set_by_cargo_run(&name) {
            command.env_remove(&name);
        }
    }
    command
}

fn set_by_cargo_run(name: &OsStr) -> bool {
    const PREFIXES: [&str; 4] = [
        "CARGO_PKG_",
        "CARGO_MANIFEST_",
        "CARGO_BIN_",
        "CARGO_CRATE_",
    ];
    name.to_str().is_some_and(|name| {
        name == "CARGO_PRIMARY_PACKAGE" || PREFIXES.iter().any(|prefix| name.starts_with(prefix))
    })
}

/// Formats a command for pasting into a shell, including the variables set on it.
pub fn format_command(command: &Command) -> String {
    let assignments = command.get_envs().filter_map(|(name, value)| {
        Some(format!(
            "{}={}",
            name.to_string_lossy(),
            shell_quote(&value?.to_string_lossy())
        ))
    });
    assignments
        .chain(words(command))
        .collect::<Vec<_>>()
        .join(" ")
}

fn words(command: &Command) -> impl Iterator<Item = String> {
    std::iter::once(command.get_program())
        .chain(command.get_args())
        .map(|word| shell_quote(&word.to_string_lossy()))
}

fn program_name(command: &Command) -> String {
    let path = Path::new(command.get_program());
    path.file_name()
        .unwrap_or(path.as_os_str())
        .to_string_lossy()
        .into_owned()
}

fn shell_quote(word: &str) -> String {
    let plain = |c: char| c.is_ascii_alphanumeric() || "-_./=:+,@".contains(c);
    if !word.is_empty() && word.chars().all(plain) {
        return word.to_owned();
    }
    format!("'{}'", word.replace('\'', r"'\''"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn format_command_quotes_for_the_shell() {
        let mut command = Command::new("cargo");
        command.args(["test", "it's one word"]).env("A", "b c");
        assert_eq!(
            format_command(&command),
            r"A='b c' cargo test 'it'\''s one word'"
        );
    }

    #[test]
    fn a_failure_names_the_command() {
        let failure = run(Command::new("sh").args(["-c", "exit 3"])).unwrap_err();
        assert!(failure.0.contains("sh -c 'exit 3'"), "{failure}");
        assert!(failure.0.contains('3'), "{failure}");
    }

    #[test]
    fn only_cargo_run_variables_are_removed() {
        assert!(set_by_cargo_run(OsStr::new("CARGO_PKG_NAME")));
        assert!(set_by_cargo_run(OsStr::new("CARGO_MANIFEST_DIR")));
        assert!(!set_by_cargo_run(OsStr::new("CARGO_TARGET_DIR")));
        assert!(!set_by_cargo_run(OsStr::new("CARGO_HOME")));
    }
}
