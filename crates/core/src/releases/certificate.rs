//! Build certificates: a builder signs that this very file came out when it built a release from its source. Each is an
//! in-toto statement (v1) with SLSA provenance (v1) in a DSSE envelope (v1), as build services write them. Whose keys
//! count is each host's own to say.

use std::collections::{BTreeMap, BTreeSet};

use aws_lc_rs::signature::{
    ECDSA_P256_SHA256_ASN1, ED25519, UnparsedPublicKey, VerificationAlgorithm,
};
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::exact::Exact;
use crate::base::digest::Digest;

const PAYLOAD: &str = "application/vnd.in-toto+json";
const STATEMENT: &str = "https://in-toto.io/Statement/v1";

/// DSSE envelope: the payload is signed as it stands there, and read only afterwards.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Certificate {
    payload_type: String,
    payload: String,
    signatures: Vec<Signature>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Signature {
    /// A hint, which is not followed.
    #[serde(default)]
    keyid: String,
    sig: String,
}

/// What a statement says of its subjects.
pub(super) trait Predicate: Serialize + DeserializeOwned {
    const TYPE: &'static str;
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Statement<P> {
    #[serde(rename = "_type")]
    kind: String,
    subject: Vec<Resource>,
    predicate_type: String,
    pub predicate: P,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Resource {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub uri: Option<String>,
    #[serde(default)]
    pub digest: BTreeMap<String, String>,
}

/// What is signed of a payload: DSSE's pre-authentication encoding.
pub fn encoded(payload: &[u8]) -> Vec<u8> {
    let head = format!("DSSEv1 {} {PAYLOAD} {} ", PAYLOAD.len(), payload.len());
    [head.as_bytes(), payload].concat()
}

/// Both alphabets are allowed.
fn decoded(text: &str) -> Option<Vec<u8>> {
    let decoded = STANDARD.decode(text);
    decoded.or_else(|_| URL_SAFE.decode(text)).ok()
}

impl Certificate {
    /// `signature`: over `encoded(payload)`.
    pub fn signed(payload: &[u8], signature: &[u8]) -> Self {
        Self {
            payload_type: PAYLOAD.to_owned(),
            payload: STANDARD.encode(payload),
            signatures: vec![Signature {
                keyid: String::new(),
                sig: STANDARD.encode(signature),
            }],
        }
    }

    /// Whether it says anything of this file, whoever signed it.
    pub fn is_of(&self, file: &Digest) -> bool {
        #[derive(Deserialize)]
        struct Any {
            subject: Vec<Resource>,
        }
        let payload = decoded(&self.payload).unwrap_or_default();
        let any = serde_json::from_slice(&payload);
        any.is_ok_and(|Any { subject }| is_one(&subject, file))
    }

    /// What it says, if one of these keys signed it, and which.
    pub(super) fn opened<'a, P: Predicate>(
        &self,
        keys: &'a BTreeSet<Vec<u8>>,
    ) -> Option<(&'a Vec<u8>, Statement<P>)> {
        if self.payload_type != PAYLOAD {
            return None;
        }
        let payload = decoded(&self.payload)?;
        let message = encoded(&payload);
        let key = keys.iter().find(|key| {
            let mut signatures = self.signatures.iter();
            signatures.any(|signature| {
                decoded(&signature.sig).is_some_and(|signature| is_by(key, &message, &signature))
            })
        });
        Some((key?, Statement::read(&payload)?))
    }
}

/// Whether this key signed that: Ed25519 or ECDSA on P-256.
pub fn is_by(key: &[u8], message: &[u8], signature: &[u8]) -> bool {
    let algorithms: [&'static dyn VerificationAlgorithm; 2] = [&ED25519, &ECDSA_P256_SHA256_ASN1];
    algorithms.into_iter().any(|algorithm| {
        let key = UnparsedPublicKey::new(algorithm, key);
        key.verify(message, signature).is_ok()
    })
}

fn is_one(subjects: &[Resource], file: &Digest) -> bool {
    let (file, mut subjects) = (file.to_string(), subjects.iter());
    subjects.any(|subject| subject.digest.get("sha256") == Some(&file))
}

impl<P: Predicate> Statement<P> {
    pub(super) fn of(file: &Digest, predicate: P) -> Self {
        Self {
            kind: STATEMENT.to_owned(),
            subject: vec![Resource {
                name: Some("program".to_owned()),
                uri: None,
                digest: [("sha256".to_owned(), file.to_string())].into(),
            }],
            predicate_type: P::TYPE.to_owned(),
            predicate,
        }
    }

    /// As it is signed.
    pub(super) fn written(&self) -> serde_json::Result<Vec<u8>> {
        serde_json::to_vec(self)
    }

    /// `None`: a statement of another kind, or one that others may read otherwise.
    fn read(payload: &[u8]) -> Option<Self> {
        serde_json::from_slice::<Exact>(payload).ok()?;
        let statement: Self = serde_json::from_slice(payload).ok()?;
        let is_one = statement.kind == STATEMENT && statement.predicate_type == P::TYPE;
        is_one.then_some(statement)
    }

    pub(super) fn is_of(&self, file: &Digest) -> bool {
        is_one(&self.subject, file)
    }
}
