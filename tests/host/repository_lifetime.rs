//! Tests a signed repository over years of renewals, rotations and removals, and the entries that
//! other tools write but that do not count.

use std::fs;
use std::slice::from_ref;

use aegis_updates_cluster::advice::repository_expiry;
use aegis_updates_host_release::LocalRepository;
use aegis_updates_host_release::keys::keygen;
use aegis_updates_model::base::base64::Base64;
use aegis_updates_model::releases::manifest::Manifest;
use jiff::Timestamp;
use serde_json::json;

use crate::interop::run_python_tuf;
use crate::threats::{NOW, RepositoryFixture, YEAR, binary, manifest};

/// There are two releases a month. The publisher does nothing else unless `status` asks for it.
#[tokio::test]
async fn repository_lasts_three_years() {
    let fixture = RepositoryFixture::new().await;
    let mut repository = fixture.stored_repository().await;
    let (key, file, start) = (
        [fixture.key_path("repository")],
        fixture.path("program"),
        Timestamp::now(),
    );
    let (mut root_key, mut rotations) = (fixture.path("repository.root"), 0);
    for step in 1..=74 {
        let now = start + YEAR * step / 24 - YEAR / 100;
        let wall_ms = now.as_millisecond().try_into().unwrap();
        let editor = LocalRepository::new(fixture.path("repository")).at(now);
        if let Some(warning) = repository_expiry::wait(&repository, wall_ms) {
            assert!(
                warning.detail.contains("root metadata expires in"),
                "{warning:?}"
            );
            let next_key = fixture.path(&format!("root-{step}"));
            keygen(&next_key).unwrap();
            editor
                .rotate_root(from_ref(&root_key), from_ref(&next_key), &key, YEAR)
                .await
                .unwrap();
            assert!(
                editor
                    .rotate(from_ref(&root_key), &key, YEAR)
                    .await
                    .is_err()
            );
            (root_key, rotations) = (next_key, rotations + 1);
        }
        let (release, previous) = (
            manifest(&format!("1.{step}.0")),
            manifest(&format!("1.{}.0", step - 1)),
        );
        fs::write(&file, release.version.to_string()).unwrap();
        editor.add(&file, &release, &key, YEAR).await.unwrap();
        editor.remove(&previous.version, &key, YEAR).await.unwrap();
        let verified = fixture.read_at(&repository, wall_ms).await.unwrap();
        assert!(verified.find(&release.version).is_some() && verified.releases.len() == 1);
        repository.metadata = verified.metadata;
    }
    assert_eq!(rotations, 3);
    // A host that knows only the first root follows the whole chain.
    assert_eq!(
        fixture
            .metadata("repository")
            .await
            .files
            .keys()
            .filter(|name| name.contains("root"))
            .count(),
        3
    );
}

#[tokio::test]
async fn expired_root_stops_the_publisher_until_it_is_renewed() {
    let fixture = RepositoryFixture::new().await;
    let (repository, key) = (
        fixture.stored_repository().await,
        [fixture.key_path("repository")],
    );
    let later = Timestamp::now() + YEAR * 2;
    let wall_ms = later.as_millisecond().try_into().unwrap();
    assert!(
        repository_expiry::wait(&repository, wall_ms)
            .unwrap()
            .detail
            .contains("has expired")
    );
    let editor = LocalRepository::new(fixture.path("repository")).at(later);
    assert!(
        editor
            .renew(&key, YEAR)
            .await
            .unwrap_err()
            .to_string()
            .contains("release rotate")
    );
    editor
        .rotate(&[fixture.path("repository.root")], &key, YEAR)
        .await
        .unwrap();
    fixture.read_at(&repository, wall_ms).await.unwrap();
}

#[tokio::test]
async fn irreversible_release_cannot_be_removed() {
    let fixture = RepositoryFixture::new().await;
    let release = Manifest {
        irreversible: true,
        ..manifest("2.0.0")
    };
    fixture.sign("repository", &release).await;
    let (editor, key) = (
        LocalRepository::new(fixture.path("repository")),
        [fixture.key_path("repository")],
    );
    assert!(
        editor
            .remove(&release.version, &key, YEAR)
            .await
            .unwrap_err()
            .to_string()
            .contains("must stay listed")
    );
}

#[tokio::test]
async fn certificate_with_another_statement_version_is_explained() {
    let fixture = RepositoryFixture::new().await;
    let statement = json!({ "_type": "https://in-toto.io/Statement/v0.1", "subject": [{ "name": "program", "digest": { "sha256": binary("1.1.0").digest } }] }).to_string();
    let envelope = json!({ "payloadType": "application/vnd.in-toto+json", "payload": Base64::from(statement.into_bytes()), "signatures": [] });
    let certificates = vec![serde_json::from_value(envelope).unwrap()];
    fixture
        .sign(
            "repository",
            &Manifest {
                certificates,
                ..manifest("1.1.0")
            },
        )
        .await;
    let verified = fixture
        .read_at(&fixture.pinned("repository"), NOW)
        .await
        .unwrap();
    assert!(
        verified.ignored[0].contains("Statement/v0.1, and only"),
        "{:?}",
        verified.ignored
    );
}

#[tokio::test]
#[ignore = "needs python-tuf: cargo xtask test --real"]
async fn plain_and_delegated_targets_are_explained() {
    let fixture = RepositoryFixture::new().await;
    fs::remove_dir_all(fixture.path("repository")).unwrap();
    run_python_tuf(
        &[fixture.path("repository"), fixture.path("program")],
        "make-foreign",
    );
    let verified = fixture
        .read_at(&fixture.pinned("repository"), NOW)
        .await
        .unwrap();
    let [plain, delegated] = &verified.ignored[..] else {
        panic!("{:?}", verified.ignored)
    };
    assert!(plain.contains("no release manifest") && delegated.contains("delegated to role team"));
    assert!(verified.releases.is_empty());
}

#[tokio::test]
async fn metadata_copied_as_text_is_rejected_with_the_cause() {
    let fixture = RepositoryFixture::new().await;
    let editor = LocalRepository::new(fixture.path("repository"));
    let mut files = editor.newest_metadata().unwrap().into_iter();
    let (name, text) = files.find(|it| it.0.ends_with("targets.json")).unwrap();
    for (converted, cause) in [
        (text.replace('\n', "\r\n"), "CRLF line endings"),
        (format!("\u{feff}{text}"), "a byte order mark"),
    ] {
        fs::write(
            fixture.path(&format!("repository/metadata/{name}")),
            converted,
        )
        .unwrap();
        let expected = format!("{name} has {cause}");
        let read = fixture.read_error().await;
        assert!(read.contains(&expected), "{read}");
        let renewed = editor.renew(&[fixture.key_path("repository")], YEAR).await;
        let renewed = renewed.unwrap_err().to_string();
        assert!(renewed.contains(&expected), "{renewed}");
    }
}
