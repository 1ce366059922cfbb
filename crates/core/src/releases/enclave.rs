//! Evidence that a release was built in a trusted execution environment (TEE), where not even the machine's owner reads
//! or changes what happens. Makers of such hardware sign evidence in forms of their own; whoever verified it says so in an
//! in-toto statement with a SCAI report (v0.3), signed like a build certificate. Each host names whose word counts.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::builders::Doubt;
use super::certificate::{Certificate, Predicate, Resource, Statement};
use crate::base::digest::Digest;

const ATTRIBUTE: &str = "BUILT_IN_TEE";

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
    const TYPE: &'static str = "https://in-toto.io/attestation/scai/v0.3";
}

/// Who verified which evidence of a build.
#[derive(Debug, Clone)]
pub struct Verified<'a> {
    pub file: Digest,
    /// A URI that names the verifier.
    pub verifier: &'a str,
    /// What the hardware signed, so that others can verify it again.
    pub evidence: Digest,
}

impl Verified<'_> {
    /// What the verifier signs, as `Certificate::signed` takes it.
    pub fn statement(&self) -> serde_json::Result<Vec<u8>> {
        let resource = |name, uri, digest| Resource { name, uri, digest };
        let evidence = [("sha256".to_owned(), self.evidence.to_string())].into();
        let report = Report {
            attributes: vec![Attribute {
                attribute: ATTRIBUTE.to_owned(),
                evidence: Some(resource(Some("evidence".to_owned()), None, evidence)),
            }],
            producer: Some(resource(None, Some(self.verifier.to_owned()), [].into())),
        };
        Statement::of(&self.file, report).written()
    }
}

/// Whether one of these verifiers says so of this very file, and names the evidence.
pub fn judge(
    verifiers: &BTreeSet<Vec<u8>>,
    certificates: &[Certificate],
    file: &Digest,
) -> Result<(), Doubt> {
    let says_so = |certificate: &Certificate| {
        let opened = certificate.opened::<Report>(verifiers);
        opened.is_some_and(|(_, statement)| {
            let mut attributes = statement.predicate.attributes.iter();
            let shown = |of_it: &Attribute| {
                let evidence = of_it.evidence.as_ref();
                evidence.is_some_and(|evidence| evidence.digest.contains_key("sha256"))
            };
            statement.is_of(file)
                && attributes.any(|of_it| of_it.attribute == ATTRIBUTE && shown(of_it))
        })
    };
    match verifiers.is_empty() || certificates.iter().any(says_so) {
        true => Ok(()),
        false => Err(Doubt::Unverified),
    }
}
