//! A host's requirements for a release beyond its signature: build certificates, an attested
//! trusted execution environment (TEE), or a local rebuild.

use std::collections::BTreeSet;

use super::builders::{Builders, Certified, Doubt};
use super::enclave;
use super::manifest::Manifest;
use crate::base::digest::Digest;

#[derive(Debug, Default)]
pub struct Demands {
    pub builders: Option<Builders>,
    /// The public keys of the trusted TEE verifiers, in X.509 encoding.
    pub verifiers: BTreeSet<Vec<u8>>,
    /// The digests of binaries that this host's operators rebuilt themselves. `None` if no rebuild
    /// is required.
    pub rebuilt: Option<BTreeSet<Digest>>,
}

impl Demands {
    /// Checks the binary with digest `program` against every requirement, and returns the builders
    /// that certified it.
    pub fn judge(&self, manifest: &Manifest, program: &Digest) -> Result<BTreeSet<String>, Doubt> {
        let provenance = manifest.provenance.as_ref();
        if provenance.is_some_and(|said| !said.is_of(&manifest.product, program)) {
            return Err(Doubt::OtherId);
        }
        let mut certified = Certified::default();
        if let Some(builders) = &self.builders {
            certified = builders.judge(&manifest.certificates, program)?;
            if let Some(said) = provenance
                && !certified
                    .commits
                    .split(' ')
                    .any(|built| built == said.commit)
            {
                return Err(Doubt::OtherSource {
                    signed: said.commit.clone(),
                    built: certified.commits,
                });
            }
        }
        enclave::judge(&self.verifiers, &manifest.certificates, program)?;
        match &self.rebuilt {
            Some(rebuilt) if !rebuilt.contains(program) => Err(Doubt::NotRebuilt),
            _ => Ok(certified.builders),
        }
    }
}
