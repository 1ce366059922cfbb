//! Whether enough builders made the same file from the same source, by their certificates.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroUsize;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::certificate::{Certificate, Predicate, Resource, Statement};
use crate::base::digest::Digest;

/// That `externalParameters` are the source's repository and its commit.
const BUILD: &str = "urn:aegis-updates:build:1";

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Provenance {
    build_definition: BuildDefinition,
    run_details: RunDetails,
}

impl Provenance {
    /// The commits of all that went into it.
    fn source(&self) -> String {
        let dependencies = self.build_definition.resolved_dependencies.iter();
        let commits = dependencies.filter_map(|one| one.digest.get("gitCommit"));
        let commits: BTreeSet<&str> = commits.map(String::as_str).collect();
        commits.into_iter().collect::<Vec<_>>().join(" ")
    }
}

impl Predicate for Provenance {
    const TYPE: &'static str = "https://slsa.dev/provenance/v1";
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

/// Who built what from what.
#[derive(Debug, Clone)]
pub struct Build<'a> {
    pub file: Digest,
    /// A URI that names the builder.
    pub builder: &'a str,
    /// Of the source's repository.
    pub source: &'a str,
    pub commit: &'a str,
}

/// Whose word a host asks for, and of how many of them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Builders {
    /// Public keys: Ed25519 or ECDSA on P-256, as X.509 writes them.
    pub keys: BTreeSet<Vec<u8>>,
    pub needed: NonZeroUsize,
}

/// What enough builders agree on.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Certified {
    /// Of all that went into it, with blanks between.
    pub commits: String,
    pub builders: BTreeSet<String>,
}

/// Why the word of others is not enough.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Doubt {
    /// One of the two files is not what the source says.
    #[error(
        "{builder} built a different binary from the same source; investigate the mismatch before running this release"
    )]
    Disputed { builder: String },
    #[error(
        "this host requires build certificates from {needed} builder(s) for the same source, but found {}",
        listed(.found)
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
    OtherId,
    #[error("the signed manifest names commit {signed}, but the builders built {built}")]
    OtherSource { signed: String, built: String },
    #[error(
        "this host runs only binaries that are listed in origins.rebuilt; build the release yourself, then run `aegis-updates release verify VERSION --rebuilt FILE` to print the line to add"
    )]
    NotRebuilt,
}

impl Doubt {
    pub const fn code(&self) -> &'static str {
        match self {
            Self::Disputed { .. } => "builders_disagree",
            Self::Missing { .. } => "builders_missing",
            Self::Unverified => "tee_unverified",
            Self::OtherId => "other_release_id",
            Self::OtherSource { .. } => "other_source",
            Self::NotRebuilt => "not_rebuilt",
        }
    }
}

fn listed(names: &BTreeSet<String>) -> String {
    match names.is_empty() {
        true => "no valid certificate".to_owned(),
        false => {
            let names: Vec<&str> = names.iter().map(String::as_str).collect();
            format!("valid certificates only from {}", names.join(" and "))
        }
    }
}

impl Build<'_> {
    /// What the builder signs, as `Certificate::signed` takes it.
    pub fn statement(&self) -> serde_json::Result<Vec<u8>> {
        let provenance = Provenance {
            build_definition: BuildDefinition {
                build_type: BUILD.to_owned(),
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
        Statement::of(&self.file, provenance).written()
    }
}

impl Builders {
    /// Whether as many of them as are needed built this very file, from the same source.
    pub fn judge(&self, certificates: &[Certificate], file: &Digest) -> Result<Certified, Doubt> {
        let (mut keys, mut names) = (BTreeSet::new(), BTreeSet::new());
        let mut by_source: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
        for certificate in certificates {
            let Some((key, statement)) = certificate.opened::<Provenance>(&self.keys) else {
                continue;
            };
            let is_of_it = statement.is_of(file);
            let source = statement.predicate.source();
            let builder = statement.predicate.run_details.builder.id;
            if !is_of_it {
                return Err(Doubt::Disputed { builder });
            }
            // Neither a key nor a builder counts twice.
            if !keys.contains(key) && names.insert(builder.clone()) {
                keys.insert(key);
                by_source.entry(source).or_default().insert(builder);
            }
        }
        let needed = self.needed;
        let found = by_source.into_iter().max_by_key(|(_, names)| names.len());
        let (commits, found) = found.unwrap_or_default();
        match found.len() >= needed.get() {
            true => Ok(Certified {
                commits,
                builders: found,
            }),
            false => Err(Doubt::Missing { needed, found }),
        }
    }
}
