//! What a host asks of a release beyond its signature: builders, a trusted execution environment, a rebuild of its own.

use std::collections::BTreeSet;

use super::builders::{Builders, Certified, Doubt};
use super::enclave;
use super::manifest::Manifest;
use crate::base::digest::Digest;

#[derive(Debug, Default)]
pub struct Demands {
    pub builders: Option<Builders>,
    /// Public keys, as X.509 writes them.
    pub verifiers: BTreeSet<Vec<u8>>,
    /// The programs that this host's operators built themselves. `None`: that is not asked for.
    pub rebuilt: Option<BTreeSet<Digest>>,
}

impl Demands {
    /// The builders whose certificates count for this program.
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
