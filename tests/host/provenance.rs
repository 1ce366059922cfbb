//! Tests how a host verifies a release's provenance: the source commit and build inputs that the
//! release declares. They must match its release ID, a hash of the source and the binary, and its
//! build certificates, the signed statements of its builders.
//!
//! Also tests the `rebuilt` list, which holds the digests of the binaries that the operators have
//! rebuilt themselves, and a certificate in the GitHub Actions format.

use std::fs;

use aegis_updates_host_release::FetchConfig;
use aegis_updates_host_release::keys::signature;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::releases::certificate::{Certificate, pre_auth_encoding};
use aegis_updates_model::releases::manifest::Manifest;
use aegis_updates_model::releases::provenance::Provenance;
use serde_json::json;

use super::threats::{RepositoryFixture, binary, manifest};
use crate::build_certificates::{SOURCE, certificate, fixture, publish_and_verify};

#[tokio::test]
async fn release_id_and_certificates_must_match_signed_source() {
    let fixture = fixture().await;
    let provenance_for = |commit: &str, version: &str| {
        let inputs = [("Cargo.lock".to_owned(), Digest::of(b"lock"))].into();
        let product = manifest(version).product;
        Provenance::new(
            &product,
            SOURCE.0.to_owned(),
            commit.to_owned(),
            inputs,
            &binary(version).digest,
        )
    };
    // Changing the inputs afterwards invalidates the release ID.
    let mut changed_inputs = provenance_for(SOURCE.1, "1.1.0");
    changed_inputs.inputs.clear();
    // Each case has the expected error code, or `None` if the host accepts the release.
    for (provenance, code) in [
        (provenance_for(SOURCE.1, "1.1.0"), None),
        (provenance_for(SOURCE.1, "1.0.0"), Some("other_release_id")),
        (changed_inputs, Some("other_release_id")),
        (provenance_for("4e5f6a7b", "1.1.0"), Some("other_source")),
    ] {
        let manifest = Manifest {
            provenance: Some(provenance),
            certificates: vec![
                certificate(&fixture, "ci", "https://ci.example", "1.1.0").await,
                certificate(&fixture, "lab", "https://lab.example", "1.1.0").await,
            ],
            ..manifest("1.1.0")
        };
        fixture.sign("repository", &manifest).await;
        let rejection = fixture.verify_binary(&binary("1.1.0")).await.err();
        assert_eq!(
            rejection
                .as_ref()
                .and_then(|message| message.split(':').next()),
            code
        );
    }
}

#[tokio::test]
async fn rebuilt_list_restricts_accepted_binaries() {
    let fixture = RepositoryFixture::new().await;
    let list = fixture.path("rebuilt");
    let fixture = fixture.with_config(&FetchConfig {
        rebuilt: Some(list.clone()),
        ..FetchConfig::default()
    });
    let (signed, other) = (binary("1.0.0"), binary("0.9.0").digest);
    // The signed binary's digest appears only in a comment, which does not count.
    fs::write(&list, format!("{other}  1.0.0\n# {}\n", signed.digest)).unwrap();
    let rejection = fixture.verify_binary(&signed).await.unwrap_err();
    assert!(rejection.starts_with("not_rebuilt: "), "{rejection}");
    fs::write(&list, format!("{}  1.0.0\r\n", signed.digest)).unwrap();
    assert_eq!(fixture.verify_binary(&signed).await, Ok(()));
}

/// Uses the structure of a GitHub Actions statement, with test values and a test key.
#[tokio::test]
async fn github_actions_statement_is_accepted() {
    let fixture = fixture().await;
    let (source, commit) = SOURCE;
    let statement = json!({
        "_type": "https://in-toto.io/Statement/v1",
        "subject": [{ "name": "aegis-server", "digest": { "sha256": binary("1.1.0").digest } }],
        "predicateType": "https://slsa.dev/provenance/v1",
        "predicate": {
            "buildDefinition": {
                "buildType": "https://slsa-framework.github.io/github-actions-buildtypes/workflow/v1",
                "externalParameters": { "workflow": { "ref": "refs/tags/v1.1.0", "repository": source, "path": "release.yml" } },
                "internalParameters": { "github": { "event_name": "push", "repository_id": "1" } },
                "resolvedDependencies": [{ "uri": format!("git+{source}@refs/tags/v1.1.0"), "digest": { "gitCommit": commit } }],
            },
            "runDetails": {
                "builder": { "id": "https://github.com/actions/runner/github-hosted" },
                "metadata": { "invocationId": format!("{source}/actions/runs/1/attempts/1") },
            },
        },
    });
    let payload = statement.to_string().into_bytes();
    let signed = signature(&fixture.path("ci"), &pre_auth_encoding(&payload)).await;
    let github_certificate = Certificate::signed(&payload, &signed.unwrap());
    let lab = certificate(&fixture, "lab", "https://lab.example", "1.1.0").await;
    assert_eq!(
        publish_and_verify(&fixture, "1.1.0", vec![github_certificate, lab]).await,
        Ok(())
    );
}
