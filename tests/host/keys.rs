//! Tests signing keys for release repositories: signature thresholds, stolen keys, and recovery by
//! rotating the root.

use std::fs;
use std::slice::from_ref;

use aegis_updates_core::releases::repository::Repository;
use aegis_updates_host::binary::Reach;
use aegis_updates_host::trust::Keyring;
use aegis_updates_host::trust::keys::keygen;
use aegis_updates_host::trust::make::Workshop;

use super::threats::{NOW, World, YEAR, binary, manifest};

#[tokio::test]
async fn one_key_counted_twice_is_one() {
    let world = World::new().await;
    let (one, other) = (world.path("one"), world.path("other"));
    keygen(&one).unwrap();
    keygen(&other).unwrap();
    assert!(keygen(&one).is_err(), "a key is never replaced");
    let key = [world.key("repository")];
    let twice = Workshop::new(world.path("twice"));
    let refused = twice.init(&[one.clone(), one.clone()], 2, &key, YEAR).await;
    assert!(refused.unwrap_err().contains("2 distinct keys"));
    assert!(twice.init(&[one, other], 2, &key, YEAR).await.is_ok());
}

/// The root needs both of its keys. One signature is not enough, even if it is repeated.
#[tokio::test]
async fn key_below_the_threshold_gives_nobody_a_new_root() {
    let world = World::new().await;
    let keys = ["one", "other", "key", "next"].map(|name| world.path(name));
    keys.iter().for_each(|key| drop(keygen(key).unwrap()));
    let (root_keys, key, next) = (&keys[..2], &keys[2..3], &keys[3..]);
    let workshop = Workshop::new(world.path("two"));
    workshop.init(root_keys, 2, key, YEAR).await.unwrap();
    let first = fs::read_to_string(world.path("two/metadata/1.root.json")).unwrap();
    workshop.rotate(root_keys, next, YEAR).await.unwrap();
    let path = world.path("two/metadata/2.root.json");
    let signed: serde_json::Value = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
    let signatures = signed["signatures"].as_array().unwrap().clone();
    for (signatures, is_right) in [
        (vec![signatures[0].clone()], false),
        (vec![signatures[0].clone(), signatures[0].clone()], false),
        (signatures, true),
    ] {
        let mut root = signed.clone();
        root["signatures"] = signatures.into();
        fs::write(&path, root.to_string()).unwrap();
        let repository = Repository {
            url: format!("file://{}", world.path("two").display()),
            root: first.clone(),
            ..world.pinned("two")
        };
        let read = world.read_at(&repository, NOW).await;
        assert_eq!(read.is_ok(), is_right, "{:?}", read.map(|read| read.root));
    }
}

/// An attacker keeps signing with a stolen release key, in a copy of the repository from before the
/// rotation.
#[tokio::test]
async fn revoked_key_a_host_that_followed_a_newer_root_never_goes_back() {
    let world = World::new().await;
    world.copy("repository", "stolen");
    fs::copy(world.key("repository"), world.key("stolen")).unwrap();
    let (root, fresh) = (world.path("repository.root"), world.path("fresh.key"));
    keygen(&fresh).unwrap();
    let workshop = Workshop::new(world.path("repository"));
    let stolen = [world.key("stolen")];
    let by_the_old = workshop.rotate(&stolen, from_ref(&fresh), YEAR).await;
    assert!(by_the_old.unwrap_err().contains("required, 0 given"));
    workshop
        .rotate(&[root], from_ref(&fresh), YEAR)
        .await
        .unwrap();
    fs::rename(&fresh, world.key("repository")).unwrap();
    world.sign("repository", &manifest("1.1.0")).await;

    for _ in 0..20 {
        world.sign("stolen", &manifest("6.6.6")).await;
        let renewed = Workshop::new(world.path("stolen"));
        renewed.renew(&[world.key("stolen")], YEAR).await.unwrap();
    }
    let pinned = Repository {
        root: fs::read_to_string(world.path("stolen/metadata/1.root.json")).unwrap(),
        ..world.pinned("repository")
    };
    // A host that has not seen the new root cannot detect this.
    let late = Keyring::new(world.path("late"), &Reach::default());
    fs::create_dir(world.path("late")).unwrap();
    for (name, version, keyring, is_right) in [
        ("repository", "1.1.0", &world.keyring, true),
        ("stolen", "6.6.6", &world.keyring, false),
        ("stolen", "6.6.6", &late, true),
    ] {
        let metadata = world.metadata(name).await;
        let kept = Repository {
            metadata,
            ..pinned.clone()
        };
        let admitted = keyring
            .admits(&binary(version), None, Some(&kept), NOW)
            .await;
        assert_eq!(admitted.is_ok(), is_right, "{name}: {admitted:?}");
    }
}

/// Fast-forward attack: an attacker with the release key inflates the metadata versions, so that
/// the owner's metadata appears older.
#[tokio::test]
async fn fast_forward_a_new_root_begins_the_count_anew() {
    let world = World::new().await;
    world.copy("repository", "stolen");
    let thief = Workshop::new(world.path("stolen"));
    let stolen = [world.key("repository")];
    for _ in 0..20 {
        thief.renew(&stolen, YEAR).await.unwrap();
    }
    world.copy("repository", "owned");
    world.copy("stolen", "repository");
    let counted = world.kept().await;
    let old = binary("1.0.0");
    let admitted = world.keyring.admits(&old, None, Some(&counted), NOW).await;
    assert!(admitted.is_ok(), "{admitted:?}");

    // Both the hosts and the cluster now reject metadata that the owner signs with the same key.
    world.copy("owned", "repository");
    world.sign("repository", &manifest("1.1.0")).await;
    let refused = world.refused().await;
    assert!(refused.starts_with("metadata_older: "), "{refused}");
    let versions = world.metadata("repository").await.versions;
    assert!(!versions.follows(&counted.metadata.versions));

    let (root, fresh) = (world.path("repository.root"), world.path("fresh.key"));
    keygen(&fresh).unwrap();
    let rotated = Workshop::new(world.path("repository"));
    let rotated = rotated.rotate(&[root], from_ref(&fresh), YEAR).await;
    rotated.unwrap();
    let versions = world.metadata("repository").await.versions;
    assert!(versions.timestamp < counted.metadata.versions.timestamp);
    assert!(versions.follows(&counted.metadata.versions));
    let pinned = Repository {
        metadata: world.metadata("repository").await,
        ..counted
    };
    let new = binary("1.1.0");
    let admitted = world.keyring.admits(&new, None, Some(&pinned), NOW).await;
    assert!(admitted.is_ok(), "{admitted:?}");
}

/// The cluster state holds a different file under the name of the host's first root. No trusted
/// root signed it, so the host keeps its own.
#[tokio::test]
async fn a_root_that_was_never_followed_is_not_kept() {
    let world = World::new().await;
    assert_eq!(world.admits(&binary("1.0.0")).await, Ok(()));
    let own = fs::read(world.path("host/root.json")).unwrap();
    world.publish("other").await;
    let mut kept = world.kept().await;
    let hostile = world.pinned("other").root;
    let files = &mut kept.metadata.files;
    files.insert("1.root.json".to_owned(), hostile);
    let old = binary("1.0.0");
    let admitted = world.keyring.admits(&old, None, Some(&kept), NOW).await;
    assert!(admitted.is_ok(), "{admitted:?}");
    assert_eq!(fs::read(world.path("host/root.json")).unwrap(), own);
}
