//! How this host reaches origins: by which proxy, whom it trusts there, and with which headers. All of it is for
//! origins alone: neither the database nor another member ever meets it.

use std::fmt;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};

use aegis_updates_core::base::address::without_secrets;
use aegis_updates_core::base::duration::Millis;
use aegis_updates_core::plans::origins::Origins;
use aegis_updates_http_client::{Named, Trust};
use hyper_util::client::proxy::matcher::Matcher;
use reqwest::header::{HeaderMap, HeaderName, HeaderValue};
use reqwest::{ClientBuilder, NoProxy, Proxy};
use serde::{Deserialize, Serialize};
use url::Url;

use crate::binary::Error;

/// As configured. What the files hold is read anew for each download.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Reach {
    /// `http://user:password@host:port`. Absent: as `HTTPS_PROXY`, `HTTP_PROXY` and `ALL_PROXY` say. `NO_PROXY` counts
    /// in either case.
    pub proxy: Option<String>,
    /// Certificates to trust beside the system's authorities: an origin's own, or that of who signed it.
    pub ca_file: Option<PathBuf>,
    /// Lines of `https://host/ Name: value`; a header is sent to its own host and no other.
    pub headers_file: Option<PathBuf>,
    /// This host also runs releases that nobody signed, though the cluster trusts a release repository.
    pub allow_unsigned: bool,
    /// Files with the public keys of those who build releases from their source.
    pub builders: Vec<PathBuf>,
    /// Of so many of them a release needs the certificate; all where absent.
    pub builders_needed: Option<NonZeroUsize>,
    /// Files with the public keys of those who verify that a release was built in a trusted execution environment: one of
    /// them must say so.
    pub tee_verifiers: Vec<PathBuf>,
    /// A file with the digests of the programs that you built yourself, as `sha256sum` prints them: no other signed release
    /// runs here.
    pub rebuilt: Option<PathBuf>,
    /// So many earlier programs stay on this host, each for a way back to it; 4 where absent.
    pub releases_kept: Option<NonZeroUsize>,
    /// `false`: this host sends releases to no other, whatever it has. It still takes them from the others.
    pub shares: Option<bool>,
    /// How often the leader asks the release repository what is new; 5m where absent.
    pub look_every: Option<Millis>,
}

/// Which origins are asked by which proxy.
pub struct Proxies {
    http: String,
    https: String,
    /// Hosts that are asked without one.
    direct: String,
}

/// A secret, and whose it is.
#[derive(Clone)]
pub struct Header {
    of: Origins,
    name: HeaderName,
    value: HeaderValue,
}

impl Reach {
    pub fn hide_secrets(&mut self) {
        self.proxy = self.proxy.as_deref().map(without_secrets);
    }

    /// `variable`: the environment's.
    pub fn proxies(&self, variable: impl Fn(&str) -> Option<String>) -> Proxies {
        let said = |name: &str| variable(name).or_else(|| variable(&name.to_ascii_lowercase()));
        let proxy_for = |name| {
            let proxy = self.proxy.clone().or_else(|| said(name));
            proxy.or_else(|| said("ALL_PROXY")).unwrap_or_default()
        };
        Proxies {
            http: proxy_for("HTTP_PROXY"),
            https: proxy_for("HTTPS_PROXY"),
            // No proxy leads back to this host.
            direct: format!(
                "localhost,127.0.0.0/8,::1,{}",
                said("NO_PROXY").unwrap_or_default()
            ),
        }
    }

    pub fn trust(&self) -> Result<Trust, Error> {
        let Some(path) = &self.ca_file else {
            return Ok(Trust::System);
        };
        let refused = |why| refused("ca_file", format!("{}: {why}", path.display()));
        let pem = std::fs::read(path).map_err(|error| refused(error.to_string()))?;
        Ok(Trust::Named(Named::beside_system(&pem).map_err(refused)?))
    }

    pub fn headers(&self) -> Result<Vec<Header>, Error> {
        let Some(path) = &self.headers_file else {
            return Ok(Vec::new());
        };
        read_headers(path)
            .map_err(|why| refused("headers_file", format!("{}{why}", path.display())))
    }
}

impl Proxies {
    pub fn apply(&self, mut builder: ClientBuilder) -> Result<ClientBuilder, Error> {
        type Make = fn(&str) -> reqwest::Result<Proxy>;
        let http: Make = |address| Proxy::http(address);
        let https: Make = |address| Proxy::https(address);
        let both = [(http, &self.http), (https, &self.https)];
        for (make, address) in both.into_iter().filter(|(_, address)| !address.is_empty()) {
            let proxy = make(address).map_err(|_| {
                let why = "the proxy address (from this setting or HTTPS_PROXY) must have the form http://host:port";
                refused("proxy", why.to_owned())
            })?;
            builder = builder.proxy(proxy.no_proxy(NoProxy::from_string(&self.direct)));
        }
        Ok(builder)
    }

    /// `host:port` of the proxy by which this URL is asked.
    pub fn towards(&self, url: &Url) -> Option<String> {
        let rules = Matcher::builder();
        let rules = rules.http(&self.http).https(&self.https).no(&self.direct);
        let proxy = rules.build().intercept(&url.as_str().parse().ok()?)?;
        Some(proxy.uri().authority()?.to_string())
    }
}

/// A proxy's address may hold a password.
impl fmt::Debug for Reach {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reach")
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

/// What is said to this URL, whichever redirect led there.
pub fn headers_for(headers: &[Header], url: &Url) -> HeaderMap {
    let own = headers.iter().filter(|header| header.of.covers(url));
    own.map(|header| (header.name.clone(), header.value.clone()))
        .collect()
}

fn read_headers(path: &Path) -> Result<Vec<Header>, String> {
    let text = std::fs::read_to_string(path).map_err(|error| format!(": {error}"))?;
    let lines = (1..).zip(text.lines().map(str::trim));
    let lines = lines.filter(|(_, line)| !line.is_empty() && !line.starts_with('#'));
    lines
        .map(|(number, line)| {
            // The line itself is a secret.
            header(line)
                .ok_or_else(|| format!(", line {number}: expected `https://host/ Name: value`"))
        })
        .collect()
}

fn header(line: &str) -> Option<Header> {
    let (place, header) = line.split_once(char::is_whitespace)?;
    let (name, value) = header.split_once(':')?;
    // What is said to every host is no secret any more.
    let of = Origins::parse([place])
        .ok()
        .filter(|_| !place.ends_with("://"))?;
    let mut value = HeaderValue::from_str(value.trim()).ok()?;
    value.set_sensitive(true);
    let name = name.trim().parse().ok()?;
    Some(Header { of, name, value })
}

fn refused(key: &'static str, why: String) -> Error {
    Error::Reach { key, why }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn towards(reach: &Reach, variables: &[(&str, &str)], url: &str) -> Option<String> {
        let variable = |name: &str| {
            let known = variables.iter().find(|(known, _)| *known == name);
            known.map(|(_, value)| (*value).to_owned())
        };
        let url = Url::parse(url).unwrap();
        reach.proxies(variable).towards(&url)
    }

    /// `proxy_and_private_ca`
    #[test]
    fn proxy_and_private_ca_the_configured_proxy_comes_before_the_environments() {
        let none = Reach::default();
        let own = Reach {
            proxy: Some("http://u:horse@own:3128".to_owned()),
            ..Reach::default()
        };
        let usual = [
            ("https_proxy", "http://usual:8080"),
            ("NO_PROXY", "near.example"),
        ];
        let origin = "https://releases.example/a";
        assert_eq!(towards(&none, &[], origin), None);
        assert_eq!(
            towards(&none, &usual, origin).as_deref(),
            Some("usual:8080")
        );
        assert_eq!(towards(&own, &usual, origin).as_deref(), Some("own:3128"));
        for direct in [
            "https://near.example/a",
            "https://127.0.0.1:1/a",
            "http://localhost/a",
        ] {
            assert_eq!(towards(&own, &usual, direct), None, "{direct}");
        }
        assert_eq!(towards(&none, &usual, "http://releases.example/a"), None);
    }

    #[test]
    fn a_header_is_its_hosts_own() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("headers");
        let reach = Reach {
            headers_file: Some(path.clone()),
            ..Reach::default()
        };
        let text = "# GitLab\n\nhttps://gitlab.example/ PRIVATE-TOKEN: horse\r\n";
        std::fs::write(&path, text).unwrap();
        let headers = reach.headers().unwrap();
        let count = |url| headers_for(&headers, &Url::parse(url).unwrap()).len();
        assert_eq!(count("https://gitlab.example/a"), 1);
        assert_eq!(count("https://assets.example/a"), 0);
        assert_eq!(count("http://gitlab.example/a"), 0);
        for bad in ["https:// Token: horse", "Token: horse", "https://a/ horse"] {
            std::fs::write(&path, format!("\n{bad}\n")).unwrap();
            let text = reach.headers().err().unwrap().to_string();
            assert!(text.contains("line 2") && !text.contains("horse"), "{text}");
        }
    }
}
