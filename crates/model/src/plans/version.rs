//! Parsing and comparison of release versions. `1.2.0`, `v1.2.0` and `1.2.0+build5` count as the
//! same version, but build metadata selects among the releases of one version.

use std::cmp::Ordering;

use semver::Version;

use crate::base::limits::VERSION_LENGTH_MAX;

/// Why a requested version is invalid.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ParseError {
    #[error("the version exceeds the limit of {VERSION_LENGTH_MAX} characters")]
    TooLong,
    #[error(transparent)]
    Syntax(#[from] semver::Error),
}

/// Parses a version from a request: strict semver with an optional `v` prefix.
pub fn parse_requested(text: &str) -> Result<Version, ParseError> {
    let text = strip_v_prefix(text);
    if text.len() > VERSION_LENGTH_MAX {
        return Err(ParseError::TooLong);
    }
    Ok(Version::parse(text)?)
}

/// Returns whether two version strings name the same version. If either cannot be parsed, they are
/// compared as text.
pub fn is_same(one: &str, other: &str) -> bool {
    match (parse_reported(one), parse_reported(other)) {
        (Some(one), Some(other)) => one.cmp_precedence(&other) == Ordering::Equal,
        _ => one == other,
    }
}

/// Returns whether `release` is newer than `running`. False if `running` cannot be parsed.
pub fn is_newer(release: &Version, running: &str) -> bool {
    parse_reported(running)
        .is_some_and(|running| release.cmp_precedence(&running) == Ordering::Greater)
}

/// Returns whether `release` is older than `running`. False if `running` cannot be parsed.
pub fn is_older(release: &Version, running: &str) -> bool {
    parse_reported(running)
        .is_some_and(|running| release.cmp_precedence(&running) == Ordering::Less)
}

/// Returns whether one reported version is older than another. False if either cannot be parsed.
pub fn is_below(version: &str, limit: &str) -> bool {
    parse_reported(version).is_some_and(|version| is_older(&version, limit))
}

/// Selects the releases that a request for `requested` can mean, in their original order.
///
/// A request with build metadata means only that build. One without means the release that has
/// none or, failing that, every build of the version.
pub fn select<T>(
    requested: &Version,
    releases: impl IntoIterator<Item = T>,
    version_of: impl Fn(&T) -> &Version,
) -> Vec<T> {
    let releases = releases.into_iter();
    let releases = releases.filter(|it| version_of(it).cmp_precedence(requested).is_eq());
    let (exact, other_builds): (Vec<T>, _) = releases.partition(|it| version_of(it) == requested);
    if exact.is_empty() && requested.build.is_empty() {
        other_builds
    } else {
        exact
    }
}

/// Finds the version in what a database reports, such as `1.7.0 (abc123)` or `release-1.7.0`.
/// Returns the whole text if it contains none. The result is truncated to `VERSION_LENGTH_MAX`.
///
/// Hosts call this before they report a version. The comparisons above must not, because members
/// of different releases apply the same log and have to agree.
pub fn find_in(text: &str) -> &str {
    if text.len() <= VERSION_LENGTH_MAX && parse_reported(text).is_some() {
        return text;
    }
    let is_separator = |c: char| !(c.is_ascii_alphanumeric() || ".-+".contains(c));
    let candidates = text.split(is_separator).filter_map(|word| {
        let word = truncate(strip_v_prefix(word));
        let starts = word.match_indices('-').map(|(index, _)| index + 1);
        let mut suffixes = [0]
            .into_iter()
            .chain(starts)
            .filter_map(|start| word.get(start..));
        suffixes.find_map(|suffix| {
            let suffix = strip_v_prefix(suffix).trim_end_matches('.');
            parse_reported(suffix).map(|_| suffix)
        })
    });
    // Prefer `1.7.0` to a shorter number before it, such as a protocol version.
    let best = candidates.min_by_key(|found| found.matches('.').count() < 2);
    best.unwrap_or_else(|| truncate(text))
}

/// Returns the first `VERSION_LENGTH_MAX` characters of a reported version.
pub fn truncate(text: &str) -> &str {
    let end = text.char_indices().nth(VERSION_LENGTH_MAX);
    end.and_then(|(end, _)| text.get(..end)).unwrap_or(text)
}

fn strip_v_prefix(text: &str) -> &str {
    let text = text.trim();
    text.strip_prefix(['v', 'V']).unwrap_or(text)
}

/// Parses a version that a database reported. This is more lenient than for requests: `1.2` means
/// `1.2.0`, and `2026.01.05` is accepted.
pub fn parse_reported(text: &str) -> Option<Version> {
    let text = strip_v_prefix(text);
    // Split off any pre-release or build suffix, and normalize the numbers before it.
    let (numbers, suffix) = text.split_at(text.find(['-', '+']).unwrap_or(text.len()));
    let numbers: Result<Vec<u64>, _> = numbers.split('.').map(str::parse).collect();
    let (major, minor, patch) = match numbers.ok()?[..] {
        [major, minor] => (major, minor, 0),
        [major, minor, patch] => (major, minor, patch),
        _ => return None,
    };
    Version::parse(&format!("{major}.{minor}.{patch}{suffix}")).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_reported_version_is_truncated() {
        for (start, filler) in [("1.0.0-", "a"), ("v1.0.0+", "a"), ("", "-"), ("", "é")] {
            let reported = format!("{start}{}", filler.repeat(70_000));
            assert_eq!(find_in(&reported).chars().count(), VERSION_LENGTH_MAX);
        }
        assert_eq!(find_in(&format!("{} 1.2.3", "a".repeat(999))), "1.2.3");
    }

    #[test]
    fn version_with_v_or_build_metadata_is_the_same_version() {
        for other in [
            "1.2.0",
            "v1.2.0",
            "V1.2.0",
            "1.2.0+build5",
            "1.2",
            " 1.2.0\n",
        ] {
            assert!(
                is_same("1.2.0", other) && is_same(other, "v1.2.0"),
                "{other}"
            );
        }
        for other in ["1.2.1", "1.2.0-rc.1", "v1.20", "1.2.0.0", "latest", ""] {
            assert!(!is_same("1.2.0", other), "{other}");
        }
        assert!(is_same("nightly", "nightly") && is_same("2026.01.05", "2026.1.5"));
    }

    #[test]
    fn version_with_v_is_ordered_like_one_without() {
        let release = parse_requested("v1.1.0").unwrap();
        assert_eq!(release, Version::new(1, 1, 0));
        for newer in ["v1.3.0", "1.3", "1.1.1+build1", "10.0.0", "2026.01.05"] {
            assert!(is_older(&release, newer), "{newer}");
        }
        for no_newer in ["v1.1.0", "1.1.0+build9", "1.1.0-rc.1", "v1.0.9", "nightly"] {
            assert!(!is_older(&release, no_newer), "{no_newer}");
        }
        assert!(parse_requested("latest").is_err() && parse_requested("1.2").is_err());
    }
}
