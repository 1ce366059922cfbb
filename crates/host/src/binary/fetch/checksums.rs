//! Looks up a release's digest in the `SHA256SUMS` file that is published next to it.
//!
//! The same server provides both files, so the digest is only as trustworthy as that server.

use std::time::Duration;

use aegis_updates_core::base::address::redact_url;
use aegis_updates_core::base::digest::Digest;
use url::Url;

use super::source::{Limits, read_to_vec};
use crate::binary::{Client, Error};

const CHECKSUM_FILE: &str = "SHA256SUMS";
/// The download limits for the checksum file. A line is about 100 bytes and a release has fewer
/// than 1,000 files. The timeouts are short because an API client is waiting for the response.
const LIMITS: Limits = Limits {
    size_max: 1 << 20,
    slowest_rate: 1 << 10,
    window: Duration::from_secs(2),
    deadline: Duration::from_secs(5),
};

/// Returns the digest that the `SHA256SUMS` file in the same directory lists for `url`.
pub async fn published_digest(client: &Client, url: &str) -> Result<Digest, Error> {
    let not_published = |list: &str| Error::NotPublished {
        url: redact_url(url),
        list: redact_url(list),
    };
    let file_url = Url::parse(url).map_err(|_| not_published(CHECKSUM_FILE))?;
    let list = file_url
        .join(CHECKSUM_FILE)
        .map_err(|_| not_published(CHECKSUM_FILE))?;
    let text = read_to_vec(&client.at(list.as_str())?, &LIMITS).await?;
    let name = file_url.path().rsplit('/').next().unwrap_or_default();
    find_digest(&String::from_utf8_lossy(&text), name).ok_or_else(|| not_published(list.as_str()))
}

/// Finds the digest of `name` in a checksum list. Returns `None` if the file is not listed, or is
/// listed with an invalid digest or with conflicting digests.
fn find_digest(text: &str, name: &str) -> Option<Digest> {
    let mut found = None;
    for line in text.lines().filter(|line| is_entry_for(line, name)) {
        let digest = Digest::pasted(line).ok()?;
        if found.is_some_and(|earlier| earlier != digest) {
            return None;
        }
        found = Some(digest);
    }
    found
}

/// Whether `line` is the entry for `name`, in one of the forms `DIGEST  file`, `DIGEST *./file` or
/// `SHA256 (file) = DIGEST`.
fn is_entry_for(line: &str, name: &str) -> bool {
    let tagged = line
        .strip_prefix("SHA256 (")
        .and_then(|rest| rest.split_once(") = "));
    let file = match tagged {
        Some((file, _)) => file,
        None => line
            .split_once([' ', '\t'])
            .map_or("", |(_, file)| file.trim().trim_start_matches('*')),
    };
    !name.is_empty() && file.strip_prefix("./").unwrap_or(file) == name
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_digest_in_every_line_format() {
        let (one, other) = (Digest::of(b"one"), Digest::of(b"other"));
        let text = format!("{one}  server\n{other} *./server-arm\nSHA256 (server.txt) = {other}\n");
        assert_eq!(find_digest(&text, "server"), Some(one));
        assert_eq!(find_digest(&text, "server-arm"), Some(other));
        assert_eq!(find_digest(&text, "server.txt"), Some(other));
        for absent in ["serve", "", "arm", "other/server"] {
            assert_eq!(find_digest(&text, absent), None, "{absent}");
        }
    }

    #[test]
    fn conflicting_or_invalid_digests_are_rejected() {
        let (one, other) = (Digest::of(b"one"), Digest::of(b"other"));
        assert_eq!(
            find_digest(&format!("{one}  server\n{other}  server\n"), "server"),
            None
        );
        assert_eq!(
            find_digest(&format!("{one}  server\n{one}  server\n"), "server"),
            Some(one)
        );
        assert_eq!(find_digest("<html>  server\n", "server"), None);
    }
}
