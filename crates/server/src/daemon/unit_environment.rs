//! Passes environment variables to a transient systemd unit without publishing their values.
//!
//! Every local user can read a unit's properties and a process's command line. The values are
//! therefore stored in an anonymous file in memory, which systemd reads through `/proc`. It needs no
//! disk space, other users cannot open it, and it disappears with this process.

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::IntoRawFd;

use rustix::fs::{MemfdFlags, Mode, fchmod, memfd_create};

/// Returns an `EnvironmentFile=` setting for the variables. The file stays open until this process
/// exits.
pub(crate) fn file_setting(variables: &[(String, String)]) -> io::Result<String> {
    let mut file = File::from(memfd_create("environment", MemfdFlags::CLOEXEC)?);
    fchmod(&file, Mode::RUSR)?;
    for (name, value) in variables {
        let value = value.replace('\\', r"\\").replace('"', "\\\"");
        writeln!(file, "{name}=\"{value}\"")?;
    }
    let (pid, descriptor) = (std::process::id(), file.into_raw_fd());
    Ok(format!("EnvironmentFile=/proc/{pid}/fd/{descriptor}"))
}

/// Moves the `Environment=` values of a unit's settings into a file, and omits inline credentials.
pub(crate) fn conceal(settings: Vec<String>) -> io::Result<Vec<String>> {
    let (mut public, mut variables) = (Vec::<String>::new(), Vec::new());
    for setting in settings {
        let (key, value) = setting.split_once('=').unwrap_or_default();
        match (key.trim(), value.trim()) {
            ("Environment", "") => variables.clear(),
            ("Environment", list) => variables.extend(assignments(list)),
            ("EnvironmentFile", "") => public.retain(|it| !it.starts_with("EnvironmentFile")),
            ("SetCredential" | "SetCredentialEncrypted", _) => {}
            _ => public.push(setting),
        }
    }
    // The unit's own files override `Environment=`, so they must come later.
    public.insert(0, file_setting(&variables)?);
    Ok(public)
}

/// Splits the value of an `Environment=` setting. Numeric escape sequences are not decoded.
fn assignments(list: &str) -> Vec<(String, String)> {
    let words = aegis_updates_host_managers::systemd::split_words(list);
    let pairs = words.iter().filter_map(|word| word.split_once('='));
    pairs
        .map(|(name, value)| (name.to_owned(), value.replace("%%", "%")))
        .collect()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::*;
    use crate::config::environment::parse;

    #[test]
    fn unit_secrets_move_to_a_private_file() {
        let settings = [
            "Environment=OLD=1",
            "Environment=",
            "EnvironmentFile=/etc/own",
            r#"Environment=A=horse%%21  "B= $x \"y\" \\\n'z'""#,
            "SetCredential=password:horse",
        ];
        let public = conceal(settings.map(str::to_owned).to_vec()).unwrap();
        assert_eq!(public[1..], ["EnvironmentFile=/etc/own"]);
        let path = public[0].strip_prefix("EnvironmentFile=").unwrap();
        assert_eq!(std::fs::metadata(path).unwrap().mode() & 0o777, 0o400);
        let expected = [("A", "horse%21"), ("B", " $x \"y\" \\\n'z'")];
        assert_eq!(
            parse(&std::fs::read_to_string(path).unwrap()).unwrap(),
            expected.map(|(name, value)| (name.to_owned(), value.to_owned()))
        );
    }
}
