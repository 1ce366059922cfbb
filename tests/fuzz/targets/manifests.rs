//! Fuzzes release manifests, including their signed statements about the binary: build certificates
//! (from its builder) and enclave attestations (from the verifier of a trusted execution
//! environment).
//!
//! A manifest that decodes must survive a round trip, and no mutation may make its statements valid
//! for a different binary.

use std::collections::BTreeSet;
use std::num::NonZeroUsize;

use aegis_updates_host_release::keys::{attest, certify, keygen};
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::releases::builders::Builders;
use aegis_updates_model::releases::enclave;
use aegis_updates_model::releases::manifest::Manifest;
use rustls::pki_types::SubjectPublicKeyInfoDer;
use rustls::pki_types::pem::PemObject as _;
use serde_json::{Value, json};

use crate::runner::{JsonCodec, Target, Verdict};

#[tokio::test]
async fn manifests() {
    // Build one valid manifest, for a binary whose content is `built`. One key signs both
    // statements.
    let directory = tempfile::tempdir().expect("failed to create a directory");
    let (file, key) = (directory.path().join("built"), directory.path().join("key"));
    std::fs::write(&file, "built").expect("failed to write a file");
    let public_key = keygen(&key).expect("failed to generate a key");
    let public_key =
        SubjectPublicKeyInfoDer::from_pem_file(public_key).expect("failed to read the public key");
    let source = ("https://source.example", "0a1b");
    let certificate = certify(&file, "https://ci.example", source, &key).await;
    let evidence = directory.path().join("evidence");
    std::fs::write(&evidence, "a quote").expect("failed to write a file");
    let attested = attest(&file, "https://tee.example", &evidence, &key).await;
    let builders = Builders {
        keys: BTreeSet::from([public_key.to_vec()]),
        needed: NonZeroUsize::MIN,
    };
    let manifest = json!({
        "product": "aegis-server", "version": "1.2.0", "platform": "x86_64-linux", "notes": "faster",
        "critical": ["certificates"], "certificates": [certificate.expect("failed to certify"), attested.expect("failed to attest")],
    });
    let target = Target {
        name: "manifests",
        seeds: vec![manifest.to_string().into_bytes()],
        codec: Some(JsonCodec {
            decode: &|bytes| serde_json::from_slice(bytes).ok(),
            encode: &|value| serde_json::to_vec(&value).ok(),
        }),
        inputs: 10_000,
        check: &|_, bytes| check_input(bytes, &builders),
    };
    target.run();
}

fn check_input(bytes: &[u8], builders: &Builders) -> Result<Verdict, String> {
    let json_value = serde_json::from_slice::<Value>(bytes).ok();
    let Some(manifest) = json_value.and_then(|value| Manifest::read(value).ok()) else {
        return Ok(Verdict::Undecodable);
    };
    let encoded = serde_json::to_value(&manifest).map_err(|error| error.to_string())?;
    if Manifest::read(encoded).ok().as_ref() != Some(&manifest) {
        return Err(format!("{manifest:?} changed in a round trip"));
    }
    let certificates = &manifest.certificates;
    if builders.verify(certificates, &Digest::of(b"other")).is_ok() {
        return Err("the certificates are accepted for an unsigned binary".to_owned());
    }
    if enclave::verify(&builders.keys, certificates, &Digest::of(b"other")).is_ok() {
        return Err("the attestation is accepted for an unattested binary".to_owned());
    }
    match builders.verify(certificates, &Digest::of(b"built")) {
        Ok(_) => Ok(Verdict::Accepted),
        Err(_) => Ok(Verdict::Rejected),
    }
}
