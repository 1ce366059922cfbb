//! Generates private key files and signs with them, for the CLI commands that sign releases, build
//! certificates, attestations and approvals.

use std::fs;
use std::path::{Path, PathBuf};

use aegis_updates_host_os::digest_of;
use aegis_updates_host_os::files::write_durably;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::releases::builders::Build;
use aegis_updates_model::releases::certificate::{Certificate, pre_auth_encoding};
use aegis_updates_model::releases::enclave::TeeAttestation;
use anyhow::{Context as _, bail};
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::Ed25519KeyPair;
use rcgen::KeyPair;
use rustls::pki_types::PrivatePkcs8KeyDer;
use rustls::pki_types::pem::{self, PemObject as _};
use tough::async_trait;
use tough::key_source::KeySource;
use tough::sign::{Sign, parse_keypair};

/// A PKCS #8 private key in a PEM file, the format that `openssl genpkey -algorithm ed25519`
/// writes.
#[derive(Debug, Clone)]
pub(crate) struct KeyFile(pub PathBuf);

#[async_trait]
impl KeySource for KeyFile {
    async fn as_sign(
        &self,
    ) -> Result<Box<dyn Sign>, Box<dyn std::error::Error + Send + Sync + 'static>> {
        let path = self.0.display();
        let key = aegis_updates_host_os::files::read_pem(&self.0)
            .map_err(pem::Error::Io)
            .and_then(|text| PrivatePkcs8KeyDer::from_pem_slice(text.as_bytes()));
        let key =
            key.map_err(|error| format!("failed to read a private key from {path}: {error}"))?;
        let parsed = parse_keypair(key.secret_pkcs8_der());
        Ok(Box::new(
            parsed.map_err(|error| format!("{path}: {error}"))?,
        ))
    }

    async fn write(
        &self,
        _: &str,
        _: &str,
    ) -> Result<(), Box<dyn std::error::Error + Send + Sync + 'static>> {
        Err("writing to a key file is not supported".into())
    }
}

/// Generates an Ed25519 key that only this user can read, writes the public key to `FILE.pub` and
/// returns that path. Never overwrites an existing private key.
pub fn keygen(path: &Path) -> anyhow::Result<PathBuf> {
    if path.exists() {
        bail!(
            "{} already exists; refusing to overwrite a key",
            path.display()
        );
    }
    // Use PKCS #8 version 1, because OpenSSL 3.0 cannot read version 2.
    let key = Ed25519KeyPair::generate_pkcs8v1(&SystemRandom::new())?;
    let key = KeyPair::try_from(key.as_ref())?;
    let mut public = path.as_os_str().to_owned();
    public.push(".pub");
    let public = PathBuf::from(public);
    let files = [
        (path, key.serialize_pem(), 0o600),
        (&public, key.public_key_pem(), 0o644),
    ];
    for (path, text, mode) in files {
        write_durably(path, text.as_bytes(), mode)?;
    }
    Ok(public)
}

/// Signs a builder's statement that building this source and commit produced `file`.
pub async fn certify(
    file: &Path,
    builder: &str,
    (source, commit): (&str, &str),
    key: &Path,
) -> anyhow::Result<Certificate> {
    let build = Build {
        file: digest(file)?,
        builder,
        source,
        commit,
    };
    sign_statement(build.statement(), key).await
}

/// Signs a verifier's statement that `file` was built in a trusted execution environment. The
/// statement includes the digest of the `evidence` file.
pub async fn attest(
    file: &Path,
    verifier: &str,
    evidence: &Path,
    key: &Path,
) -> anyhow::Result<Certificate> {
    let attestation = TeeAttestation {
        file: digest(file)?,
        verifier,
        evidence: digest(evidence)?,
    };
    sign_statement(attestation.statement(), key).await
}

/// Returns the SHA-256 digest of the file at `path`.
pub fn digest(path: &Path) -> anyhow::Result<Digest> {
    let digest = fs::File::open(path).and_then(|file| digest_of(&file));
    digest.with_context(|| path.display().to_string())
}

async fn sign_statement(
    statement: serde_json::Result<Vec<u8>>,
    key: &Path,
) -> anyhow::Result<Certificate> {
    let statement = statement?;
    let signature = signature(key, &pre_auth_encoding(&statement)).await?;
    Ok(Certificate::signed(&statement, &signature))
}

/// Signs `message` with the private key in the file `key`.
pub async fn signature(key: &Path, message: &[u8]) -> anyhow::Result<Vec<u8>> {
    let key = KeyFile(key.to_owned()).as_sign().await;
    let key = key.map_err(anyhow::Error::msg)?;
    let signature = key.sign(message, &SystemRandom::new()).await;
    signature.map_err(anyhow::Error::msg)
}
