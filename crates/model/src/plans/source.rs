//! The release source: a URL template, such as `https://host/{version}/aegis-server`, that lets an
//! operator update to a version without giving its URL.

use semver::Version;

use super::origins::{NotAllowed, Origins};

const PLACEHOLDER: &str = "{version}";

/// Returns the URL of `version` by filling in the template.
pub fn url_for(source: &str, version: &Version) -> String {
    source.replace(PLACEHOLDER, &version.to_string())
}

/// Validates a template when it is set. A URL outside the allowlist would otherwise fail with every
/// plan.
pub fn check(source: &str, origins: &Origins) -> Result<(), NotAllowed> {
    // Any version will do as a sample.
    let url = url_for(source, &Version::new(1, 0, 0));
    if !source.contains(PLACEHOLDER) {
        return Err(NotAllowed {
            url,
            reason: "a release source must contain {version}, as in https://releases.example.com/{version}/aegis-server"
                .to_owned(),
        });
    }
    origins.check(&url).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn source_needs_placeholder_and_allowed_origin() {
        let origins = Origins::parse(["https://releases.example/"]).unwrap();
        let good = "https://releases.example/v{version}/server-{version}";
        assert_eq!(check(good, &origins), Ok(()));
        assert_eq!(
            url_for(good, &Version::new(0, 3, 1)),
            "https://releases.example/v0.3.1/server-0.3.1"
        );
        for bad in [
            "https://releases.example/server",
            "https://other.example/{version}",
        ] {
            assert!(check(bad, &origins).is_err(), "{bad}");
        }
    }
}
