//! Recognizes the databases that have a profile in `deploy/`, and reads where they listen. All
//! functions block.

use std::path::{Path, PathBuf};

use aegis_updates_host::process::launch::{Launch, argument};
use toml::{Table, Value};

use crate::config::check::host_is_local;

const ETCD: &str = include_str!("../../../../../deploy/etcd/config.toml");
const ETCDCTL: &str = include_str!("../../../../../deploy/etcd/etcdctl.toml");
const VALKEY: &str = include_str!("../../../../../deploy/valkey/config.toml");
/// The database's address in the etcd profiles.
const EXAMPLE_URL: &str = "http://192.0.2.1:2379";

/// The profile for a running database.
pub struct Profile {
    template: &'static str,
    pub scheme: String,
    pub host: String,
    pub port: u16,
    pub ca_file: Option<PathBuf>,
    /// The process has overwritten its arguments and environment with a title.
    pub hides_launch: bool,
    /// Lines to show the user.
    pub notes: Vec<&'static str>,
}

impl Profile {
    /// `title` is the first word of the process's command line.
    pub fn detect(binary: &Path, title: &str, launch: &Launch) -> Option<Self> {
        let name = binary.file_name()?.to_str()?;
        // The name may end in a version.
        match name.trim_end_matches(|c: char| c.is_ascii_digit() || ".-_v".contains(c)) {
            "etcd" => Self::etcd(launch),
            // Some packages install the server as a link to this tool.
            "valkey-server" | "valkey-check-rdb" => Self::valkey(title, launch),
            _ => None,
        }
    }

    /// Returns the `[database.http]` table for the database at `url`.
    pub fn probes(&self, url: &str) -> Result<Value, String> {
        let text = self.template.replace(EXAMPLE_URL, url);
        let text = text.replace(
            "http://{address}",
            &format!("{}://{{address}}", self.scheme),
        );
        let profile: Table = toml::from_str(&text).map_err(|error| error.to_string())?;
        Ok(profile["database"]["http"].clone())
    }

    fn etcd(launch: &Launch) -> Option<Self> {
        let flag = |name: &str| {
            let variable = format!("ETCD_{}", name.to_uppercase().replace('-', "_"));
            argument(&launch.arguments, &[format!("--{name}").as_str()])
                .or_else(|| launch.environment.get(&variable).cloned())
        };
        // With a file, etcd ignores its flags and variables.
        let file = flag("config-file").map(|path| read_file(launch, &path));
        let setting = |name: &str| match &file {
            Some(text) => values(text, name, ':').into_iter().next(),
            None => flag(name),
        };
        let urls = setting("advertise-client-urls");
        let urls = urls.as_deref().unwrap_or("http://127.0.0.1:2379");
        let url = url::Url::parse(urls.split(',').next()?).ok()?;
        let has_gateway = setting("enable-grpc-gateway").map_or(file.is_none(), |it| it != "false");
        let (template, note) = if has_gateway {
            (
                ETCD,
                "It is etcd. If it is older than 3.4, replace /v3/ with /v3beta/ in the configuration.",
            )
        } else {
            (
                ETCDCTL,
                "It is etcd without its JSON API, so the probes run etcdctl. If that needs a login or \
                       certificates, put its ETCDCTL_ variables in database.http.environment_file.",
            )
        };
        let uses_tls = url.scheme() == "https";
        let tls_note = "If it requires a client certificate, set database.http.client_certificate.";
        let ca_file = setting("trusted-ca-file").filter(|_| uses_tls);
        Some(Self {
            template,
            scheme: url.scheme().to_owned(),
            host: url.host_str()?.to_owned(),
            port: url.port_or_known_default()?,
            ca_file: ca_file.map(|path| launch.working_dir.join(path)),
            hides_launch: false,
            notes: [note]
                .into_iter()
                .chain(uses_tls.then_some(tls_note))
                .collect(),
        })
    }

    fn valkey(title: &str, launch: &Launch) -> Option<Self> {
        let path = launch.arguments.first().filter(|it| !it.starts_with('-'));
        let file = path.map(|path| read_file(launch, path)).unwrap_or_default();
        let setting = |name: &str| {
            argument(&launch.arguments, &[format!("--{name}").as_str()])
                .or_else(|| values(&file, name, ' ').pop())
        };
        // The default title is `valkey-server HOST:PORT`.
        let in_title = title
            .split(' ')
            .skip(1)
            .find_map(|word| word.rsplit_once(':'));
        let (bind, port) = match in_title {
            Some((host, port)) => (Some(host.to_owned()), Some(port.to_owned())),
            None => (setting("bind"), setting("port")),
        };
        let hosts = bind.as_deref().unwrap_or("*").split_whitespace();
        let hosts = hosts.map(|host| match host.trim_start_matches('-') {
            "*" | "::*" | "::" => "0.0.0.0".to_owned(),
            host if host.contains(':') => format!("[{host}]"),
            host => host.to_owned(),
        });
        let host = hosts.min_by_key(|host| is_loopback(host))?;
        let mut notes = vec![
            "It is Valkey. If it needs a password, put VALKEYCLI_AUTH in database.http.environment_file.",
        ];
        if setting("aclfile").is_none() {
            notes.push(
                "warning: unless Valkey has an `aclfile`, 9.1 writes users into its configuration file that 9.0 \
                 cannot read, and a rollback fails. See docs/guides/other-databases.md.",
            );
        }
        Some(Self {
            template: VALKEY,
            scheme: "tcp".to_owned(),
            host,
            port: port.as_deref().unwrap_or("6379").parse().ok()?,
            ca_file: None,
            hides_launch: in_title.is_some(),
            notes,
        })
    }
}

/// Whether only this machine can reach a server that listens on `host`.
pub fn is_loopback(host: &str) -> bool {
    host != "0.0.0.0" && host_is_local(&format!("{host}:0"))
}

fn read_file(launch: &Launch, path: &str) -> String {
    let path = Some(launch.working_dir.join(path)).filter(|path| path.is_file());
    path.and_then(|path| std::fs::read_to_string(path).ok())
        .unwrap_or_default()
}

/// Returns the unquoted value of each line that sets `name`.
fn values(text: &str, name: &str, separator: char) -> Vec<String> {
    let found = text.lines().filter_map(|line| {
        let value = line.trim().strip_prefix(name)?.strip_prefix(separator)?;
        let value = value.split(" #").next()?.trim().trim_matches(['"', '\'']);
        (!value.is_empty()).then(|| value.to_owned())
    });
    found.collect()
}

#[cfg(test)]
mod tests {
    use aegis_updates_host::adapter::http::{Connection, Http};

    use super::*;

    fn detect(title: &str, arguments: &str, file: &str) -> Option<Profile> {
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join("file"), file).unwrap();
        let launch = Launch {
            arguments: arguments.split_whitespace().map(str::to_owned).collect(),
            environment: Default::default(),
            working_dir: directory.path().to_owned(),
            owner: None,
            limits: Default::default(),
        };
        Profile::detect(Path::new(title.split(' ').next()?), title, &launch)
    }

    #[test]
    fn detects_the_address_and_a_valid_profile() {
        for (title, arguments, file, template, expected) in [
            (
                "etcd-v3.4.16",
                "--advertise-client-urls=http://a:1,http://b:2",
                "",
                ETCD,
                "http://a:1",
            ),
            (
                "etcd",
                "--config-file file",
                "advertise-client-urls: 'http://a:1'",
                ETCDCTL,
                "http://a:1",
            ),
            ("valkey-server *:7", "", "", VALKEY, "tcp://0.0.0.0:7"),
            (
                "valkey-server",
                "file",
                "bind -::1 192.0.2.1\nport 7",
                VALKEY,
                "tcp://192.0.2.1:7",
            ),
        ] {
            let profile = detect(title, arguments, file).unwrap();
            let url = format!("{}://{}:{}", profile.scheme, profile.host, profile.port);
            assert_eq!((profile.template, url.as_str()), (template, expected));
            let settings = profile.probes(&url).unwrap().try_into().unwrap();
            Http::new(settings, Connection::default()).unwrap();
        }
        assert!(detect("etcdctl", "", "").is_none());
    }
}
