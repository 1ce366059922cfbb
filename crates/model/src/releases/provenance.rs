//! Records what a release was built from (its provenance), and derives the release ID from those
//! inputs and the binary's digest.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::json;
use utoipa::ToSchema;

use crate::base::digest::Digest;

/// The source and inputs from which a release was built.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Provenance {
    /// The release ID: the SHA-256 digest of the JSON array `[product, source, commit, inputs,
    /// binary's SHA-256]`, serialized without whitespace and with the inputs sorted by name.
    pub id: Digest,
    /// The URL of the source repository.
    pub source: String,
    pub commit: String,
    /// The SHA-256 digests of the build recipe, the toolchain description and the lock files, keyed
    /// by file name.
    #[serde(default)]
    pub inputs: BTreeMap<String, Digest>,
}

impl Provenance {
    /// Builds the record and computes its release ID. `binary` is the binary's SHA-256 digest.
    pub fn new(
        product: &str,
        source: String,
        commit: String,
        inputs: BTreeMap<String, Digest>,
        binary: &Digest,
    ) -> Self {
        let id_input = json!([product, source, commit, inputs, binary]);
        let id = Digest::of(id_input.to_string().as_bytes());
        Self {
            id,
            source,
            commit,
            inputs,
        }
    }

    /// Returns whether `id` is the correct release ID for this product and binary.
    pub fn matches(&self, product: &str, binary: &Digest) -> bool {
        let Self {
            id,
            source,
            commit,
            inputs,
        } = self.clone();
        Self::new(product, source, commit, inputs, binary).id == id
    }
}
