//! Attestations that a release was built in a trusted execution environment (TEE), which even the
//! machine's owner cannot inspect or alter.
//!
//! Each hardware vendor signs evidence in its own format, so hosts do not check it directly. A
//! verifier checks it and issues an in-toto statement with a SCAI (Software Supply Chain Attribute
//! Integrity, v0.3) report, signed like a build certificate. Each host configures the verifiers
//! that it trusts.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::builders::AttestationError;
use super::certificate::{Certificate, Predicate, Resource, Statement};
use crate::base::digest::Digest;

const TEE_ATTRIBUTE: &str = "BUILT_IN_TEE";

/// A SCAI report: the attributes that its producer asserts about a file.
#[derive(Serialize, Deserialize)]
struct Report {
    attributes: Vec<Attribute>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    producer: Option<Resource>,
}

#[derive(Serialize, Deserialize)]
struct Attribute {
    attribute: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    evidence: Option<Resource>,
}

impl Predicate for Report {
    const TYPE: &'static str = super::certificate::TEE_PREDICATE;
}

/// A verifier's claim that it checked the TEE evidence for the build of `file`.
#[derive(Debug, Clone)]
pub struct TeeAttestation<'a> {
    pub file: Digest,
    /// A URI that identifies the verifier.
    pub verifier: &'a str,
    /// The digest of the evidence that the hardware signed, so that others can verify it again.
    pub evidence: Digest,
}

impl TeeAttestation<'_> {
    /// Returns the payload that the verifier signs and passes to `Certificate::signed`.
    pub fn statement(&self) -> serde_json::Result<Vec<u8>> {
        let resource = |name, uri, digest| Resource { name, uri, digest };
        let evidence = [("sha256".to_owned(), self.evidence.to_string())].into();
        let report = Report {
            attributes: vec![Attribute {
                attribute: TEE_ATTRIBUTE.to_owned(),
                evidence: Some(resource(Some("evidence".to_owned()), None, evidence)),
            }],
            producer: Some(resource(None, Some(self.verifier.to_owned()), [].into())),
        };
        Statement::new(&self.file, report).to_payload()
    }
}

/// Checks that one of `verifiers` attests that `file` was built in a TEE and identifies the
/// evidence. Passes if no verifiers are configured.
#[cfg_attr(feature = "testing", visibility::make(pub))]
pub(crate) fn verify(
    verifiers: &BTreeSet<Vec<u8>>,
    certificates: &[Certificate],
    file: &Digest,
) -> Result<(), AttestationError> {
    let attests = |certificate: &Certificate| {
        let verified = certificate.verify::<Report>(verifiers);
        verified.is_some_and(|(_, statement)| {
            let mut attributes = statement.predicate.attributes.iter();
            let has_evidence = |entry: &Attribute| {
                let evidence = entry.evidence.as_ref();
                evidence.is_some_and(|evidence| evidence.digest.contains_key("sha256"))
            };
            statement.has_subject(file)
                && attributes.any(|entry| entry.attribute == TEE_ATTRIBUTE && has_evidence(entry))
        })
    };
    if verifiers.is_empty() || certificates.iter().any(attests) {
        Ok(())
    } else {
        Err(AttestationError::Unverified)
    }
}
