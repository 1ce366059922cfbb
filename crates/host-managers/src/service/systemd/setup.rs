//! Recognizes a start that failed before systemd executed the database's binary.

use std::path::{Path, PathBuf};

use super::Properties;

/// Returns why the unit's last start did not get as far as one of `programs`. Blocking.
pub(super) fn failure(properties: &Properties, programs: &[PathBuf]) -> Option<String> {
    if properties.get("Result") == "resources" {
        return Some("a resource, such as an EnvironmentFile=, is unavailable".to_owned());
    }
    // systemd.exec(5) lists these exit codes.
    let setting = match properties.get("ExecMainStatus") {
        "200" => "WorkingDirectory=",
        "216" => "Group=",
        "217" => "User=",
        "226" => "the unit's sandbox",
        _ => {
            let mut commands = properties.get("ExecStartPre").lines();
            return commands.find_map(|command| command_failure(command, programs));
        }
    };
    Some(format!("{setting} could not be applied"))
}

/// `command` has the form `{ path=/bin/false ; … ; code=exited ; status=1 }`.
fn command_failure(command: &str, programs: &[PathBuf]) -> Option<String> {
    let fields = command.strip_prefix("{ ")?.strip_suffix(" }")?;
    let field = |name| fields.rsplit(" ; ").find_map(|it| it.strip_prefix(name));
    let exit = match (field("code=")?, field("status=")?) {
        ("exited", status) if status != "0" => format!("exit status {status}"),
        ("killed" | "dumped", signal) => format!("signal {signal}"),
        _ => return None,
    };
    let path = field("path=")?;
    // The release is to blame if it fails its own check of the configuration.
    let is_database = Path::new(path)
        .canonicalize()
        .is_ok_and(|path| programs.contains(&path));
    (field("ignore_errors=")? == "no" && !is_database)
        .then(|| format!("ExecStartPre={path} ended with {exit}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_failures_outside_the_binary_count() {
        let programs = [Path::new("/bin/sh").canonicalize().unwrap()];
        let command = |path, ignores, end| {
            format!(
                "ExecStartPre={{ path={path} ; argv[]={path} ; ignore_errors={ignores} ; code={end} }}"
            )
        };
        for (output, expected) in [
            (command("/bin/test", "no", "exited ; status=1"), true),
            (command("/bin/test", "no", "killed ; status=15/TERM"), true),
            (command("/bin/test", "no", "exited ; status=0"), false),
            (command("/bin/test", "no", "(null) ; status=0/0"), false),
            (command("/bin/test", "yes", "exited ; status=1"), false),
            (command("/bin/sh", "no", "exited ; status=1"), false),
            ("Result=resources".to_owned(), true),
            ("ExecMainStatus=217".to_owned(), true),
            ("ExecMainStatus=203".to_owned(), false),
        ] {
            let failure = failure(&Properties::parse(&output), &programs);
            assert_eq!(failure.is_some(), expected, "{output}");
        }
    }
}
