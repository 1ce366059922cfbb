//! Tests a release's provenance (its declared source) against its release ID, its build
//! certificates and the operators' own rebuild.

use std::fs;

use aegis_updates_core::base::digest::Digest;
use aegis_updates_core::releases::certificate::{Certificate, encoded};
use aegis_updates_core::releases::manifest::Manifest;
use aegis_updates_core::releases::provenance::Provenance;
use aegis_updates_host::binary::Reach;
use aegis_updates_host::trust::keys::signature;
use serde_json::json;

use super::certified::{SOURCE, judged, word, world};
use super::threats::{World, binary, manifest};

#[tokio::test]
async fn the_id_and_the_builders_must_fit_the_source_that_is_signed() {
    let world = world().await;
    let said = |commit: &str, of: &str| {
        let inputs = [("Cargo.lock".to_owned(), Digest::of(b"lock"))].into();
        let product = manifest(of).product;
        Provenance::new(
            &product,
            SOURCE.0.to_owned(),
            commit.to_owned(),
            inputs,
            &binary(of).digest,
        )
    };
    let mut other_lock = said(SOURCE.1, "1.1.0");
    other_lock.inputs.clear();
    for (provenance, code) in [
        (said(SOURCE.1, "1.1.0"), None),
        (said(SOURCE.1, "1.0.0"), Some("other_release_id")),
        (other_lock, Some("other_release_id")),
        (said("4e5f6a7b", "1.1.0"), Some("other_source")),
    ] {
        let manifest = Manifest {
            provenance: Some(provenance),
            certificates: vec![
                word(&world, "ci", "https://ci.example", "1.1.0").await,
                word(&world, "lab", "https://lab.example", "1.1.0").await,
            ],
            ..manifest("1.1.0")
        };
        world.sign("repository", &manifest).await;
        let refused = world.admits(&binary("1.1.0")).await.err();
        assert_eq!(refused.as_ref().and_then(|why| why.split(':').next()), code);
    }
}

#[tokio::test]
async fn a_host_may_run_only_what_its_operators_built_too() {
    let world = World::new().await;
    let list = world.path("rebuilt");
    let world = world.configured(&Reach {
        rebuilt: Some(list.clone()),
        ..Reach::default()
    });
    let (signed, other) = (binary("1.0.0"), binary("0.9.0").digest);
    fs::write(&list, format!("{other}  1.0.0\n# {}\n", signed.digest)).unwrap();
    let refused = world.admits(&signed).await.unwrap_err();
    assert!(refused.starts_with("not_rebuilt: "), "{refused}");
    fs::write(&list, format!("{}  1.0.0\r\n", signed.digest)).unwrap();
    assert_eq!(world.admits(&signed).await, Ok(()));
}

/// Uses the structure of a GitHub Actions statement, with test values and a test key.
#[tokio::test]
async fn a_statement_in_the_form_of_a_public_build_service_counts() {
    let world = world().await;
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
    let signed = signature(&world.path("ci"), &encoded(&payload)).await;
    let service = Certificate::signed(&payload, &signed.unwrap());
    let lab = word(&world, "lab", "https://lab.example", "1.1.0").await;
    assert_eq!(judged(&world, "1.1.0", vec![service, lab]).await, Ok(()));
}
