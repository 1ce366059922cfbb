//! The allowlist of URLs from which database binaries may be fetched.
//!
//! The replicated state machine checks each plan's URL against it, and each host checks its own
//! downloads. This module also defines two URL conventions: `upload://NODE` for a binary that was
//! uploaded to a node, and the `#sha256=` fragment for an archive's digest. It fetches nothing.

use std::fmt;

use url::Url;

use crate::base::address::redact_url;
use crate::base::digest::Digest;
use crate::base::ids::NodeName;
use crate::base::shell::shell_quote;

/// The URL allowlist. An empty list allows nothing.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Origins {
    allowed: Vec<AllowlistEntry>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum AllowlistEntry {
    /// A whole scheme, such as `https://`, which allows every host.
    Scheme(String),
    /// A prefix, such as `https://releases.example.org/aegis/`, which allows that host and port and
    /// the paths below.
    Prefix(Url),
}

/// The error for a rejected URL or an invalid allowlist entry.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{url} is not allowed: {reason}")]
pub struct NotAllowed {
    /// The URL with its secrets redacted.
    pub url: String,
    /// The reason, including a remedy if there is one.
    pub reason: String,
}

const UPLOAD_SCHEME: &str = "upload";
/// The URL fragment that holds the digest of the download, in the convention that pip uses.
const DIGEST_FRAGMENT: &str = "#sha256=";

/// Returns the digest of the archive that contains the binary, if the URL has one. Hosts that
/// unpack a whole release verify the archive against it.
pub fn archive_digest(url: &str) -> Option<Digest> {
    url.rsplit_once(DIGEST_FRAGMENT)?.1.parse().ok()
}

/// Returns `url` with its fragment replaced by the archive's digest.
pub fn with_archive_digest(url: &str, archive: &Digest) -> String {
    let base_url = url.split('#').next().unwrap_or_default();
    format!("{base_url}{DIGEST_FRAGMENT}{archive}")
}

/// Returns the URL of a binary that an operator uploaded to the daemon on `node`.
pub fn upload_url(node: &NodeName) -> String {
    format!("{UPLOAD_SCHEME}://{node}")
}

/// Returns the node that received an upload, or `None` if `url` is not an upload URL.
pub fn upload_node(url: &Url) -> Option<NodeName> {
    let host = url.host_str().filter(|_| url.scheme() == UPLOAD_SCHEME)?;
    host.parse().ok()
}

impl Origins {
    /// Parses an allowlist. Each entry is a bare scheme (`http://`, `https://`, `file://` or
    /// `upload://`) or the URL of a directory or file.
    pub fn parse<T: AsRef<str>>(entries: impl IntoIterator<Item = T>) -> Result<Self, NotAllowed> {
        let allowed = entries.into_iter().map(|entry| parse_entry(entry.as_ref()));
        Ok(Self {
            allowed: allowed.collect::<Result<_, _>>()?,
        })
    }

    /// Returns the parsed URL if it is well formed and the allowlist permits it.
    pub fn check(&self, url: &str) -> Result<Url, NotAllowed> {
        let reject = |reason: &str| Err(rejection(url, reason));
        // URL parsers drop or rewrite these characters, so the fetched URL would differ from the
        // text.
        let suspicious = |character: char| {
            character.is_whitespace() || character.is_control() || character == '\\'
        };
        if url.contains(suspicious) {
            return reject("the URL contains whitespace, a control character or a backslash");
        }
        let Ok(parsed) = Url::parse(url) else {
            return reject("it is not a valid URL");
        };
        if !matches!(parsed.scheme(), "http" | "https" | "file" | UPLOAD_SCHEME) {
            return reject("the scheme must be http, https or file");
        }
        if parsed.scheme() == UPLOAD_SCHEME && upload_node(&parsed).is_none() {
            return reject("an upload URL must contain a node name");
        }
        if !parsed.username().is_empty() || parsed.password().is_some() {
            return reject("the URL must not contain credentials");
        }
        if parsed.scheme() == "file" && parsed.host().is_some() {
            return reject("a file URL must not contain a host");
        }
        // Servers differ in how they decode an encoded slash or dot, so such a path could escape an
        // allowed directory.
        let path = parsed.path().to_ascii_lowercase();
        let suspicious = path.contains("%2f") || path.contains("%2e");
        if path.contains("%5c") || (suspicious && parsed.scheme() == "file") {
            return reject("the path contains an encoded slash, dot or backslash");
        }
        // A matching entry is enough for a plain path. An encoded slash or dot also needs an entry
        // for the whole host, which leaves no directory to escape from.
        let covering = |allowed: &&AllowlistEntry| allowed.covers(&parsed);
        let mut covering = self.allowed.iter().filter(covering);
        let reason = match covering.next() {
            None => "it does not match any entry in the URL allowlist",
            Some(_) if !suspicious => return Ok(parsed),
            Some(first)
                if first.covers_whole_host() || covering.any(AllowlistEntry::covers_whole_host) =>
            {
                return Ok(parsed);
            }
            Some(_) => {
                "the path contains an encoded slash or dot, so the URL allowlist must include the whole host"
            }
        };
        reject(&format!(
            "{reason}; to allow it, run `{}`",
            self.allow_command(&parsed)
        ))
    }

    /// Returns whether an entry matches `url`. Unlike `check`, this does no other validation.
    pub fn covers(&self, url: &Url) -> bool {
        self.allowed.iter().any(|allowed| allowed.covers(url))
    }

    /// Returns the command that adds the URL's host, or a file's directory, to the current
    /// allowlist.
    fn allow_command(&self, url: &Url) -> String {
        let prefix = |path| url.join(path).ok().map(AllowlistEntry::Prefix);
        let new_entry = match url.scheme() {
            "file" => prefix("."),
            UPLOAD_SCHEME => Some(AllowlistEntry::Scheme(UPLOAD_SCHEME.to_owned())),
            _ => prefix("/"),
        };
        let entries = self
            .allowed
            .iter()
            .chain(&new_entry)
            .map(ToString::to_string);
        let entries: Vec<_> = entries.collect();
        let list = shell_quote(&entries.join(","));
        format!("aegis-updates cluster set --url-allow {list}")
    }
}

impl AllowlistEntry {
    fn covers(&self, url: &Url) -> bool {
        match self {
            Self::Scheme(scheme) => url.scheme() == scheme,
            Self::Prefix(prefix) => {
                same_origin(prefix, url) && is_path_below(prefix.path(), url.path())
            }
        }
    }

    /// Returns whether the entry allows every path on a host.
    fn covers_whole_host(&self) -> bool {
        match self {
            Self::Scheme(_) => true,
            Self::Prefix(prefix) => prefix.path() == "/",
        }
    }
}

impl fmt::Display for AllowlistEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Scheme(scheme) => write!(f, "{scheme}://"),
            Self::Prefix(prefix) => write!(f, "{prefix}"),
        }
    }
}

/// Returns whether two URLs have the same scheme, host and port.
pub fn same_origin(one: &Url, other: &Url) -> bool {
    one.scheme() == other.scheme()
        && one.host() == other.host()
        && one.port_or_known_default() == other.port_or_known_default()
}

/// Matches whole path segments: `/a` covers `/a` and `/a/b`, but not `/ab`.
fn is_path_below(prefix: &str, path: &str) -> bool {
    match path.strip_prefix(prefix) {
        Some(rest) => rest.is_empty() || prefix.ends_with('/') || rest.starts_with('/'),
        None => false,
    }
}

fn parse_entry(entry: &str) -> Result<AllowlistEntry, NotAllowed> {
    if let Some(scheme @ ("http" | "https" | "file" | UPLOAD_SCHEME)) = entry.strip_suffix("://") {
        return Ok(AllowlistEntry::Scheme(scheme.to_owned()));
    }
    let reason = "an allowlist entry must be a scheme such as https:// or the URL of a directory";
    let url = Url::parse(entry).map_err(|_| rejection(entry, reason))?;
    let has_no_extra_parts = url.username().is_empty()
        && url.password().is_none()
        && url.query().is_none()
        && url.fragment().is_none();
    if has_no_extra_parts && matches!(url.scheme(), "http" | "https" | "file") {
        Ok(AllowlistEntry::Prefix(url))
    } else {
        Err(rejection(entry, reason))
    }
}

fn rejection(url: &str, reason: &str) -> NotAllowed {
    NotAllowed {
        url: redact_url(url),
        reason: reason.to_owned(),
    }
}

/// Returns a warning if the allowlist admits every HTTPS server.
pub fn unrestricted_warning(url_allow: &[String]) -> Option<&'static str> {
    url_allow
        .iter()
        .any(|origin| origin == "https://")
        .then_some(
            "an operator can roll an unsigned binary from any https:// URL. To restrict that, run \
         `aegis-updates cluster set --url-allow https://HOST/PATH/`",
        )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn allows(entries: &[&str], url: &str) -> bool {
        Origins::parse(entries).unwrap().check(url).is_ok()
    }

    #[test]
    fn prefix_covers_only_its_host_port_and_directory() {
        let list = ["https://releases.example.org/aegis"];
        for good in [
            "https://releases.example.org/aegis",
            "https://releases.example.org:443/aegis/1.1.0/server",
            "https://RELEASES.example.org/aegis/x?y=1",
        ] {
            assert!(allows(&list, good), "{good}");
        }
        for bad in [
            "http://releases.example.org/aegis/x",
            "https://releases.example.org/aegis-evil/x",
            "https://releases.example.org:444/aegis/x",
            "https://releases.example.org.evil.org/aegis/x",
            "https://releases.example.org/aegis/../other",
            "https://releases.example.org/aegis/%2e%2e/other",
            "https://releases.example.org/aegis/..%2fother",
            "https://releases.example.org@evil.org/aegis/x",
            "https://user:secret@releases.example.org/aegis/x",
            "file:///aegis",
            "ftp://releases.example.org/aegis/x",
            "not a url",
        ] {
            assert!(!allows(&list, bad), "{bad}");
        }
    }

    #[test]
    fn encoded_slash_requires_whole_host_entry() {
        let url = "https://gitlab.example/api/v4/projects/db%2Faegis/packages/generic/a/1.1.0/a";
        for whole_host_entry in [
            "https://",
            "https://gitlab.example",
            "https://gitlab.example/",
        ] {
            assert!(
                allows(&["https://gitlab.example/api/", whole_host_entry], url),
                "{whole_host_entry}"
            );
        }
        let list = ["file:///srv/", "https://gitlab.example/api/"];
        let rejection = Origins::parse(list).unwrap().check(url).unwrap_err();
        let command = "`aegis-updates cluster set --url-allow \
                       file:///srv/,https://gitlab.example/api/,https://gitlab.example/`";
        assert!(rejection.reason.contains("encoded slash"), "{rejection}");
        assert!(rejection.reason.ends_with(command), "{rejection}");
    }

    #[test]
    fn rejection_suggests_command_and_redacts_query() {
        let list = Origins::parse(["https://github.com/"]).unwrap();
        let rejection = |url| list.check(url).unwrap_err().to_string();
        let text = rejection("https://assets.example:8443/a/b?sig=horse");
        assert_eq!(
            text,
            "https://assets.example:8443/a/b?… is not allowed: it does not match any entry in the URL allowlist; \
             to allow it, run \
             `aegis-updates cluster set --url-allow https://github.com/,https://assets.example:8443/`"
        );
        assert!(
            rejection("file:///srv/releases/a")
                .ends_with("https://github.com/,file:///srv/releases/`")
        );
    }

    #[test]
    fn suggested_command_is_quoted_for_a_shell() {
        let list = Origins::parse(["upload://"]).unwrap();
        for (url, quoted) in [
            ("https://[::1]/a", "'upload://,https://[::1]/'"),
            ("file:///R&D/a", "'upload://,file:///R&D/'"),
            ("file:///it's/a", r"'upload://,file:///it'\''s/'"),
        ] {
            let reason = list.check(url).unwrap_err().reason;
            assert!(reason.ends_with(&format!(" {quoted}`")), "{reason}");
        }
    }

    #[test]
    fn host_entry_rejects_lookalike_urls() {
        for list in [["https://host"], ["https://host/"]] {
            for good in [
                "https://host/a",
                "https://HOST/a",
                "HTTPS://host/a",
                "https://host:443/a",
                "https://host",
                "https://host/a?b#c",
            ] {
                assert!(allows(&list, good), "{good}");
            }
            for bad in [
                "https://host.evil.com/a",
                "https://hostevil.com/a",
                "https://host-evil.com/a",
                "https://host@evil.com/a",
                "https://host:443@evil.com/a",
                "https://host%2eevil.com/a",
                "https://host%40evil.com/a",
                "https://evil.com/https://host/a",
                "https://evil.com#https://host/a",
                "https://evil.com?https://host/a",
                "https://host:8443/a",
                "https://host:80/a",
                "http://host/a",
                "https://host.:443/a",
                "https:\\\\host\\a",
                "https://evil.com\\@host/a",
                "https://ho\tst/a",
                "https://host/a\nX-Evil: 1",
                " https://host/a",
                "https://@host/a\u{0}",
                "https://host/a%5Cb",
                "//host/a",
                "https:host.evil.com/a",
            ] {
                assert!(!allows(&list, bad), "{bad}");
            }
        }
    }

    #[test]
    fn dot_segments_are_resolved_before_matching() {
        let list = ["https://host/aegis/"];
        assert!(allows(&list, "https://host/other/../aegis/a"));
        for bad in [
            "https://host/aegis/../a",
            "https://host/aegis/./../a",
            "https://host/aegis/%2e./a",
            "https://host/AEGIS/a",
            "https://host/aegis",
            "https://host//aegis/a",
        ] {
            assert!(!allows(&list, bad), "{bad}");
        }
    }

    #[test]
    fn file_urls_need_their_own_entry() {
        assert!(!allows(&["http://", "https://"], "file:///srv/releases/a"));
        assert!(allows(&["file:///srv/releases"], "file:///srv/releases/a"));
        assert!(!allows(
            &["file:///srv/releases"],
            "file:///srv/releases/../secret"
        ));
        assert!(!allows(
            &["file:///srv/releases"],
            "file://host/srv/releases/a"
        ));
        assert!(allows(&["file://"], "file:///anywhere"));
        assert!(!allows(&[], "https://releases.example.org/a"));
    }

    #[test]
    fn archive_digest_round_trips_through_url() {
        let digest = Digest::of(b"archive");
        let url = with_archive_digest("https://host/aegis/a.tar.gz#old", &digest);
        assert_eq!(url, format!("https://host/aegis/a.tar.gz#sha256={digest}"));
        assert_eq!(archive_digest(&url), Some(digest));
        assert_eq!(redact_url(&url), url);
        assert!(allows(&["https://host/aegis/"], &url));
        for other in [
            "https://host/a",
            "https://host/a#sha256=1",
            "https://host/a#b",
        ] {
            assert_eq!(archive_digest(other), None);
        }
    }

    #[test]
    fn numeric_host_is_normalized() {
        // 2130706433 is 127.0.0.1 written as one integer.
        assert!(!allows(
            &["http://releases.example.org/"],
            "http://2130706433/x"
        ));
        assert!(allows(&["http://127.0.0.1/"], "http://2130706433/x"));
    }

    #[test]
    fn invalid_entries_are_rejected() {
        for bad in [
            "releases.example.org",
            "ftp://",
            "https://a/?b=1",
            "https://u@a/",
            "",
        ] {
            assert!(Origins::parse([bad]).is_err(), "{bad}");
        }
    }
}
