//! Helpers for URLs and `host:port` addresses: redacting secrets for display, and extracting the
//! host and the port.

use url::{Host, Url};

/// Returns `url` in a form that is safe to display. Credentials are removed and the query is
/// replaced with `?…`, because a signed link grants access just as a password does.
pub fn redact_url(url: &str) -> String {
    let parsed = Url::parse(url).ok();
    let Some(mut redacted) = parsed.filter(|url| url.has_host() || url.scheme() == "file") else {
        // Not a usable URL. Keep enough of the text for the user to recognize it.
        let before_query = url.split('?').next().unwrap_or_default();
        return before_query
            .rsplit('@')
            .next()
            .unwrap_or_default()
            .to_owned();
    };
    // These fail only for URLs that cannot contain credentials.
    let _ = (redacted.set_username(""), redacted.set_password(None));
    let query = if redacted.query().is_some() {
        "?…"
    } else {
        ""
    };
    // A `#sha256=` fragment holds the expected digest, which is not secret.
    let fragment = redacted
        .fragment()
        .filter(|fragment| fragment.starts_with("sha256="));
    let fragment = fragment.map(|fragment| format!("#{fragment}"));
    redacted.set_query(None);
    redacted.set_fragment(None);
    format!("{redacted}{query}{}", fragment.unwrap_or_default())
}

/// Redacts the credentials and query of every URL in `text`. The rest of each URL is unchanged, so
/// that a template such as `https://host/{version}/server` stays readable.
pub fn redact_urls(text: &str) -> String {
    let mut parts = text.split("://");
    let mut redacted = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let end = part.find(|c: char| c.is_whitespace() || "\"`<>".contains(c));
        let (url, after) = part.split_at(end.unwrap_or(part.len()));
        let authority = url.split(['/', '?', '#']).next().unwrap_or_default();
        let url = url
            .get(authority.rfind('@').map_or(0, |at| at + 1)..)
            .unwrap_or_default();
        redacted += "://";
        match url.split_once('?') {
            Some((path, query)) if !query.is_empty() && !query.starts_with('…') => {
                redacted += &format!("{path}?…");
                redacted.extend(query.find("#sha256=").and_then(|start| query.get(start..)));
            }
            _ => redacted += url,
        }
        redacted += after;
    }
    redacted
}

/// Whether a request to `url` may cross the network unencrypted, so that it must carry no password or
/// token. Names are not resolved, so only `localhost` counts as this host.
pub fn is_unencrypted_remote(url: &str) -> bool {
    let Ok(url) = Url::parse(url) else {
        return false;
    };
    // A connection to the unspecified address also stays on this host.
    let is_local = match url.host() {
        Some(Host::Domain(name)) => name == "localhost",
        Some(Host::Ipv4(ip)) => ip.is_loopback() || ip.is_unspecified(),
        Some(Host::Ipv6(ip)) => ip.to_canonical().is_loopback() || ip.is_unspecified(),
        None => false,
    };
    url.scheme() == "http" && !is_local
}

/// Extracts `host:port` from a URL such as `http://host:port/`. The scheme and port are optional.
pub fn host_and_port(address: &str) -> &str {
    let rest = address.split_once("://").map_or(address, |(_, rest)| rest);
    rest.split('/').next().unwrap_or(rest)
}

/// Splits `host:port`. The host keeps the brackets of an IPv6 address, and the port is `None` if it
/// is missing or invalid.
///
/// A URL parser does not fit, because Aegis and Valkey write IPv6 addresses without brackets, as in
/// `:::9090`.
pub fn split_port(address: &str) -> (&str, Option<u16>) {
    match address.rsplit_once(':') {
        Some((host, port)) if !address.ends_with(']') => (host, port.parse().ok()),
        _ => (address, None),
    }
}

/// Returns the host of a `host:port` address, without the brackets of an IPv6 address.
pub fn host_of(address: &str) -> String {
    split_port(address).0.trim_matches(['[', ']']).to_owned()
}

/// Returns the port of a `host:port` address, or `None` if it is missing or invalid.
pub fn port_of(address: &str) -> Option<u16> {
    split_port(address).1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_and_port_strips_scheme_and_path() {
        for address in [
            "http://10.0.0.1:9090",
            "https://10.0.0.1:9090/x",
            "10.0.0.1:9090",
        ] {
            assert_eq!(host_and_port(address), "10.0.0.1:9090");
        }
    }

    #[test]
    fn address_is_split_into_host_and_port() {
        for (address, host, port) in [
            ("db1:9090", "db1", Some(9090)),
            ("db1", "db1", None),
            ("db1:90900", "db1", None),
            ("[::1]:9090", "::1", Some(9090)),
            ("[::1]", "::1", None),
            (":::9090", "::", Some(9090)),
        ] {
            assert_eq!(host_of(address), host);
            assert_eq!(port_of(address), port, "{address}");
        }
    }

    #[test]
    fn only_plain_http_beyond_loopback_is_unencrypted_remote() {
        for (url, expected) in [
            ("http://192.0.2.1:7460", true),
            ("HTTP://db1", true),
            ("http://[2001:db8::1]", true),
            ("http://localhost.example.com", true),
            ("http://127.0.0.1@db1", true),
            ("https://db1:7460", false),
            ("http://LOCALHOST:7460/", false),
            ("http://127.0.1.7:7460", false),
            ("http://0.0.0.0:7460", false),
            ("http://[::1]:7460", false),
            ("http://[::ffff:127.0.0.1]", false),
        ] {
            assert_eq!(is_unencrypted_remote(url), expected, "{url}");
        }
    }

    #[test]
    fn url_secrets_are_never_shown() {
        for (url, expected) in [
            (
                "https://admin:horse@db.example:9090/health?token=battery",
                "https://db.example:9090/health?…",
            ),
            ("http://db/ready", "http://db/ready"),
            ("file:///srv/releases/a", "file:///srv/releases/a"),
            ("admin:horse@db", "db"),
            ("db.example/a?token=horse", "db.example/a"),
        ] {
            assert_eq!(redact_url(url), expected);
        }
    }
}
