//! The host's `[origins]` configuration: the proxy, CA certificates and request headers for release
//! downloads, and the host's own policy for releases.
//!
//! The network settings apply only to origins (release servers). They are never used for
//! connections to the database or to other members.

use std::fmt;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};

use aegis_updates_http_client::{TlsTrust, TrustedCertificates};
use aegis_updates_model::base::address::redact_url;
use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::plans::origins::Origins;
use hyper_util::client::proxy::matcher::Matcher;
use reqwest::header::{HeaderMap, HeaderName, HeaderValue};
use reqwest::{ClientBuilder, NoProxy, Proxy};
use serde::{Deserialize, Serialize};
use url::Url;

use crate::binary::Error;

/// The `[origins]` section of the configuration. The files that it names are read again for each
/// download.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct FetchConfig {
    /// Proxy URL, as `http://user:password@host:port`. Defaults to `HTTPS_PROXY`, `HTTP_PROXY` or
    /// `ALL_PROXY`. `NO_PROXY` applies in both cases.
    pub proxy: Option<String>,
    /// Certificates to trust in addition to the system's CAs: an origin's own certificate or its
    /// issuer's.
    pub ca_file: Option<PathBuf>,
    /// A file of `https://host/ Name: value` lines. Each header is sent only to the host on its
    /// line.
    pub headers_file: Option<PathBuf>,
    /// Allows unsigned releases on this host, even if the cluster trusts a release repository.
    pub allow_unsigned: bool,
    /// Public key files of the builders that reproduce releases from source.
    pub builders: Vec<PathBuf>,
    /// How many of the `builders` must have certified a release. Defaults to all of them.
    pub builders_needed: Option<NonZeroUsize>,
    /// Public key files of verifiers. One of them must attest that a release was built in a trusted
    /// execution environment.
    pub tee_verifiers: Vec<PathBuf>,
    /// A file that lists the digests of the binaries that you built yourself, in `sha256sum`
    /// format. This host runs no other signed release.
    pub rebuilt: Option<PathBuf>,
    /// How many previous binaries this host keeps for rollbacks. Defaults to 4.
    pub releases_kept: Option<NonZeroUsize>,
    /// If `false`, this host does not serve releases to other members. It still fetches releases
    /// from them.
    pub shares: Option<bool>,
    /// How often the leader polls the release repository for new releases. Defaults to 5 minutes.
    pub look_every: Option<Millis>,
}

/// The effective proxy for each URL scheme. An empty string means no proxy.
pub struct Proxies {
    http: String,
    https: String,
    /// Comma-separated hosts that bypass the proxy.
    no_proxy: String,
}

/// A secret request header, and the URLs that it may be sent to.
#[derive(Clone)]
pub struct ScopedHeader {
    scope: Origins,
    name: HeaderName,
    value: HeaderValue,
}

impl FetchConfig {
    /// Removes the password from the proxy URL, so that the configuration can be displayed.
    pub fn hide_secrets(&mut self) {
        self.proxy = self.proxy.as_deref().map(redact_url);
    }

    /// Resolves the proxies from the configuration and the environment. `variable` looks up an
    /// environment variable.
    pub fn proxies(&self, lookup_env: impl Fn(&str) -> Option<String>) -> Proxies {
        let env_var =
            |name: &str| lookup_env(name).or_else(|| lookup_env(&name.to_ascii_lowercase()));
        let proxy_for = |name| {
            let proxy = self.proxy.clone().or_else(|| env_var(name));
            proxy.or_else(|| env_var("ALL_PROXY")).unwrap_or_default()
        };
        Proxies {
            http: proxy_for("HTTP_PROXY"),
            https: proxy_for("HTTPS_PROXY"),
            // A proxy cannot reach this host's loopback addresses.
            no_proxy: format!(
                "localhost,127.0.0.0/8,::1,{}",
                env_var("NO_PROXY").unwrap_or_default()
            ),
        }
    }

    /// Returns the certificates to trust for HTTPS origins.
    pub fn trust(&self) -> Result<TlsTrust, Error> {
        let Some(path) = &self.ca_file else {
            return Ok(TlsTrust::System);
        };
        let invalid = |why| invalid("ca_file", format!("{}: {why}", path.display()));
        let pem = aegis_updates_host_os::files::read_pem(path)
            .map(String::into_bytes)
            .map_err(|error| invalid(error.to_string()))?;
        Ok(TlsTrust::Custom(
            TrustedCertificates::with_system_roots(&pem)
                .map_err(|error| invalid(error.to_string()))?,
        ))
    }

    /// Reads and parses `headers_file`.
    pub fn headers(&self) -> Result<Vec<ScopedHeader>, Error> {
        let Some(path) = &self.headers_file else {
            return Ok(Vec::new());
        };
        read_headers(path)
    }
}

impl Proxies {
    /// Adds the proxies to an HTTP client builder.
    pub fn apply(&self, mut builder: ClientBuilder) -> Result<ClientBuilder, Error> {
        type ProxyConstructor = fn(&str) -> reqwest::Result<Proxy>;
        let http: ProxyConstructor = |address| Proxy::http(address);
        let https: ProxyConstructor = |address| Proxy::https(address);
        let schemes = [(http, &self.http), (https, &self.https)];
        for (new_proxy, address) in schemes
            .into_iter()
            .filter(|(_, address)| !address.is_empty())
        {
            // reqwest rejects an unsupported scheme only later, without naming the setting.
            let is_supported = Matcher::builder().all(address).build_strict().is_ok();
            let proxy = new_proxy(address).ok().filter(|_| is_supported).ok_or_else(|| {
                let why = "the proxy address (from this setting or HTTPS_PROXY) must have the form http://host:port";
                invalid("proxy", why.to_owned())
            })?;
            builder = builder.proxy(proxy.no_proxy(NoProxy::from_string(&self.no_proxy)));
        }
        Ok(builder)
    }

    /// Returns the `host:port` of the proxy for `url`, or `None` for a direct connection.
    pub fn for_url(&self, url: &Url) -> Option<String> {
        let rules = Matcher::builder();
        let rules = rules.http(&self.http).https(&self.https).no(&self.no_proxy);
        let proxy = rules.build_lossy().intercept(&url.as_str().parse().ok()?)?;
        Some(proxy.uri().authority()?.to_string())
    }
}

/// Omits the proxy URL, which may contain a password.
impl fmt::Debug for FetchConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FetchConfig")
            .field("ca_file", &self.ca_file)
            .field("headers_file", &self.headers_file)
            .field("allow_unsigned", &self.allow_unsigned)
            .field("builders", &self.builders)
            .field("builders_needed", &self.builders_needed)
            .field("tee_verifiers", &self.tee_verifiers)
            .field("rebuilt", &self.rebuilt)
            .field("releases_kept", &self.releases_kept)
            .field("shares", &self.shares)
            .field("look_every", &self.look_every)
            .finish_non_exhaustive()
    }
}

/// Selects the headers that may be sent to `url`. Called again for each redirect target.
pub(crate) fn headers_for(headers: &[ScopedHeader], url: &Url) -> HeaderMap {
    let matching = headers.iter().filter(|header| header.scope.covers(url));
    matching
        .map(|header| (header.name.clone(), header.value.clone()))
        .collect()
}

/// Parses the headers file.
fn read_headers(path: &Path) -> Result<Vec<ScopedHeader>, Error> {
    let fail = |why: String| invalid("headers_file", format!("{}{why}", path.display()));
    let text = aegis_updates_host_os::files::read_text(path)
        .map_err(|error| fail(format!(": {error}")))?;
    let lines = (1..).zip(text.lines().map(str::trim));
    let lines = lines.filter(|(_, line)| !line.is_empty() && !line.starts_with('#'));
    lines
        .map(|(number, line)| {
            // Do not quote the line in the error, because it contains a secret.
            header(line).ok_or_else(|| {
                fail(format!(
                    ", line {number}: expected `https://host/ Name: value`"
                ))
            })
        })
        .collect()
}

/// Parses one `https://host/ Name: value` line.
fn header(line: &str) -> Option<ScopedHeader> {
    let (url_prefix, header) = line.split_once(char::is_whitespace)?;
    let (name, value) = header.split_once(':')?;
    // Reject a bare scheme such as `https://`, which would send the secret to every host.
    let scope = Origins::parse([url_prefix])
        .ok()
        .filter(|_| !url_prefix.ends_with("://"))?;
    let mut value = HeaderValue::from_bytes(value.trim().as_bytes()).ok()?;
    value.set_sensitive(true);
    let name = name.trim().parse().ok()?;
    Some(ScopedHeader { scope, name, value })
}

fn invalid(key: &'static str, why: String) -> Error {
    Error::InvalidConfig { key, why }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resolve_proxy(
        config: &FetchConfig,
        variables: &[(&str, &str)],
        url: &str,
    ) -> Option<String> {
        let lookup_env = |name: &str| {
            let entry = variables.iter().find(|(entry, _)| *entry == name);
            entry.map(|(_, value)| (*value).to_owned())
        };
        let url = Url::parse(url).unwrap();
        config.proxies(lookup_env).for_url(&url)
    }

    #[test]
    fn unsupported_proxy_scheme_is_an_invalid_setting() {
        let apply = |address: &str| {
            let proxies = FetchConfig::default()
                .proxies(|name| (name == "https_proxy").then(|| address.to_owned()));
            proxies.apply(ClientBuilder::new()).map(drop)
        };
        assert!(apply("proxy.example:3128").is_ok());
        let refused = apply("htp://proxy.example:3128");
        assert!(matches!(
            refused,
            Err(Error::InvalidConfig { key: "proxy", .. })
        ));
    }

    #[test]
    fn header_value_may_be_any_text() {
        let parsed = header("https://releases.example/ X-Team: Büro").unwrap();
        assert_eq!(parsed.value.as_bytes(), "Büro".as_bytes());
    }

    #[test]
    fn configured_proxy_overrides_the_environment() {
        let unconfigured = FetchConfig::default();
        // In these tests, `horse` stands for a secret.
        let configured = FetchConfig {
            proxy: Some("http://u:horse@own:3128".to_owned()),
            ..FetchConfig::default()
        };
        let environment = [
            ("https_proxy", "http://usual:8080"),
            ("NO_PROXY", "near.example"),
        ];
        let origin = "https://releases.example/a";
        assert_eq!(resolve_proxy(&unconfigured, &[], origin), None);
        assert_eq!(
            resolve_proxy(&unconfigured, &environment, origin).as_deref(),
            Some("usual:8080")
        );
        assert_eq!(
            resolve_proxy(&configured, &environment, origin).as_deref(),
            Some("own:3128")
        );
        for direct in [
            "https://near.example/a",
            "https://127.0.0.1:1/a",
            "http://localhost/a",
        ] {
            assert_eq!(
                resolve_proxy(&configured, &environment, direct),
                None,
                "{direct}"
            );
        }
        assert_eq!(
            resolve_proxy(&unconfigured, &environment, "http://releases.example/a"),
            None
        );
    }

    #[test]
    fn header_is_sent_only_to_its_host() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("headers");
        let config = FetchConfig {
            headers_file: Some(path.clone()),
            ..FetchConfig::default()
        };
        let text = "# GitLab\n\nhttps://gitlab.example/ PRIVATE-TOKEN: horse\r\n";
        std::fs::write(&path, text).unwrap();
        let headers = config.headers().unwrap();
        let count = |url| headers_for(&headers, &Url::parse(url).unwrap()).len();
        assert_eq!(count("https://gitlab.example/a"), 1);
        assert_eq!(count("https://assets.example/a"), 0);
        assert_eq!(count("http://gitlab.example/a"), 0);
        for bad in ["https:// Token: horse", "Token: horse", "https://a/ horse"] {
            std::fs::write(&path, format!("\n{bad}\n")).unwrap();
            let text = config.headers().err().unwrap().to_string();
            assert!(text.contains("line 2") && !text.contains("horse"), "{text}");
        }
    }
}
