//! Looks up a release's digest in a checksum file that is published next to it.
//!
//! The same server provides both files, so the digest is only as trustworthy as that server.

use std::time::Duration;

use aegis_updates_host_os::text::decode_lossy;
use aegis_updates_model::base::address::redact_url;
use aegis_updates_model::base::digest::Digest;
use futures_util::future::join_all;
use percent_encoding::percent_decode_str;
use url::Url;

use super::source::{Limits, read_to_vec};
use crate::binary::{Client, Error};

/// The usual names of a checksum file, in order of preference. `{}` is the release's file name.
const CHECKSUM_FILES: [&str; 7] = [
    "SHA256SUMS",
    "{}.sha256",
    "{}.sha256sum",
    "SHA256SUMS.txt",
    "sha256sums.txt",
    "sha256sum.txt",
    "checksums.txt",
];
/// The download limits for the checksum file. A line is about 100 bytes and a release has fewer
/// than 1,000 files. The timeouts are short because an API client is waiting for the response.
const LIMITS: Limits = Limits {
    size_max: 1 << 20,
    slowest_rate: 1,
    window: Duration::from_secs(4),
    deadline: Duration::from_secs(4),
};

/// Returns the digest that a checksum file in the same directory lists for `url`.
pub async fn published_digest(client: &Client, url: &str) -> Result<Digest, Error> {
    let [usual, others @ ..] = CHECKSUM_FILES;
    let error = match read_list(client, url, usual).await {
        Ok(digest) => return Ok(digest),
        // The other names would fail in the same way.
        Err(
            error @ (Error::Origin { .. } | Error::DeadlinePassed { .. } | Error::TooSlow { .. }),
        ) => return Err(error),
        Err(error) => error,
    };
    let results = join_all(others.map(|list| read_list(client, url, list))).await;
    // Most names do not exist, which S3 reports as 403. Any other error concerns a file that does.
    let rank = |result: &Result<Digest, Error>| match result {
        Ok(_) => 0,
        Err(Error::OriginRefused { status: 404, .. }) => 4,
        Err(Error::OriginRefused { status: 403, .. } | Error::WebPage { .. }) => 3,
        Err(Error::NotPublished { .. }) => 1,
        Err(_) => 2,
    };
    let mut best = Err(error);
    for result in results {
        best = std::cmp::min_by_key(best, result, rank);
    }
    best
}

async fn read_list(client: &Client, url: &str, list: &str) -> Result<Digest, Error> {
    let not_published = |list: &str| Error::NotPublished {
        url: redact_url(url),
        list: redact_url(list),
    };
    let file_url = Url::parse(url).map_err(|_| not_published(list))?;
    let name = file_url.path().rsplit('/').next().unwrap_or_default();
    let list_url = file_url.join(&format!("./{}", list.replace("{}", name)));
    let list_url = list_url.map_err(|_| not_published(list))?;
    let text = decode_lossy(&read_to_vec(&client.at(list_url.as_str())?, &LIMITS).await?);
    let listed = find_digest(&text, &percent_decode_str(name).decode_utf8_lossy());
    // A file that belongs to one release may hold only the digest, or name it by its build path.
    let is_single = list.contains("{}") && text.trim().lines().count() == 1;
    let single = || line_digest(text.trim()).filter(|_| is_single);
    listed
        .or_else(single)
        .ok_or_else(|| not_published(list_url.as_str()))
}

/// Splits a line in the form `DIGEST  file`, `DIGEST *./file`, `SHA256 (file) = DIGEST` or
/// `SHA2-256(file)= DIGEST` into the digest and the file name.
fn split_line(line: &str) -> (&str, &str) {
    let tagged = ["SHA256", "SHA2-256"].iter().find_map(|tag| {
        let (file, digest) = line
            .strip_prefix(tag)?
            .trim_start()
            .strip_prefix('(')?
            .rsplit_once(')')?;
        Some((digest.trim_start_matches([' ', '=']), file))
    });
    let (digest, file) = tagged
        .or_else(|| line.split_once([' ', '\t']))
        .unwrap_or((line, ""));
    let file = file.trim().trim_start_matches('*');
    (digest, file.strip_prefix("./").unwrap_or(file))
}

fn line_digest(line: &str) -> Option<Digest> {
    Digest::pasted(split_line(line).0).ok()
}

/// Finds the digest of `name` in a checksum list. Returns `None` if the file is not listed, or is
/// listed with an invalid digest or with conflicting digests.
fn find_digest(text: &str, name: &str) -> Option<Digest> {
    let mut found = None;
    for line in text
        .lines()
        .filter(|line| !name.is_empty() && split_line(line).1 == name)
    {
        let digest = line_digest(line)?;
        if found.is_some_and(|earlier| earlier != digest) {
            return None;
        }
        found = Some(digest);
    }
    found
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
