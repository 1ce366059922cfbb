//! Finds the control sockets to use on a host that runs several daemons.

use std::path::{Path, PathBuf};

use aegis_updates_host_os::{
    DEFAULT_SOCKET, Daemon, DaemonIdentity, files, list_configs, read_daemon, shell_quote,
};

use crate::exit::Failure;
use crate::globals::DEFAULT_CONFIG;

/// The daemon that a command needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Target {
    /// The command works only on files.
    Offline,
    AnyMember,
    /// The command reads or changes state that the members do not share.
    OneMember,
}

/// Returns the control sockets to try, in order. If the choice would be a guess, returns an error
/// that lists them.
pub(crate) fn find_sockets(target: Target) -> Result<Vec<PathBuf>, Failure> {
    find_in(Path::new(DEFAULT_CONFIG), Path::new(DEFAULT_SOCKET), target)
}

fn find_in(
    default_config: &Path,
    default_socket: &Path,
    target: Target,
) -> Result<Vec<PathBuf>, Failure> {
    let configs = list_configs(files::parent(default_config));
    let has_instances = configs.iter().any(|path| path != default_config);
    if target == Target::Offline || !has_instances || default_socket.exists() {
        return Ok(vec![default_socket.to_owned()]);
    }
    let (mut daemons, mut read_error) = (Vec::new(), None);
    for path in &configs {
        match read_daemon(path, default_socket) {
            Ok(daemon) => daemons.extend(daemon),
            Err(error) => read_error = read_error.or(Some(format!("{error:#}"))),
        }
    }
    // A stopped daemon goes last, because each failed attempt delays the command.
    daemons.sort_by_cached_key(|daemon| (!daemon.socket.exists(), daemon.socket.clone()));
    daemons.dedup_by(|a, b| a.socket == b.socket);
    if let Some(reason) = read_error
        .as_deref()
        .or_else(|| find_ambiguity(&daemons, target))
    {
        return Err(Failure::AmbiguousDaemon {
            why: reason.to_owned(),
            remedy: describe_choices(&daemons),
        });
    }
    if daemons.is_empty() {
        return Ok(vec![default_socket.to_owned()]);
    }
    Ok(daemons.into_iter().map(|daemon| daemon.socket).collect())
}

/// Returns help to append to an error about the configuration at `path`. It is empty unless that is
/// the default file, which is missing, and the host has others.
pub fn suggest_configs(path: &Path) -> String {
    let mut configs = list_configs(files::parent(path));
    if path != Path::new(DEFAULT_CONFIG) || path.exists() || configs.is_empty() {
        return String::new();
    }
    configs.sort();
    let flag = |path: &PathBuf| format!("\n    --config {}", path.display());
    let flags: String = configs.iter().map(flag).collect();
    format!("\n  help: choose one of this host's daemons:{flags}")
}

fn find_ambiguity(daemons: &[Daemon], target: Target) -> Option<&'static str> {
    let (first, others) = daemons.split_first()?;
    if others
        .iter()
        .any(|other| other.identity.cluster != first.identity.cluster)
    {
        return Some("they belong to different clusters");
    }
    (target == Target::OneMember && !others.is_empty())
        .then_some("this command applies to a single member")
}

fn describe_choices(daemons: &[Daemon]) -> String {
    let help = if daemons.is_empty() {
        "use sudo, or add `--endpoint unix:PATH` or `--endpoint URL --token-file FILE`"
    } else {
        "add one of these flags:"
    };
    let mut lines = vec![help.to_owned()];
    lines.extend(daemons.iter().map(
        |Daemon {
             socket, identity, ..
         }| {
            let DaemonIdentity { cluster, node } = identity;
            format!(
                "    --endpoint unix:{}  # {node} in cluster {cluster}",
                shell_quote(&socket.to_string_lossy())
            )
        },
    ));
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use std::fs;

    use serde_json::json;
    use tempfile::TempDir;

    use super::*;
    use crate::Cli;
    use crate::help::Detail;

    struct Host(TempDir);

    impl Host {
        /// Creates the files of a running daemon for each pair of node and cluster.
        fn with(members: &[(&str, &str)]) -> Self {
            let host = Self(TempDir::new().unwrap());
            for (node, cluster) in members {
                let (data_dir, socket) = (host.path(node), host.path(&format!("{node}.sock")));
                let config = format!(
                    "[node]\ndata_dir = '{}'\ncontrol_socket = '{}'",
                    data_dir.display(),
                    socket.display()
                );
                fs::write(host.path(&format!("{node}.toml")), config).unwrap();
                fs::create_dir(&data_dir).unwrap();
                let identity = json!({ "cluster": cluster, "node": node });
                fs::write(data_dir.join("member.json"), identity.to_string()).unwrap();
                fs::write(socket, "").unwrap();
            }
            host
        }

        fn path(&self, name: &str) -> PathBuf {
            self.0.path().join(name)
        }

        /// Returns the names of the daemons that `command` would contact.
        fn find(&self, command: &str) -> Result<Vec<String>, Failure> {
            let line = format!("aegis-updates {command}");
            let cli = Cli::parse_args(line.split(' ').map(Into::into).collect(), Detail::Common);
            let target = Target::of(&cli.unwrap().verb);
            let sockets = find_in(&self.path("config.toml"), &self.path("config.sock"), target)?;
            let names = sockets.iter().filter_map(|path| path.file_stem()?.to_str());
            Ok(names.map(str::to_owned).collect())
        }
    }

    #[test]
    fn members_of_one_cluster_are_used_with_stopped_ones_last() {
        let host = Host::with(&[("a", "prod"), ("b", "prod"), ("unjoined", "")]);
        fs::remove_file(host.path("unjoined/member.json")).unwrap();
        fs::write(host.path("notes.toml"), "key = 1").unwrap();
        assert_eq!(host.find("status").unwrap(), ["a", "b"]);
        fs::remove_file(host.path("a.sock")).unwrap();
        assert_eq!(host.find("status").unwrap(), ["b", "a"]);
    }

    #[test]
    fn command_for_a_stopped_cluster_does_not_go_to_another() {
        let host = Host::with(&[("config", "test"), ("a", "prod")]);
        assert_eq!(host.find("restart").unwrap(), ["config"]);
        fs::remove_file(host.path("config.sock")).unwrap();
        let error = host.find("restart").unwrap_err().to_string();
        assert!(error.contains("a.sock  # a in cluster prod"), "{error}");
        assert!(error.contains("config.sock"), "{error}");
        host.find("release keygen release.key").unwrap();
        host.find("journal verify export.jsonl").unwrap();
    }

    #[test]
    fn command_for_one_member_needs_a_choice() {
        let (one, two) = (
            Host::with(&[("a", "prod")]),
            Host::with(&[("a", "prod"), ("b", "prod")]),
        );
        for command in ["cluster moved c host:1", "cache get key", "journal verify"] {
            assert_eq!(one.find(command).unwrap(), ["a"]);
            assert!(
                two.find(command)
                    .unwrap_err()
                    .to_string()
                    .contains("single member")
            );
        }
    }

    #[test]
    fn unknown_membership_needs_a_choice() {
        for file in ["b.toml", "b/member.json"] {
            let host = Host::with(&[("a", "prod"), ("b", "prod")]);
            fs::write(host.path(file), "{").unwrap();
            let error = host.find("status").unwrap_err().to_string();
            assert!(error.contains(file) && error.contains("a.sock"), "{error}");
        }
    }
}
