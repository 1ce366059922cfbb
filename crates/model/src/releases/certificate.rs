//! Build certificates, in which a builder attests that building a release from source produced a
//! given file.
//!
//! A certificate uses the standard format that build services produce. A DSSE (Dead Simple Signing
//! Envelope, v1) signs an in-toto statement (v1). The statement names files, its *subjects*, and
//! makes a claim about them, its *predicate*, such as SLSA provenance (v1). Each host configures
//! the keys that it trusts.

use std::collections::{BTreeMap, BTreeSet};

use aws_lc_rs::signature::{
    ECDSA_P256_SHA256_ASN1, ED25519, UnparsedPublicKey, VerificationAlgorithm,
};
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::strict_json::StrictJson;
use crate::base::digest::Digest;

const PAYLOAD_TYPE: &str = "application/vnd.in-toto+json";
const STATEMENT_TYPE: &str = "https://in-toto.io/Statement/v1";
pub(super) const BUILD_PREDICATE: &str = "https://slsa.dev/provenance/v1";
pub(super) const TEE_PREDICATE: &str = "https://in-toto.io/attestation/scai/v0.3";

/// A DSSE envelope. The signature covers the payload's exact bytes, and is verified before the
/// payload is trusted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Certificate {
    payload_type: String,
    payload: String,
    signatures: Vec<Signature>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Signature {
    /// An unauthenticated hint, which is ignored.
    #[serde(default)]
    keyid: String,
    sig: String,
}

/// The claim that an in-toto statement makes about its subjects.
pub(super) trait Predicate: Serialize + DeserializeOwned {
    const TYPE: &'static str;
}

/// An in-toto statement.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Statement<P> {
    #[serde(rename = "_type")]
    kind: String,
    subject: Vec<Resource>,
    predicate_type: String,
    pub predicate: P,
}

/// An in-toto resource descriptor.
#[derive(Serialize, Deserialize)]
pub(super) struct Resource {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub uri: Option<String>,
    #[serde(default)]
    pub digest: BTreeMap<String, String>,
}

/// Returns DSSE's pre-authentication encoding of `payload`, which is what gets signed.
pub fn pre_auth_encoding(payload: &[u8]) -> Vec<u8> {
    let header = format!(
        "DSSEv1 {} {PAYLOAD_TYPE} {} ",
        PAYLOAD_TYPE.len(),
        payload.len()
    );
    [header.as_bytes(), payload].concat()
}

/// Decodes base64. DSSE allows both the standard and the URL-safe alphabet.
fn decode_base64(text: &str) -> Option<Vec<u8>> {
    let decoded = STANDARD.decode(text);
    decoded.or_else(|_| URL_SAFE.decode(text)).ok()
}

impl Certificate {
    /// Creates an envelope. `signature` must cover `pre_auth_encoding(payload)`.
    pub fn signed(payload: &[u8], signature: &[u8]) -> Self {
        Self {
            payload_type: PAYLOAD_TYPE.to_owned(),
            payload: STANDARD.encode(payload),
            signatures: vec![Signature {
                keyid: String::new(),
                sig: STANDARD.encode(signature),
            }],
        }
    }

    /// Returns whether `file` is a subject of the statement. Does not verify the signature.
    pub fn has_subject(&self, file: &Digest) -> bool {
        #[derive(Deserialize)]
        struct Subjects {
            subject: Vec<Resource>,
        }
        let payload = decode_base64(&self.payload).unwrap_or_default();
        let parsed = serde_json::from_slice(&payload);
        parsed.is_ok_and(|Subjects { subject }| contains_digest(&subject, file))
    }

    /// Returns why no host would count this certificate, whichever keys it trusts.
    pub fn unsupported_reason(&self) -> Option<String> {
        let payload = decode_base64(&self.payload).unwrap_or_default();
        let statement: serde_json::Value = serde_json::from_slice(&payload).unwrap_or_default();
        let field = |name: &str| {
            statement
                .get(name)
                .and_then(|it| it.as_str())
                .unwrap_or("none")
        };
        let (kind, predicate) = (field("_type"), field("predicateType"));
        if kind != STATEMENT_TYPE {
            return Some(format!(
                "its statement type is {kind}, and only {STATEMENT_TYPE} counts"
            ));
        }
        let is_known = [BUILD_PREDICATE, TEE_PREDICATE].contains(&predicate);
        (!is_known).then(|| {
            format!(
                "its predicate type is {predicate}, and only {} count",
                [BUILD_PREDICATE, TEE_PREDICATE].join(" and ")
            )
        })
    }

    /// Returns the signing key and the statement, if one of `keys` signed it.
    pub(super) fn verify<'a, P: Predicate>(
        &self,
        keys: &'a BTreeSet<Vec<u8>>,
    ) -> Option<(&'a Vec<u8>, Statement<P>)> {
        if self.payload_type != PAYLOAD_TYPE {
            return None;
        }
        let payload = decode_base64(&self.payload)?;
        let message = pre_auth_encoding(&payload);
        let key = keys.iter().find(|key| {
            let mut signatures = self.signatures.iter();
            signatures.any(|signature| {
                decode_base64(&signature.sig)
                    .is_some_and(|signature| verify_signature(key, &message, &signature))
            })
        });
        Some((key?, Statement::parse(&payload)?))
    }
}

/// Returns whether `signature` is a valid Ed25519 or ECDSA P-256 signature of `message` by `key`.
pub fn verify_signature(key: &[u8], message: &[u8], signature: &[u8]) -> bool {
    let algorithms: [&'static dyn VerificationAlgorithm; 2] = [&ED25519, &ECDSA_P256_SHA256_ASN1];
    algorithms.into_iter().any(|algorithm| {
        let key = UnparsedPublicKey::new(algorithm, key);
        key.verify(message, signature).is_ok()
    })
}

/// Returns whether one of `subjects` has the SHA-256 `file`.
fn contains_digest(subjects: &[Resource], file: &Digest) -> bool {
    let (file, mut subjects) = (file.to_string(), subjects.iter());
    subjects.any(|subject| subject.digest.get("sha256") == Some(&file))
}

impl<P: Predicate> Statement<P> {
    pub(super) fn new(file: &Digest, predicate: P) -> Self {
        Self {
            kind: STATEMENT_TYPE.to_owned(),
            subject: vec![Resource {
                name: Some("program".to_owned()),
                uri: None,
                digest: [("sha256".to_owned(), file.to_string())].into(),
            }],
            predicate_type: P::TYPE.to_owned(),
            predicate,
        }
    }

    /// Serializes the statement into the payload to sign.
    pub(super) fn to_payload(&self) -> serde_json::Result<Vec<u8>> {
        serde_json::to_vec(self)
    }

    /// Parses a payload. Returns `None` for another type of statement, or for JSON that other
    /// parsers could read differently.
    fn parse(payload: &[u8]) -> Option<Self> {
        // The first parse only rejects ambiguous JSON.
        serde_json::from_slice::<StrictJson>(payload).ok()?;
        let statement: Self = serde_json::from_slice(payload).ok()?;
        let has_expected_type =
            statement.kind == STATEMENT_TYPE && statement.predicate_type == P::TYPE;
        has_expected_type.then_some(statement)
    }

    pub(super) fn has_subject(&self, file: &Digest) -> bool {
        contains_digest(&self.subject, file)
    }
}
