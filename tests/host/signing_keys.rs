//! Tests signing keys for release repositories, which follow The Update Framework (TUF): signature
//! thresholds, stolen keys, and recovery by rotating the root. The root is the metadata file that
//! lists the trusted keys.
//!
//! `RepositoryFixture` provides a repository named `repository` with release 1.0.0, and the keyring
//! in which one host stores the metadata that it has verified.

use std::fs;
use std::slice::from_ref;

use aegis_updates_host_release::keys::keygen;
use aegis_updates_host_release::{FetchConfig, Keyring, LocalRepository};
use aegis_updates_model::releases::repository::Repository;

use super::threats::{NOW, RepositoryFixture, YEAR, binary, manifest};

#[tokio::test]
async fn duplicate_key_counts_once() {
    let fixture = RepositoryFixture::new().await;
    let (one, other) = (fixture.path("one"), fixture.path("other"));
    keygen(&one).unwrap();
    keygen(&other).unwrap();
    assert!(keygen(&one).is_err(), "a key is never replaced");
    let key = [fixture.key_path("repository")];
    let editor = LocalRepository::new(fixture.path("twice"));
    // A threshold of 2 cannot be met by listing one key twice.
    let rejection = editor
        .init(&[one.clone(), one.clone()], 2, &key, YEAR)
        .await;
    assert!(
        rejection
            .unwrap_err()
            .to_string()
            .contains("2 distinct keys")
    );
    assert!(editor.init(&[one, other], 2, &key, YEAR).await.is_ok());
}

/// The root needs both of its keys. One signature is not enough, even if it is repeated.
#[tokio::test]
async fn root_rotation_requires_signature_threshold() {
    let fixture = RepositoryFixture::new().await;
    let keys = ["one", "other", "key", "next"].map(|name| fixture.path(name));
    keys.iter().for_each(|key| drop(keygen(key).unwrap()));
    let (root_keys, key, next) = (&keys[..2], &keys[2..3], &keys[3..]);
    let editor = LocalRepository::new(fixture.path("two"));
    editor.init(root_keys, 2, key, YEAR).await.unwrap();
    let first_root = fs::read_to_string(fixture.path("two/metadata/1.root.json")).unwrap();
    editor.rotate(root_keys, next, YEAR).await.unwrap();
    // Rewrite the second root with each set of signatures, and read it starting from the first
    // root.
    let path = fixture.path("two/metadata/2.root.json");
    let signed: serde_json::Value = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
    let signatures = signed["signatures"].as_array().unwrap().clone();
    for (signatures, should_pass) in [
        (vec![signatures[0].clone()], false),
        (vec![signatures[0].clone(), signatures[0].clone()], false),
        (signatures, true),
    ] {
        let mut root = signed.clone();
        root["signatures"] = signatures.into();
        fs::write(&path, root.to_string()).unwrap();
        let repository = Repository {
            url: format!("file://{}", fixture.path("two").display()),
            root: first_root.clone(),
            ..fixture.pinned("two")
        };
        let result = fixture.read_at(&repository, NOW).await;
        assert_eq!(
            result.is_ok(),
            should_pass,
            "{:?}",
            result.map(|result| result.root)
        );
    }
}

/// An attacker keeps signing with a stolen release key, in a copy of the repository from before the
/// rotation.
#[tokio::test]
async fn rotated_key_is_rejected_after_new_root() {
    let fixture = RepositoryFixture::new().await;
    fixture.copy("repository", "stolen");
    fs::copy(fixture.key_path("repository"), fixture.key_path("stolen")).unwrap();
    // The release key cannot rotate the root. The owner does so with the root key.
    let (root, new_key) = (fixture.path("repository.root"), fixture.path("fresh.key"));
    keygen(&new_key).unwrap();
    let editor = LocalRepository::new(fixture.path("repository"));
    let stolen = [fixture.key_path("stolen")];
    let rotation_with_stolen_key = editor.rotate(&stolen, from_ref(&new_key), YEAR).await;
    assert!(
        rotation_with_stolen_key
            .unwrap_err()
            .to_string()
            .contains("1 required, 0 of those given are current")
    );
    editor
        .rotate(&[root], from_ref(&new_key), YEAR)
        .await
        .unwrap();
    fs::rename(&new_key, fixture.key_path("repository")).unwrap();
    fixture.sign("repository", &manifest("1.1.0")).await;

    // The attacker signs 6.6.6, and raises the metadata versions above the owner's.
    for _ in 0..20 {
        fixture.sign("stolen", &manifest("6.6.6")).await;
        let renewed = LocalRepository::new(fixture.path("stolen"));
        renewed
            .renew(&[fixture.key_path("stolen")], YEAR)
            .await
            .unwrap();
    }
    let pinned = Repository {
        root: fs::read_to_string(fixture.path("stolen/metadata/1.root.json")).unwrap(),
        ..fixture.pinned("repository")
    };
    // A host that has not seen the new root cannot detect this.
    let outdated_keyring = Keyring::new(fixture.path("late"), &FetchConfig::default());
    fs::create_dir(fixture.path("late")).unwrap();
    for (name, version, keyring, should_pass) in [
        ("repository", "1.1.0", &fixture.keyring, true),
        ("stolen", "6.6.6", &fixture.keyring, false),
        ("stolen", "6.6.6", &outdated_keyring, true),
    ] {
        let metadata = fixture.metadata(name).await;
        let stored = Repository {
            metadata,
            ..pinned.clone()
        };
        let verified = keyring
            .verify_release(&binary(version), None, Some(&stored), NOW)
            .await;
        assert_eq!(verified.is_ok(), should_pass, "{name}: {verified:?}");
    }
}

/// Fast-forward attack: an attacker with the release key inflates the metadata versions, so that
/// the owner's metadata appears older.
#[tokio::test]
async fn root_rotation_recovers_from_fast_forward_attack() {
    let fixture = RepositoryFixture::new().await;
    fixture.copy("repository", "stolen");
    let attacker_editor = LocalRepository::new(fixture.path("stolen"));
    let stolen = [fixture.key_path("repository")];
    for _ in 0..20 {
        attacker_editor.renew(&stolen, YEAR).await.unwrap();
    }
    fixture.copy("repository", "owned");
    fixture.copy("stolen", "repository");
    let inflated = fixture.stored_repository().await;
    let old = binary("1.0.0");
    let verified = fixture
        .keyring
        .verify_release(&old, None, Some(&inflated), NOW)
        .await;
    assert!(verified.is_ok(), "{verified:?}");

    // Both the hosts and the cluster now reject metadata that the owner signs with the same key.
    fixture.copy("owned", "repository");
    fixture.sign("repository", &manifest("1.1.0")).await;
    let rejection = fixture.read_error().await;
    assert!(rejection.starts_with("metadata_older: "), "{rejection}");
    let versions = fixture.metadata("repository").await.versions;
    assert!(!versions.may_replace(&inflated.metadata.versions));

    // After the root is rotated, the lower versions are accepted again.
    let (root, new_key) = (fixture.path("repository.root"), fixture.path("fresh.key"));
    keygen(&new_key).unwrap();
    let rotated = LocalRepository::new(fixture.path("repository"));
    let rotated = rotated.rotate(&[root], from_ref(&new_key), YEAR).await;
    rotated.unwrap();
    let versions = fixture.metadata("repository").await.versions;
    assert!(versions.timestamp < inflated.metadata.versions.timestamp);
    assert!(versions.may_replace(&inflated.metadata.versions));
    let pinned = Repository {
        metadata: fixture.metadata("repository").await,
        ..inflated
    };
    let new = binary("1.1.0");
    let verified = fixture
        .keyring
        .verify_release(&new, None, Some(&pinned), NOW)
        .await;
    assert!(verified.is_ok(), "{verified:?}");
}

/// The cluster state holds a different file under the name of the host's first root. No trusted
/// root signed it, so the host keeps its own.
#[tokio::test]
async fn unverified_root_is_not_stored() {
    let fixture = RepositoryFixture::new().await;
    assert_eq!(fixture.verify_binary(&binary("1.0.0")).await, Ok(()));
    let stored_root = fs::read(fixture.path("host/root.json")).unwrap();
    fixture.create_repository("other").await;
    let mut stored = fixture.stored_repository().await;
    let foreign_root = fixture.pinned("other").root;
    let files = &mut stored.metadata.files;
    files.insert("1.root.json".to_owned(), foreign_root);
    let old = binary("1.0.0");
    let verified = fixture
        .keyring
        .verify_release(&old, None, Some(&stored), NOW)
        .await;
    assert!(verified.is_ok(), "{verified:?}");
    assert_eq!(
        fs::read(fixture.path("host/root.json")).unwrap(),
        stored_root
    );
}
