//! Reads the program in a unit's `ExecStart=`, and changes it with a drop-in file.

use std::path::{Path, PathBuf};

use super::{Properties, Systemd, run, shell_quote, systemctl};
use crate::installation::install::Install;
use crate::process::{Error, proc};
use crate::storage::files::{self, describe, io_context};

/// Sorts after the usual names, such as `override.conf`, so that it takes precedence.
const DROP_IN: &str = "zz-aegis-updates-binary.conf";

/// Returns the program that `unit` starts. Blocking.
pub(crate) fn query(unit: &str) -> Option<PathBuf> {
    let mut command = systemctl();
    command.args(["show", "--property", "ExecStart", "--", unit]);
    let output = command.as_std_mut().output().ok()?;
    Properties::parse(&String::from_utf8_lossy(&output.stdout)).program()
}

impl Properties {
    pub(super) fn program(&self) -> Option<PathBuf> {
        let fields = self.get("ExecStart").strip_prefix("{ path=")?;
        Some(fields.split_once(" ; ")?.0.into())
    }

    /// While the shared binary still runs, restores its name in the command line, so that the move
    /// to the install path does not count as drift. Blocking.
    pub(super) fn hide_relocation(&mut self, install: &Install) {
        let process = self.main_pid().filter(|it| proc::runs_shared(*it, install));
        let words = process.and_then(proc::command_line).unwrap_or_default();
        if let (Some(started_as), Some(command)) = (words.first(), self.0.get_mut("ExecStart")) {
            let own = format!("argv[]={} ", install.program().display());
            *command = command.replacen(&own, &format!("argv[]={started_as} "), 1);
        }
    }
}

impl Systemd {
    /// Makes the unit start the install path from its next start on.
    pub(crate) async fn set_program(&self, install: &Install) -> Result<(), String> {
        let (unit, text) = (&self.unit, |error: Error| error.to_string());
        let is_moved = |loaded: &Properties| loaded.program().is_some_and(|it| install.is_own(&it));
        let loaded = self.show(unit, "ExecStart,NeedDaemonReload").await;
        let loaded = loaded.map_err(text)?;
        if is_moved(&loaded) {
            return Ok(());
        }
        let directory = PathBuf::from(format!("/etc/systemd/system/{unit}.d"));
        let path = directory.join(DROP_IN);
        // The reload would apply edits that the drift check has not seen.
        if loaded.get("NeedDaemonReload") == "yes" && !path.exists() {
            return Err(format!(
                "{unit} has changed on disk; run `systemctl daemon-reload`"
            ));
        }
        // Unlike `show`, `cat` keeps quotes, variables and specifiers.
        let mut cat = systemctl();
        cat.args(["cat", "--", unit]);
        let unit_text = run("systemd", cat).await.map_err(text)?;
        let advice = format!("change the program in ExecStart= of {unit}");
        let contents = drop_in(&unit_text, install.program())
            .ok_or_else(|| format!("the command cannot be rewritten; {advice}"))?;
        files::create_public_dirs(&directory)
            .map_err(io_context("create", &directory))
            .and_then(|()| files::sync_parent(&directory))
            .and_then(|()| files::write_durably(&path, contents.as_bytes(), 0o644))
            .map_err(describe)?;
        let mut reload = systemctl();
        reload.arg("daemon-reload");
        run("systemd", reload).await.map_err(text)?;
        if is_moved(&self.properties().await.map_err(text)?) {
            Ok(())
        } else {
            Err(format!("another drop-in overrides {DROP_IN}; {advice}"))
        }
    }
}

/// Returns a drop-in that repeats the unit's only `ExecStart=` command with another program.
fn drop_in(unit_text: &str, program: &Path) -> Option<String> {
    let program = program.to_str().filter(|it| shell_quote(it) == *it)?;
    let lines = unit_text.lines();
    let lines = lines.filter(|line| !line.trim_start().starts_with(['#', ';']));
    let text = lines.collect::<Vec<_>>().join("\n").replace("\\\n", " ");
    let settings = text.lines().rev().filter_map(|line| line.split_once('='));
    // An empty value discards the commands before it.
    let mut commands = settings
        .filter(|(name, _)| name.trim() == "ExecStart")
        .map(|(_, value)| value.trim())
        .take_while(|value| !value.is_empty());
    let (Some(command), None) = (commands.next(), commands.next()) else {
        return None;
    };
    let (first_word, arguments) = match command.chars().next()? {
        quote @ ('"' | '\'') => command.strip_prefix(quote)?.split_once(quote)?,
        _ => command.split_once([' ', '\t']).unwrap_or((command, "")),
    };
    let flags = first_word.chars().take_while(|it| "@-:+!".contains(*it));
    let (flags, arguments) = (flags.collect::<String>(), arguments.trim_start());
    Some(format!(
        "# Written by aegis-updates to give this node its own binary. Change its arguments here.\n\
         [Service]\nExecStart=\nExecStart={flags}{program} {arguments}\n"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drop_in_changes_only_the_program() {
        for (unit, expected) in [
            ("ExecStart=/db 'a b' $X %i", Some("/own 'a b' $X %i")),
            ("ExecStart = -/db -a\\\n# note\n-b", Some("-/own -a -b")),
            ("ExecStart=\"/my db\" -a\nExecStartPost=/x", Some("/own -a")),
            ("ExecStart=/x\nExecStart=\nExecStart=/db", Some("/own ")),
            ("ExecStart=/db\nExecStart=/x", None),
        ] {
            let text = drop_in(unit, Path::new("/own")).unwrap_or_default();
            let last_line = text.lines().last().unwrap_or_default();
            assert_eq!(last_line.strip_prefix("ExecStart="), expected, "{unit}");
        }
    }
}
