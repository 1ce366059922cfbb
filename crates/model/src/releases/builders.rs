//! Checks build certificates to confirm that enough independent builders produced the same binary
//! from the same source. A certificate is a signed statement in the SLSA provenance format.
//!
//! This file also creates the statement that a builder signs, and defines `AttestationError`.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroUsize;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::certificate::{Certificate, Predicate, Resource, Statement};
use crate::base::digest::Digest;

/// The SLSA build type whose `externalParameters` are the source repository and the commit.
const BUILD_TYPE: &str = "urn:aegis-updates:build:1";

/// The SLSA provenance (v1) predicate.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Provenance {
    build_definition: BuildDefinition,
    run_details: RunDetails,
}

impl Provenance {
    /// Returns the commits of all build inputs, sorted and separated by spaces.
    fn source(&self) -> String {
        let dependencies = self.build_definition.resolved_dependencies.iter();
        let commits = dependencies.filter_map(|input| input.digest.get("gitCommit"));
        let commits: BTreeSet<&str> = commits.map(String::as_str).collect();
        commits.into_iter().collect::<Vec<_>>().join(" ")
    }
}

impl Predicate for Provenance {
    const TYPE: &'static str = super::certificate::BUILD_PREDICATE;
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct BuildDefinition {
    build_type: String,
    external_parameters: Value,
    #[serde(default)]
    resolved_dependencies: Vec<Resource>,
}

#[derive(Serialize, Deserialize)]
struct RunDetails {
    builder: Builder,
}

#[derive(Serialize, Deserialize)]
struct Builder {
    id: String,
}

/// A builder's claim that it built `file` from a commit.
#[derive(Debug, Clone)]
pub struct Build<'a> {
    pub file: Digest,
    /// A URI that identifies the builder.
    pub builder: &'a str,
    /// The URL of the source repository.
    pub source: &'a str,
    pub commit: &'a str,
}

/// The builders that a host trusts, and how many of them must certify a release.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Builders {
    /// Ed25519 or ECDSA P-256 public keys, in X.509 encoding.
    pub keys: BTreeSet<Vec<u8>>,
    pub needed: NonZeroUsize,
}

/// The source on which enough builders agree, and those builders.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Certified {
    /// The commits of all build inputs, separated by spaces.
    pub commits: String,
    pub builders: BTreeSet<String>,
}

/// Why a release does not meet a host's attestation policy.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AttestationError {
    /// A trusted builder produced a different binary, so one of the two does not match the source.
    #[error(
        "{builder} built a different binary from the same source; investigate the mismatch before running this release"
    )]
    Disputed { builder: String },
    #[error(
        "this host requires build certificates from {needed} builder(s) for the same source, but found {}",
        describe_certificates(.found)
    )]
    Missing {
        needed: NonZeroUsize,
        found: BTreeSet<String>,
    },
    #[error(
        "this host requires an attestation that the release was built in a trusted execution environment, but found none from a trusted verifier"
    )]
    Unverified,
    #[error(
        "the release ID does not match the release's source and binary; the signer must add the release to the repository again"
    )]
    ReleaseIdMismatch,
    #[error("the signed manifest names commit {signed}, but the builders built {built}")]
    SourceMismatch { signed: String, built: String },
    #[error(
        "this host runs only binaries that are listed in origins.rebuilt; build the release yourself, then run `aegis-updates release verify VERSION --rebuilt FILE` to print the line to add"
    )]
    NotRebuilt,
}

impl AttestationError {
    pub const fn code(&self) -> &'static str {
        match self {
            Self::Disputed { .. } => "builders_disagree",
            Self::Missing { .. } => "builders_missing",
            Self::Unverified => "tee_unverified",
            Self::ReleaseIdMismatch => "other_release_id",
            Self::SourceMismatch { .. } => "other_source",
            Self::NotRebuilt => "not_rebuilt",
        }
    }
}

fn describe_certificates(names: &BTreeSet<String>) -> String {
    if names.is_empty() {
        "no valid certificate".to_owned()
    } else {
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        format!("valid certificates only from {}", names.join(" and "))
    }
}

impl Build<'_> {
    /// Returns the payload that the builder signs and passes to `Certificate::signed`.
    pub fn statement(&self) -> serde_json::Result<Vec<u8>> {
        let provenance = Provenance {
            build_definition: BuildDefinition {
                build_type: BUILD_TYPE.to_owned(),
                external_parameters: json!({ "source": self.source, "commit": self.commit }),
                resolved_dependencies: vec![Resource {
                    name: None,
                    uri: Some(self.source.to_owned()),
                    digest: [("gitCommit".to_owned(), self.commit.to_owned())].into(),
                }],
            },
            run_details: RunDetails {
                builder: Builder {
                    id: self.builder.to_owned(),
                },
            },
        };
        Statement::new(&self.file, provenance).to_payload()
    }
}

impl Builders {
    /// Checks that enough trusted builders built `file` from the same source. A single trusted
    /// certificate for a different file fails the check.
    #[cfg_attr(feature = "testing", visibility::make(pub))]
    pub(crate) fn verify(
        &self,
        certificates: &[Certificate],
        file: &Digest,
    ) -> Result<Certified, AttestationError> {
        // Group the trusted builders by the source that they built.
        let (mut keys, mut names) = (BTreeSet::new(), BTreeSet::new());
        let mut by_source: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
        for certificate in certificates {
            let Some((key, statement)) = certificate.verify::<Provenance>(&self.keys) else {
                continue;
            };
            let matches_file = statement.has_subject(file);
            let source = statement.predicate.source();
            let builder = statement.predicate.run_details.builder.id;
            if !matches_file {
                return Err(AttestationError::Disputed { builder });
            }
            // Count each key and each builder only once.
            if !keys.contains(key) && names.insert(builder.clone()) {
                keys.insert(key);
                by_source.entry(source).or_default().insert(builder);
            }
        }
        // The largest group must reach the required number.
        let needed = self.needed;
        let found = by_source.into_iter().max_by_key(|(_, names)| names.len());
        let (commits, found) = found.unwrap_or_default();
        if found.len() >= needed.get() {
            Ok(Certified {
                commits,
                builders: found,
            })
        } else {
            Err(AttestationError::Missing { needed, found })
        }
    }
}
