//! Finds the databases that are running on this host, and describes each as seen through `/proc`.
//! All functions block.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use aegis_updates_host_database::aegis::CommandLine;
use aegis_updates_host_managers::{DetectedManager, detect_manager};
use aegis_updates_host_os::{Launch, proc};
use anyhow::{Context as _, bail};

use super::http;
use super::profile::{Profile, is_loopback};
use crate::config::Config;
use crate::daemon::host;

/// The name of the database's binary, and its default port.
const BINARY_NAME: &str = "aegis-server";
const DEFAULT_PORT: u16 = 9090;
const HEALTH_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) struct RunningDatabase {
    pub pid: u32,
    /// The file that it is executing, with all symbolic links resolved.
    pub binary: PathBuf,
    pub port: u16,
    /// The address that it listens on. `None` if it listens on all addresses, or is Aegis on loopback.
    pub host: Option<String>,
    /// Whether other hosts can reach it.
    pub is_exposed: bool,
    pub launch: Launch,
    pub manager: DetectedManager,
    /// `None` for Aegis and for an unknown database.
    pub profile: Option<Profile>,
}

/// A symbolic link through which the database was started, and whose target has a version in its
/// name.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct VersionLink {
    pub link: PathBuf,
    /// The binary's path through the link. It equals `link` if that points to the binary itself.
    pub program: PathBuf,
}

/// Finds the database that listens on `port`. Without a port, finds all Aegis servers by their
/// binary's name, or else all databases that have a profile, or else the one on the default port.
/// They are sorted by port.
pub(crate) fn find_databases(port: Option<u16>) -> anyhow::Result<Vec<RunningDatabase>> {
    const UNREADABLE: &str = "failed to read /proc";
    let mut pids = Vec::new();
    if port.is_none() {
        pids = proc::processes().context(UNREADABLE)?;
        pids.retain(|pid| has_database_name(*pid));
        if pids.is_empty() {
            pids = proc::processes().context(UNREADABLE)?;
            pids.retain(|pid| serves_with_profile(*pid));
        }
    }
    if pids.is_empty() {
        pids.extend(
            proc::listening(port.unwrap_or(DEFAULT_PORT))
                .context(UNREADABLE)?
                .pid,
        );
    }
    let mut databases: Vec<_> = pids
        .into_iter()
        .filter_map(|pid| RunningDatabase::read(pid, port))
        .collect();
    // A process that is about to fail because its port is taken is not a node.
    let ports = Vec::from_iter(databases.iter().filter(|it| it.listens()).map(|it| it.port));
    databases.retain(|it| it.listens() || !ports.contains(&it.port));
    databases.sort_by_key(|database| database.port);
    match port {
        _ if !databases.is_empty() => Ok(databases),
        Some(port) => bail!(
            "found no process listening on port {port}; if it belongs to another user, run as root"
        ),
        None => bail!(
            "found no {BINARY_NAME} process, and no process visible to this user listens on port {DEFAULT_PORT}; \
             specify the database's port with --port"
        ),
    }
}

/// Returns whether the process executes the database's binary, or was started through a link of
/// that name.
fn has_database_name(pid: u32) -> bool {
    let paths = [proc::executable_path(pid), started_as(pid)];
    paths
        .into_iter()
        .flatten()
        .any(|path| path.ends_with(BINARY_NAME))
}

fn detect_profile(pid: u32) -> Option<Profile> {
    let (binary, words) = (proc::executable_path(pid)?, proc::command_line(pid)?);
    Profile::detect(&binary, words.first()?, &Launch::from_pid(pid)?)
}

/// Requires the process to listen, which excludes a child that Valkey forked to save its data.
fn serves_with_profile(pid: u32) -> bool {
    let listening = detect_profile(pid).and_then(|profile| proc::listening(profile.port).ok());
    listening.is_some_and(|listening| listening.pid == Some(pid))
}

/// Returns the path by which the process was started, if that leads to the file it is executing.
fn started_as(pid: u32) -> Option<PathBuf> {
    let working_dir = std::fs::read_link(format!("/proc/{pid}/cwd")).ok()?;
    let path: PathBuf = working_dir
        .join(proc::command_line(pid)?.first()?)
        .components()
        .collect();
    (path.canonicalize().ok()? == proc::executable_path(pid)?).then_some(path)
}

impl RunningDatabase {
    /// Returns `None` if the process has exited or this user may not inspect it.
    pub(crate) fn read(pid: u32, port: Option<u16>) -> Option<Self> {
        let launch = Launch::from_pid(pid)?;
        if let Some(profile) = detect_profile(pid) {
            return Some(Self {
                pid,
                binary: proc::executable_path(pid)?,
                port: profile.port,
                is_exposed: !is_loopback(&profile.host),
                host: Some(profile.host.clone()).filter(|host| host != "0.0.0.0"),
                launch,
                manager: detect_manager(pid),
                profile: Some(profile),
            });
        }
        let port_argument = CommandLine::of(&launch)
            .port
            .and_then(|port| port.parse().ok());
        let ip = bound_ip(&launch.arguments);
        Some(Self {
            pid,
            binary: proc::executable_path(pid)?,
            port: port.or(port_argument).unwrap_or(DEFAULT_PORT),
            is_exposed: !ip.is_loopback(),
            host: url_host(ip),
            launch,
            manager: detect_manager(pid),
            profile: None,
        })
    }

    fn listens(&self) -> bool {
        proc::listens_on(self.pid, self.port)
    }

    /// Recognizes Aegis by its name or flags, or else by its health response.
    pub(crate) fn is_aegis(&self) -> bool {
        let name = self
            .binary
            .file_name()
            .unwrap_or_default()
            .to_string_lossy();
        name.starts_with(BINARY_NAME)
            || has_database_name(self.pid)
            || self.tls_certificate().is_some()
            || http::get(self.address(), "/health", HEALTH_TIMEOUT).is_ok_and(|(_, body)| {
                let body = String::from_utf8_lossy(&body);
                body.contains("\"status\"") && body.contains("\"version\"")
            })
    }

    /// Returns the address that it listens on if it is Aegis.
    pub(super) fn address(&self) -> SocketAddr {
        SocketAddr::new(bound_ip(&self.launch.arguments), self.port)
    }

    /// Returns whether `path` leads to the file that the database is executing.
    pub(crate) fn runs(&self, path: &Path) -> bool {
        path == self.binary || path.canonicalize().is_ok_and(|path| path == self.binary)
    }

    pub(super) fn user(&self) -> u32 {
        self.launch.owner.as_ref().map_or(0, |owner| owner.user)
    }

    /// Returns the name of its user, or else the ID.
    pub(super) fn user_name(&self) -> String {
        let id = self.user().to_string();
        match std::process::Command::new("id")
            .args(["-nu", "--", &id])
            .output()
        {
            Ok(output) if output.status.success() => {
                String::from_utf8_lossy(&output.stdout).trim().to_owned()
            }
            _ => id,
        }
    }

    /// Returns whether it has the configured service or user. Any process can have a node's port
    /// and binary.
    pub(super) fn is_started_as(&self, config: &Config) -> bool {
        if let Some(service) = host::configured_service(&config.database) {
            return service.is(&self.manager);
        }
        let user = config.database.user.as_deref().unwrap_or("0");
        user == self.user().to_string() || user == self.user_name()
    }

    pub(crate) fn data_dir(&self) -> Option<PathBuf> {
        let directory = CommandLine::of(&self.launch).data_dir?;
        Some(self.launch.working_dir.join(directory))
    }

    /// Returns the certificate to trust, if the database serves HTTPS.
    pub(crate) fn tls_certificate(&self) -> Option<PathBuf> {
        match &self.profile {
            Some(profile) => profile.ca_file.clone(),
            None => tls_certificate(&self.launch),
        }
    }

    pub(crate) fn version_link(&self) -> Option<VersionLink> {
        version_link(started_as(self.pid)?)
    }

    /// Describes the process and its manager, as lines to show the user.
    pub(crate) fn describe(&self) -> Vec<String> {
        let (program, port) = (self.binary.display(), self.port);
        vec![
            format!("Found {program} (PID {}) on port {port}.", self.pid),
            self.manager.describe(),
        ]
    }
}

/// Reads the certificate's path as `aegis-server` does: from `--tls-cert`, or else from
/// `AEGIS_TLS_CERT`, relative to its working directory.
fn tls_certificate(launch: &Launch) -> Option<PathBuf> {
    let from_environment = || launch.environment.get("AEGIS_TLS_CERT").cloned();
    let line = CommandLine::of(launch);
    let path = line.tls_certificate.or_else(from_environment)?;
    line.uses_tls.then(|| launch.working_dir.join(path))
}

/// Finds the innermost link in `program` whose target is named like `db-1.2` or `1.2.0/db`.
fn version_link(program: PathBuf) -> Option<VersionLink> {
    let has_version = |path: &Path| {
        let bytes = path.as_os_str().as_encoded_bytes();
        bytes
            .windows(3)
            .any(|three| three[0].is_ascii_digit() && three[1] == b'.' && three[2].is_ascii_digit())
    };
    let mut candidates = program.ancestors();
    let link = candidates.find(|path| path.read_link().is_ok_and(|target| has_version(&target)))?;
    Some(VersionLink {
        link: link.to_owned(),
        program,
    })
}

/// Returns the address that Aegis listens on. It ignores a `--host` that is a name, or an IPv6 address
/// without brackets.
pub(super) fn bound_ip(arguments: &[String]) -> IpAddr {
    let host = CommandLine::parse(arguments).host;
    host.unwrap_or(Ipv4Addr::LOCALHOST.into())
}

/// Returns `ip` as the host of a URL, or `None` if the default, 127.0.0.1, reaches it.
fn url_host(ip: IpAddr) -> Option<String> {
    match ip {
        _ if ip.is_unspecified() || ip == Ipv4Addr::LOCALHOST => None,
        IpAddr::V4(ip) => Some(ip.to_string()),
        IpAddr::V6(ip) => Some(format!("[{ip}]")),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn host_is_the_address_that_aegis_binds() {
        for (value, host, is_exposed) in [
            ("0.0.0.0", None, true),
            ("[::]", None, true),
            ("::", None, false),
            ("db1", None, false),
            ("[::1]", Some("[::1]"), false),
            ("127.0.0.2", Some("127.0.0.2"), false),
            ("10.0.0.1", Some("10.0.0.1"), true),
        ] {
            let ip = bound_ip(&["--host".to_owned(), value.to_owned()]);
            assert_eq!(url_host(ip).as_deref(), host, "{value}");
            assert_eq!(!ip.is_loopback(), is_exposed, "{value}");
        }
    }

    #[test]
    fn certificate_comes_from_the_flag_or_the_environment() {
        let certificate = |arguments: &str, variable: Option<&str>| {
            let variable = variable.map(|path| ("AEGIS_TLS_CERT".to_owned(), path.to_owned()));
            tls_certificate(&Launch {
                arguments: arguments.split(' ').map(str::to_owned).collect(),
                environment: variable.into_iter().collect(),
                working_dir: "/srv".into(),
                owner: None,
                limits: Default::default(),
            })
        };
        assert_eq!(
            certificate("--tls", Some("/etc/a.pem")),
            Some("/etc/a.pem".into())
        );
        assert_eq!(
            certificate("--tls --tls-cert b.pem", Some("/etc/a.pem")),
            Some("/srv/b.pem".into())
        );
        assert_eq!(certificate("--port 1", Some("/etc/a.pem")), None);
    }

    #[test]
    fn only_a_link_to_a_versioned_name_selects_the_release() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name);
        for (link, target) in [("db", "db-1.0.0"), ("current", "1.0.0"), ("bin", "usr/bin")] {
            symlink(target, path(link)).unwrap();
        }
        let link_of = |program| version_link(path(program)).map(|found| found.link);
        assert_eq!(link_of("db"), Some(path("db")));
        assert_eq!(link_of("current/db"), Some(path("current")));
        assert_eq!(link_of("bin/db"), None);
    }
}
