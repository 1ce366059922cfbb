//! Recognizes the databases that have a profile in `deploy/`, and reads where they listen. All
//! functions block.

mod etcd_api;

use std::path::{Path, PathBuf};

use aegis_updates_host_os::files::read_text;
use aegis_updates_host_os::{Launch, launch_argument};
use aegis_updates_model::base::address::split_port;
use toml::{Table, Value};

use self::etcd_api::JsonApi;
use crate::config::check::host_is_local;

const ETCD: &str = include_str!("../../../../../../deploy/etcd/config.toml");
const ETCDCTL: &str = include_str!("../../../../../../deploy/etcd/etcdctl.toml");
const VALKEY: &str = include_str!("../../../../../../deploy/valkey/config.toml");
/// The database's address in the etcd profiles.
const EXAMPLE_URL: &str = "http://192.0.2.1:2379";

/// The profile for a running database.
pub(crate) struct Profile {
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
    pub(crate) fn detect(binary: &Path, title: &str, launch: &Launch) -> Option<Self> {
        let name = binary.file_name()?.to_str()?;
        // The name may end in a version.
        match name.trim_end_matches(|c: char| c.is_ascii_digit() || ".-_v".contains(c)) {
            "etcd" => Self::etcd(launch),
            // Some packages install the server as a link to this tool.
            "valkey-server" | "valkey-check-rdb" => Self::valkey(title, launch),
            _ => None,
        }
    }

    /// Returns the `[database.http]` table for the database at `url`, and adds the reason for that
    /// choice to `summary`. Sends a request to etcd.
    pub(crate) fn choose_probes(
        &self,
        url: &str,
        summary: &mut Vec<String>,
    ) -> anyhow::Result<Value> {
        if self.template != ETCD {
            return self.probes(self.template, url);
        }
        let api = etcd_api::detect(url, self.ca_file.as_deref());
        let (template, notes) = etcd_template(api, self.scheme == "https");
        summary.extend(notes);
        self.probes(&template, url)
    }

    fn probes(&self, template: &str, url: &str) -> anyhow::Result<Value> {
        let text = template.replace(EXAMPLE_URL, url);
        let text = text.replace(
            "http://{address}",
            &format!("{}://{{address}}", self.scheme),
        );
        let profile: Table = toml::from_str(&text)?;
        Ok(profile["database"]["http"].clone())
    }

    fn etcd(launch: &Launch) -> Option<Self> {
        let flag = |name: &str| {
            let variable = format!("ETCD_{}", name.to_uppercase().replace('-', "_"));
            launch_argument(&launch.arguments, &[format!("--{name}").as_str()])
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
        let uses_tls = url.scheme() == "https";
        let ca_file = setting("trusted-ca-file").filter(|_| uses_tls);
        Some(Self {
            template: ETCD,
            scheme: url.scheme().to_owned(),
            host: url.host_str()?.to_owned(),
            port: url.port_or_known_default()?,
            ca_file: ca_file.map(|path| launch.working_dir.join(path)),
            hides_launch: false,
            notes: vec!["It is etcd."],
        })
    }

    fn valkey(title: &str, launch: &Launch) -> Option<Self> {
        let path = launch.arguments.first().filter(|it| !it.starts_with('-'));
        let file = path.map(|path| read_file(launch, path)).unwrap_or_default();
        let setting = |name: &str| {
            launch_argument(&launch.arguments, &[format!("--{name}").as_str()])
                .or_else(|| values(&file, name, ' ').pop())
        };
        // The default title is `valkey-server HOST:PORT`.
        let in_title = title.split(' ').skip(1).find(|word| word.contains(':'));
        let (bind, port) = match in_title.map(split_port) {
            Some((host, port)) => (Some(host.to_owned()), Some(port?.to_string())),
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

/// Returns the profile that suits etcd's JSON API, and lines to show the user.
///
/// Older versions serve the JSON probes without a login even with user authentication. That profile
/// would fail the first update to a version that does not, so it needs proof that the API is open.
fn etcd_template(api: anyhow::Result<JsonApi>, uses_tls: bool) -> (String, Vec<String>) {
    let reason = match api {
        Ok(JsonApi::Open { prefix }) => return (ETCD.replace("/v3/", prefix), Vec::new()),
        Ok(JsonApi::NeedsLogin) => "User authentication is enabled".to_owned(),
        Ok(JsonApi::Disabled) => "Its JSON API is disabled".to_owned(),
        Err(why) => format!("Its JSON API could not be tested ({why:#})"),
    };
    let mut notes = vec![format!(
        "{reason}, so the probes run etcdctl. To give it a login, write ETCDCTL_USER=NAME:PASSWORD to a file with \
         mode 600, and set database.http.environment_file to its path. The etcd user needs the `root` role, \
         and a password needs TLS. etcdctl 3.3 also needs ETCDCTL_API=3."
    )];
    if uses_tls {
        notes.push(
            "For TLS, add ETCDCTL_CACERT to that file. If etcd requires a client certificate, also add \
             ETCDCTL_CERT and ETCDCTL_KEY, and set database.http.client_certificate."
                .to_owned(),
        );
    }
    (ETCDCTL.to_owned(), notes)
}

/// Whether only this machine can reach a server that listens on `host`.
pub(crate) fn is_loopback(host: &str) -> bool {
    host != "0.0.0.0" && host_is_local(&format!("{host}:0"))
}

fn read_file(launch: &Launch, path: &str) -> String {
    let path = Some(launch.working_dir.join(path)).filter(|path| path.is_file());
    path.and_then(|path| read_text(&path).ok())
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
    use aegis_updates_host_database::http::{Connection, Http};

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
    fn etcd_gets_the_json_probes_only_if_they_need_no_login() {
        let profile = detect("etcd", "", "").unwrap();
        for (api, expected) in [
            (Ok(JsonApi::Open { prefix: "/v3/" }), ETCD),
            (Ok(JsonApi::NeedsLogin), ETCDCTL),
            (Ok(JsonApi::Disabled), ETCDCTL),
            (Err(anyhow::anyhow!("timed out")), ETCDCTL),
        ] {
            let (template, _) = etcd_template(api, false);
            assert_eq!(template, expected);
            let settings = profile.probes(&template, "http://a:1").unwrap();
            Http::new(settings.try_into().unwrap(), Connection::default()).unwrap();
        }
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
                ETCD,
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
            let settings = profile.probes(template, &url).unwrap().try_into().unwrap();
            Http::new(settings, Connection::default()).unwrap();
        }
        assert!(detect("etcdctl", "", "").is_none());
    }
}
