//! A SHA-256 digest and its text form, 64 lowercase hexadecimal digits. This module hashes only
//! bytes in memory; files are hashed in the host crate.

use std::fmt;
use std::str::FromStr;

use sha2::{Digest as _, Sha256};

use super::text::{described_as_text, serde_as_text};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Digest([u8; 32]);

/// The text is not 64 hexadecimal digits.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Malformed;

impl Digest {
    pub const fn from_bytes(bytes: [u8; 32]) -> Self {
        Self(bytes)
    }

    /// Computes the SHA-256 of `bytes`.
    pub fn of(bytes: &[u8]) -> Self {
        Self(Sha256::digest(bytes).into())
    }

    pub const fn as_bytes(&self) -> &[u8; 32] {
        &self.0
    }

    /// Parses a digest in any form that a user may paste: bare digits, digits after `sha256:`, or
    /// one line of `sha256sum` output.
    pub fn pasted(text: &str) -> Result<Self, Malformed> {
        let line = text.trim();
        // With several lines, it is ambiguous which digest is meant.
        if line.contains('\n') {
            return Err(Malformed);
        }
        // `sha256sum --tag` writes `SHA256 (file) = digits`.
        let tagged = line
            .starts_with("SHA256 (")
            .then(|| line.rsplit_once(") = "));
        let digits = match tagged.flatten() {
            Some((_, digits)) => digits,
            None => line.split([' ', '\t']).next().unwrap_or_default(),
        };
        digits.strip_prefix("sha256:").unwrap_or(digits).parse()
    }

    /// Returns the first twelve digits, for display.
    pub fn short(&self) -> String {
        self.to_string().chars().take(12).collect()
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut digits = [0; 64];
        hex::encode_to_slice(self.0, &mut digits).map_err(|_| fmt::Error)?;
        f.write_str(str::from_utf8(&digits).map_err(|_| fmt::Error)?)
    }
}

impl fmt::Debug for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}…", self.short())
    }
}

impl fmt::Display for Malformed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a SHA-256 digest must be 64 hexadecimal digits")
    }
}

impl std::error::Error for Malformed {}

impl FromStr for Digest {
    type Err = Malformed;

    fn from_str(text: &str) -> Result<Self, Malformed> {
        let mut bytes = [0u8; 32];
        hex::decode_to_slice(text, &mut bytes).map_err(|_| Malformed)?;
        Ok(Self(bytes))
    }
}

serde_as_text!(Digest);
described_as_text!(
    Digest,
    "^[0-9a-f]{64}$",
    "9f86d081884c7d659a2feaa0c55ad015a3bf4f1b2b0b822cd15d6c15b0f00a08",
    "A SHA-256 digest in hexadecimal."
);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parse_lenient_accepts_common_formats() {
        let digest = Digest::of(b"aegis");
        let digits = digest.to_string();
        for good in [
            digits.to_uppercase(),
            format!("sha256:{digits}"),
            format!("{digits}  aegis-server\n"),
            format!("{digits} *./my release/aegis-server"),
            format!("SHA256 (aegis-server) = {digits}"),
        ] {
            assert_eq!(Digest::pasted(&good), Ok(digest), "{good}");
        }
        for bad in [
            "sha256hash...".to_owned(),
            format!("aegis-server {digits}"),
            format!("{digits}  one\n{digits}  other"),
            format!("sha512:{digits}"),
            String::new(),
        ] {
            assert_eq!(Digest::pasted(&bad), Err(Malformed), "{bad}");
        }
    }

    #[test]
    fn text_form_round_trips_and_rejects_everything_else() {
        let digest = Digest::of(b"aegis");
        assert_eq!(digest.to_string().parse(), Ok(digest));
        assert_eq!(digest.to_string().to_uppercase().parse(), Ok(digest));
        for bad in [
            "",
            "sha256hash...",
            &"0".repeat(63),
            &"0".repeat(65),
            &"g".repeat(64),
        ] {
            assert_eq!(bad.parse::<Digest>(), Err(Malformed), "{bad}");
        }
    }
}
