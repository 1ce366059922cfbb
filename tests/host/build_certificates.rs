//! Tests build certificates: signed statements in which a builder attests that it built a binary
//! from a given source. Covers which certificates count, and forged or conflicting ones.
//!
//! Also tests enclave attestations, and the error for a release that requires an intermediate
//! version.
//!
//! `RepositoryFixture` provides a signed repository with release 1.0.0, and a host that verifies
//! it. The content of each test binary is its version string.

use std::fs;
use std::num::NonZeroUsize;
use std::path::PathBuf;

use aegis_updates_host_release::FetchConfig;
use aegis_updates_host_release::keys::{attest, certify, keygen, signature};
use aegis_updates_model::releases::certificate::{Certificate, pre_auth_encoding};
use aegis_updates_model::releases::enclave;
use aegis_updates_model::releases::manifest::Manifest;
use aegis_updates_testbed::support::programs::assert_contains;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use rustls::pki_types::SubjectPublicKeyInfoDer;
use rustls::pki_types::pem::PemObject as _;

use super::interop::run_python_tuf;
use super::threats::{NOW, RepositoryFixture, binary, manifest};

/// The repository URL and commit that the test certificates name.
pub const SOURCE: (&str, &str) = ("https://source.example/aegis", "0a1b2c3d");

/// Creates a fixture whose host requires certificates from two of three builders.
pub async fn fixture() -> RepositoryFixture {
    let fixture = RepositoryFixture::new().await;
    let keys = ["ci", "lab", "friend"].map(|name| fixture.path(name));
    let public = keys.map(|key| keygen(&key).unwrap());
    fixture.with_config(&require_builders(public.to_vec(), Some(2)))
}

fn require_builders(builders: Vec<PathBuf>, needed: Option<usize>) -> FetchConfig {
    FetchConfig {
        builders,
        builders_needed: needed.and_then(NonZeroUsize::new),
        ..FetchConfig::default()
    }
}

/// Creates a certificate which states that `builder` built a file with this content, and signs it
/// with the named key.
pub async fn certificate(
    fixture: &RepositoryFixture,
    signer: &str,
    builder: &str,
    content: &str,
) -> Certificate {
    let built = fixture.path("built");
    fs::write(&built, content).unwrap();
    let certified = certify(&built, builder, SOURCE, &fixture.path(signer)).await;
    certified.unwrap()
}

/// Publishes a release with these certificates and returns whether the host accepts it.
pub async fn publish_and_verify(
    fixture: &RepositoryFixture,
    version: &str,
    certificates: Vec<Certificate>,
) -> Result<(), String> {
    let manifest = Manifest {
        certificates,
        ..manifest(version)
    };
    fixture.sign("repository", &manifest).await;
    fixture.verify_binary(&binary(version)).await
}

#[tokio::test]
async fn release_needs_required_number_of_builders() {
    let fixture = fixture().await;
    let rejection = fixture.verify_binary(&binary("1.0.0")).await.unwrap_err();
    assert!(rejection.starts_with("builders_missing: "), "{rejection}");
    let ci = certificate(&fixture, "ci", "https://ci.example", "1.1.0").await;
    let lab = certificate(&fixture, "lab", "https://lab.example", "1.1.0").await;
    let rejection = publish_and_verify(&fixture, "1.1.0", vec![ci])
        .await
        .unwrap_err();
    assert!(
        rejection.ends_with("valid certificates only from https://ci.example"),
        "{rejection}"
    );
    // The second builder's certificate adds to the first.
    assert_eq!(
        publish_and_verify(&fixture, "1.1.0", vec![lab]).await,
        Ok(())
    );
}

#[tokio::test]
async fn duplicate_builder_counts_once() {
    // None of these counts as a second builder: the same certificate, key or builder name, or an
    // untrusted key.
    for (signer, name) in [
        ("ci", "ci"),
        ("ci", "lab"),
        ("lab", "ci"),
        ("stranger", "stranger"),
    ] {
        let (fixture, content) = (fixture().await, "1.1.0");
        keygen(&fixture.path("stranger")).unwrap();
        let ci = certificate(&fixture, "ci", "https://ci.example", content).await;
        let second = certificate(
            &fixture,
            signer,
            &format!("https://{name}.example"),
            content,
        )
        .await;
        let rejection = publish_and_verify(&fixture, content, vec![ci, second.clone()]).await;
        assert!(rejection.is_err(), "{second:?}");
    }
}

/// If the certificates name different commits, it is unclear which source should be audited.
#[tokio::test]
async fn builders_of_different_sources_do_not_count_together() {
    let fixture = fixture().await;
    let (binary_digest, builders) = (binary("1.1.0").digest, fixture.builders());
    let ci = certificate(&fixture, "ci", "https://ci.example", "1.1.0").await;
    let certify_commit = async |commit: &str| {
        let source = (SOURCE.0, commit);
        let (built, key) = (fixture.path("built"), fixture.path("lab"));
        certify(&built, "https://lab.example", source, &key)
            .await
            .unwrap()
    };
    let same = [ci.clone(), certify_commit(SOURCE.1).await];
    assert_eq!(builders.verify(&same, &binary_digest).err(), None);
    let rejection = builders.verify(&[ci, certify_commit("4e5f6a7b").await], &binary_digest);
    let message = rejection.unwrap_err().to_string();
    assert_contains(&message, &["for the same source"]);
}

/// If one source yields two different binaries, one of them contains something that is not in the
/// source.
#[tokio::test]
async fn conflicting_certificates_block_the_release() {
    let fixture = fixture().await;
    let binary_digest = binary("1.1.0").digest;
    let ci = certificate(&fixture, "ci", "https://ci.example", "1.1.0").await;
    let lab = certificate(&fixture, "lab", "https://lab.example", "1.1.0").await;
    let friend = certificate(&fixture, "friend", "https://friend.example", "another").await;
    let builders = fixture.builders();
    assert_eq!(
        builders
            .verify(&[ci.clone(), lab.clone()], &binary_digest)
            .err(),
        None
    );
    let rejection = builders.verify(&[ci, lab, friend.clone()], &binary_digest);
    let message = rejection.unwrap_err().to_string();
    assert!(
        message.starts_with("https://friend.example built a different binary"),
        "{message}"
    );
    // The publisher gets an error already when signing the release.
    let manifest = Manifest {
        certificates: vec![friend],
        ..manifest("1.1.0")
    };
    let rejection = fixture.try_sign("repository", &manifest).await.unwrap_err();
    assert_contains(&rejection, &["a certificate does not match"]);
}

/// A signature covers both the payload and its type.
#[tokio::test]
async fn swapped_payload_or_type_is_rejected() {
    let fixture = fixture().await;
    let (binary_digest, builders) = (binary("1.1.0").digest, fixture.builders());
    let ci = certificate(&fixture, "ci", "https://ci.example", "1.1.0").await;
    let old = certificate(&fixture, "lab", "https://lab.example", "1.0.0").await;
    let lab = certificate(&fixture, "lab", "https://lab.example", "1.1.0").await;
    assert_eq!(
        builders
            .verify(&[ci.clone(), lab.clone()], &binary_digest)
            .err(),
        None
    );
    // Forge one certificate with another payload's signature, and one with a changed payload type.
    let [fresh, stale] = [&lab, &old].map(|envelope| serde_json::to_value(envelope).unwrap());
    let mut wrong_signature = fresh.clone();
    wrong_signature["signatures"] = stale["signatures"].clone();
    let mut wrong_type = fresh;
    wrong_type["payloadType"] = "application/json".into();
    for forged in [wrong_signature, wrong_type] {
        let forged: Certificate = serde_json::from_value(forged).unwrap();
        assert!(
            builders
                .verify(&[ci.clone(), forged], &binary_digest)
                .is_err()
        );
    }
}

/// With a duplicate JSON key, different parsers could disagree about which file was built.
#[tokio::test]
async fn statement_with_duplicate_json_keys_is_rejected() {
    let fixture = fixture().await;
    let (binary_digest, builders) = (binary("1.1.0").digest, fixture.builders());
    let ci = certificate(&fixture, "ci", "https://ci.example", "1.1.0").await;
    let lab = certificate(&fixture, "lab", "https://lab.example", "1.1.0").await;
    // Insert a second `sha256` key into the statement. Both variants are then signed correctly.
    let payload = serde_json::to_value(&lab).unwrap()["payload"].clone();
    let payload = STANDARD.decode(payload.as_str().unwrap()).unwrap();
    let plain = String::from_utf8(payload).unwrap();
    let digest_field = format!("\"sha256\":\"{binary_digest}\"");
    let duplicated_field = format!("\"sha256\":\"{}\",{digest_field}", "0".repeat(64));
    let doubled = plain.replace(&digest_field, &duplicated_field);
    assert_ne!(plain, doubled);
    for (payload, is_valid) in [(plain, true), (doubled, false)] {
        let signed = signature(&fixture.path("lab"), &pre_auth_encoding(payload.as_bytes())).await;
        let lab = Certificate::signed(payload.as_bytes(), &signed.unwrap());
        let result = builders.verify(&[ci.clone(), lab], &binary_digest);
        assert_eq!(result.is_ok(), is_valid, "{result:?}");
    }
}

#[tokio::test]
async fn invalid_builder_configuration_fails_closed() {
    let fixture = RepositoryFixture::new().await;
    let (key, absent) = (fixture.path("ci"), fixture.path("absent"));
    let public = keygen(&key).unwrap();
    // The cases: a missing key file, a private key instead of a public one, and too few distinct
    // keys.
    for (builders, needed, expected_text) in [
        (vec![absent], None, "absent"),
        (vec![key], None, "ci"),
        (
            vec![public.clone(), public],
            Some(2),
            "`origins.builders_needed` is 2",
        ),
    ] {
        let config = require_builders(builders, needed);
        let other = RepositoryFixture::new().await.with_config(&config);
        let read = other.read_at(&other.pinned("repository"), NOW).await;
        let rejection = read.map(|read| read.releases).unwrap_err().to_string();
        assert!(
            rejection.contains("origins.builders") && rejection.contains(expected_text),
            "{rejection}"
        );
    }
}

/// Certificates are exchanged in both directions with securesystemslib, a Python signing library.
/// It signs with Ed25519 and with ECDSA on P-256, as build services do.
#[tokio::test]
#[ignore = "needs python-tuf: cargo xtask test --real"]
async fn certificates_interoperate_with_securesystemslib() {
    let fixture = RepositoryFixture::new().await;
    let file = fixture.path("built");
    fs::write(&file, "1.1.0").unwrap();
    run_python_tuf(&[fixture.path("host"), file], "certify");
    let host_path = |name: &str| fixture.path("host").join(name);
    let python_certificates = ["ed25519.json", "ecdsa.json"].map(|name| {
        let text = fs::read_to_string(host_path(name)).unwrap();
        serde_json::from_str(&text).unwrap()
    });
    let keys = ["ed25519.pub", "ecdsa.pub"].map(host_path);
    let fixture = fixture.with_config(&require_builders(keys.to_vec(), None));
    assert_eq!(
        publish_and_verify(&fixture, "1.1.0", python_certificates.to_vec()).await,
        Ok(())
    );

    let public = keygen(&fixture.path("ci")).unwrap();
    let our_certificate = certificate(&fixture, "ci", "https://ci.example", "1.1.0").await;
    let text = fixture.path("ours.json");
    fs::write(&text, serde_json::to_string(&our_certificate).unwrap()).unwrap();
    let certified_digest = run_python_tuf(&[text, public], "certified");
    assert_eq!(certified_digest, binary("1.1.0").digest.to_string());
}

/// If a host configures enclave verifiers, one of them must have attested this exact file.
#[tokio::test]
async fn enclave_attestation_requires_configured_verifier() {
    let fixture = RepositoryFixture::new().await;
    let keys = ["verifier", "stranger"].map(|name| fixture.path(name));
    let [public, _] = keys.clone().map(|key| keygen(&key).unwrap());
    let fixture = fixture.with_config(&FetchConfig {
        tee_verifiers: vec![public],
        ..FetchConfig::default()
    });
    let evidence = fixture.path("quote");
    fs::write(&evidence, "signed by the machine").unwrap();
    // Key 0 belongs to the configured verifier, and key 1 is untrusted.
    let attest_with = async |key: usize, content: &str| {
        let built = fixture.path("built");
        fs::write(&built, content).unwrap();
        let signer = "https://verifier.example";
        attest(&built, signer, &evidence, &keys[key]).await.unwrap()
    };
    let build_certificate =
        certificate(&fixture, "verifier", "https://verifier.example", "1.1.0").await;
    let other_attestation = attest_with(0, "1.2.0").await;
    // Rejected: no attestation, an untrusted key, and a build certificate in place of an
    // attestation.
    for certificates in [
        vec![],
        vec![attest_with(1, "1.1.0").await],
        vec![build_certificate],
    ] {
        let rejection = publish_and_verify(&fixture, "1.1.0", certificates)
            .await
            .unwrap_err();
        assert_contains(&rejection, &["trusted execution environment"]);
    }
    // An attestation is valid only for the file that it names.
    let binary_digest = binary("1.1.0").digest;
    let verifier = SubjectPublicKeyInfoDer::from_pem_file(fixture.path("verifier.pub"));
    let verifiers = [verifier.unwrap().to_vec()].into();
    assert!(enclave::verify(&verifiers, &[other_attestation], &binary_digest).is_err());
    let certificate = attest_with(0, "1.1.0").await;
    assert_eq!(
        publish_and_verify(&fixture, "1.1.0", vec![certificate]).await,
        Ok(())
    );
}

/// The fixture reports that the database runs 0.9.0.
#[tokio::test]
async fn error_names_required_intermediate_release() {
    let fixture = RepositoryFixture::new().await;
    let sign_and_verify = async |version: &str, from: &str| {
        let manifest = Manifest {
            upgrades_from: Some(from.parse().unwrap()),
            ..manifest(version)
        };
        fixture.sign("repository", &manifest).await;
        fixture.verify_binary(&binary(version)).await
    };
    assert_eq!(sign_and_verify("1.1.0", "0.9.0").await, Ok(()));
    let rejection = sign_and_verify("2.0.0", "1.1.0").await.unwrap_err();
    assert!(
        rejection.ends_with("0.9.0 is running; roll 1.1.0 first"),
        "{rejection}"
    );
}
