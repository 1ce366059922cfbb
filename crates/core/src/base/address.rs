//! Parts of addresses: how a URL is shown to people, with nothing that opens a door there, and whose port it is.

use url::Url;

/// Without user and password, and with `?…` for what its query says: a signed link is as good as a password.
pub fn without_secrets(url: &str) -> String {
    let parsed = Url::parse(url).ok();
    let Some(mut shown) = parsed.filter(|url| url.has_host() || url.scheme() == "file") else {
        // Whoever typed it should still recognise it.
        let place = url.split('?').next().unwrap_or_default();
        return place.rsplit('@').next().unwrap_or_default().to_owned();
    };
    // Refused only where there is nothing to hide.
    let _ = (shown.set_username(""), shown.set_password(None));
    let query = if shown.query().is_some() { "?…" } else { "" };
    // What arrives from there is no secret.
    let what = shown.fragment().filter(|what| what.starts_with("sha256="));
    let what = what.map(|what| format!("#{what}"));
    shown.set_query(None);
    shown.set_fragment(None);
    format!("{shown}{query}{}", what.unwrap_or_default())
}

/// Of `host:port`, without the brackets of an IPv6 address.
pub fn host_of(address: &str) -> String {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    host.trim_matches(['[', ']']).to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn url_secrets_are_never_shown() {
        for (url, shown) in [
            (
                "https://admin:horse@db.example:9090/health?token=battery",
                "https://db.example:9090/health?…",
            ),
            ("http://db/ready", "http://db/ready"),
            ("file:///srv/releases/a", "file:///srv/releases/a"),
            ("admin:horse@db", "db"),
            ("db.example/a?token=horse", "db.example/a"),
        ] {
            assert_eq!(without_secrets(url), shown);
        }
    }
}
