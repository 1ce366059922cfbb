//! Reads and changes the binary that an entry of PM2 starts.
//!
//! That is usually `pm_exec_path`. If `script` holds a whole command, PM2 runs `bash -c COMMAND`, and
//! the binary is the command's first word.

use std::ops::Range;
use std::path::{Path, PathBuf};

use aegis_updates_host_os::shell_quote;
use serde_json::{Value, json};

use super::stored::set;
use super::{App, Pm2};

/// Returns what PM2 itself executes.
pub fn executable_of(entry: &Value) -> &Path {
    Path::new(entry["pm_exec_path"].as_str().unwrap_or_default())
}

/// Returns the shell command, and the place of its program in it.
fn shell_command(entry: &Value) -> Option<(&str, Range<usize>)> {
    let is_shell = ["bash", "sh"]
        .iter()
        .any(|it| executable_of(entry).ends_with(it));
    let command = entry["args"][1].as_str();
    let command = command.filter(|_| is_shell && entry["args"][0] == "-c")?;
    Some((command, first_word(command)?))
}

/// Returns the place of a shell command's program, unless the shell would expand or unquote it.
pub(super) fn first_word(command: &str) -> Option<Range<usize>> {
    let rest = command
        .strip_prefix("exec ")
        .unwrap_or(command)
        .trim_start();
    let word = rest.split_whitespace().next()?;
    let start = command.len() - rest.len();
    (shell_quote(word) == word).then_some(start..start + word.len())
}

/// Returns the binary, or the wrapper that hides it. Blocking.
pub(super) fn binary_of(entry: &Value) -> PathBuf {
    let in_command = || {
        let (command, place) = shell_command(entry)?;
        let word = &command[place];
        if word.contains('/') {
            return Some(Path::new(entry["pm_cwd"].as_str()?).join(word));
        }
        let directories = entry["PATH"].as_str()?.split(':');
        directories
            .map(|it| Path::new(it).join(word))
            .find(|it| it.is_file())
    };
    in_command().unwrap_or_else(|| executable_of(entry).into())
}

pub(super) fn set_binary(entry: &mut Value, binary: &Path) {
    let binary = binary.to_string_lossy();
    let Some((command, place)) = shell_command(entry) else {
        return set(entry, "pm_exec_path", Some(&binary.into()));
    };
    let mut command = command.to_owned();
    command.replace_range(place, &shell_quote(&binary));
    let mut arguments = entry["args"].clone();
    arguments[1] = json!(command);
    // In `env`, they would override the operator's next `pm2 restart FILE`.
    set(entry, "args", None);
    entry["args"] = arguments;
}

/// Makes `entry` name its binary exactly as `original` does.
pub(super) fn copy_binary(original: &Value, entry: &mut Value) {
    match shell_command(original) {
        Some((command, place)) => set_binary(entry, Path::new(&command[place])),
        None => {
            set(entry, "pm_exec_path", None);
            entry["pm_exec_path"] = original["pm_exec_path"].clone();
        }
    }
}

/// Asks PM2 for the binary of an application. Blocking.
pub(crate) fn started_binary(app: &App) -> Option<PathBuf> {
    let pm2 = Pm2::new(app.name.clone(), app.home.clone());
    // The caller may be on a runtime's thread, which cannot block on another runtime.
    let query = || {
        let mut builder = tokio::runtime::Builder::new_current_thread();
        builder
            .enable_all()
            .build()
            .ok()?
            .block_on(pm2.listed())
            .ok()
    };
    let (listed, _) = std::thread::scope(|scope| scope.spawn(query).join().ok()?)?;
    Some(binary_of(&listed.pm2_env))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_program_of_a_whole_command_changes() {
        for (command, binary, moved) in [
            ("./db -d './db 1'", "/srv/db", "/own/db -d './db 1'"),
            ("exec /all/db -p 1", "/all/db", "exec /own/db -p 1"),
            ("env -i", "/usr/bin/env", "/own/db -i"),
        ] {
            let original = json!({
                "pm_exec_path": "/usr/bin/bash", "args": ["-c", command], "pm_cwd": "/srv", "PATH": "/none:/usr/bin",
            });
            assert_eq!(binary_of(&original), Path::new(binary));
            let mut entry = original.clone();
            set_binary(&mut entry, Path::new("/own/db"));
            assert_eq!(entry["args"], json!(["-c", moved]));
            assert_eq!(binary_of(&entry), Path::new("/own/db"));
            copy_binary(&original, &mut entry);
            assert_eq!(entry, original);
        }
        let hidden = json!({"pm_exec_path": "/usr/bin/bash", "args": ["-c", "$DB -p 1"]});
        assert_eq!(binary_of(&hidden), Path::new("/usr/bin/bash"));
    }
}
