//! A host's requirements for a release beyond its signature: build certificates, an attested
//! trusted execution environment (TEE), or a local rebuild.

use std::collections::BTreeSet;

use super::builders::{AttestationError, Builders, Certified};
use super::enclave;
use super::manifest::Manifest;
use crate::base::digest::Digest;

#[derive(Debug, Default, PartialEq, Eq)]
pub struct AttestationPolicy {
    /// The trusted builders. `None` if no build certificates are required.
    pub builders: Option<Builders>,
    /// The public keys of the trusted TEE verifiers, in X.509 encoding.
    pub verifiers: BTreeSet<Vec<u8>>,
    /// The digests of binaries that this host's operators rebuilt themselves. `None` if no rebuild
    /// is required.
    pub rebuilt: Option<BTreeSet<Digest>>,
}

impl AttestationPolicy {
    /// Checks the binary with digest `binary` against every requirement, and returns the builders
    /// that certified it.
    pub fn verify(
        &self,
        manifest: &Manifest,
        binary: &Digest,
    ) -> Result<BTreeSet<String>, AttestationError> {
        // The manifest's release ID must match its source and this binary.
        let provenance = manifest.provenance.as_ref();
        if provenance.is_some_and(|claimed| !claimed.matches(&manifest.product, binary)) {
            return Err(AttestationError::ReleaseIdMismatch);
        }
        // Enough trusted builders must have built this binary, from the commit that the manifest
        // names.
        let mut certified = Certified::default();
        if let Some(builders) = &self.builders {
            certified = builders.verify(&manifest.certificates, binary)?;
            if let Some(claimed) = provenance
                && !certified
                    .commits
                    .split(' ')
                    .any(|built| built == claimed.commit)
            {
                return Err(AttestationError::SourceMismatch {
                    signed: claimed.commit.clone(),
                    built: certified.commits,
                });
            }
        }
        // Check the TEE attestation and the local rebuild, if they are required.
        enclave::verify(&self.verifiers, &manifest.certificates, binary)?;
        match &self.rebuilt {
            Some(rebuilt) if !rebuilt.contains(binary) => Err(AttestationError::NotRebuilt),
            _ => Ok(certified.builders),
        }
    }
}
