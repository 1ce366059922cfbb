//! Tests which signed releases a repository offers to a cluster as its next update: superseded
//! releases, required intermediate versions, cohorts and re-signing. Also tests offline
//! verification of copied metadata.
//!
//! `RepositoryFixture` starts with release 1.0.0 signed. Offers are ordered newest first, and
//! `YEAR` is the validity period of new metadata.

use aegis_updates_host_release::LocalRepository;
use aegis_updates_model::releases::breaking_changes::{Kind, declared};
use aegis_updates_model::releases::manifest::Manifest;
use aegis_updates_model::releases::repository::Repository;
use semver::Version;

use super::threats::{NOW, RepositoryFixture, YEAR, binary, manifest};

/// A host still accepts a superseded release, so that it can finish an update in progress.
#[tokio::test]
async fn superseded_release_is_not_offered() {
    let fixture = RepositoryFixture::new().await;
    for version in ["1.1.0", "1.2.0"] {
        fixture.sign("repository", &manifest(version)).await;
    }
    let newest_offer = async || {
        fixture.stored_repository().await.metadata.offers[0]
            .version
            .to_string()
    };
    assert_eq!(newest_offer().await, "1.2.0");
    let editor = LocalRepository::new(fixture.path("repository"));
    let keys = [fixture.key_path("repository")];
    let supersede = async |version: &str, replacement: &str| {
        let (version, replacement) = (version.parse().unwrap(), replacement.parse().unwrap());
        editor.supersede(&version, &replacement, &keys, YEAR).await
    };
    // The replacement must be another release in the repository.
    assert!(supersede("1.2.0", "1.2.0").await.is_err());
    assert!(supersede("1.2.0", "9.9.9").await.is_err());
    supersede("1.2.0", "1.1.0").await.unwrap();
    assert_eq!(newest_offer().await, "1.1.0");
    assert_eq!(fixture.verify_binary(&binary("1.2.0")).await, Ok(()));
}

/// A cluster that is too old for the newest release is offered the intermediate one.
#[tokio::test]
async fn required_intermediate_release_is_offered() {
    let fixture = RepositoryFixture::new().await;
    for (version, from) in [
        ("1.1.0", None),
        ("1.2.0", Some("1.1.0")),
        ("1.3.0", Some("1.1.0")),
    ] {
        let manifest = Manifest {
            upgrades_from: from.map(|from| from.parse().unwrap()),
            ..manifest(version)
        };
        fixture.sign("repository", &manifest).await;
    }
    let offers = fixture.stored_repository().await.metadata.offers;
    let offers: Vec<_> = offers
        .iter()
        .map(|offer| offer.version.to_string())
        .collect();
    assert_eq!(offers, ["1.3.0", "1.1.0"]);

    // This holds even if the intermediate release is superseded.
    let editor = LocalRepository::new(fixture.path("repository"));
    let (old, replacement) = (Version::new(1, 1, 0), Version::new(1, 3, 0));
    let keys = [fixture.key_path("repository")];
    let superseded = editor.supersede(&old, &replacement, &keys, YEAR);
    superseded.await.unwrap();
    let verified = fixture
        .read_at(&fixture.pinned("repository"), NOW)
        .await
        .unwrap();
    assert_eq!(verified.metadata.offers.len(), 2);
    // A cluster on 1.0.0 may start the superseded release, because it needs it. One on 1.1.0 may
    // not.
    let intermediate = verified.find(&old).unwrap();
    assert!(
        verified
            .check_can_start(intermediate, ["1.0.0"].into_iter())
            .is_ok()
    );
    assert!(
        verified
            .check_can_start(intermediate, ["1.1.0"].into_iter())
            .is_err()
    );
}

/// Clusters in the cohort get the release first. The others are still offered the previous one.
#[tokio::test]
async fn cohort_release_is_offered_only_to_its_cohort() {
    let fixture = RepositoryFixture::new().await;
    fixture.sign("repository", &manifest("1.1.0")).await;
    let early = Manifest {
        cohort: Some("early".to_owned()),
        not_before: Some("2026-12-24T02:00:00Z".to_owned()),
        ..manifest("1.2.0")
    };
    fixture.sign("repository", &early).await;
    // Returns the newest version offered to a cluster in these cohorts, and its earliest start
    // time.
    let newest_offer = |cohorts: &[&str], repository: &Repository| {
        let cohorts = cohorts.iter().map(|name| (*name).to_owned()).collect();
        let with_cohorts = Repository {
            cohorts,
            ..repository.clone()
        };
        let mut offers = with_cohorts.offers();
        let newest = offers.next().unwrap();
        let advice = with_cohorts.advice(newest);
        let not_before_ms = advice.and_then(|advice| advice.not_before_wall_ms);
        (newest.version.to_string(), not_before_ms)
    };
    let stored = fixture.stored_repository().await;
    assert_eq!(newest_offer(&[], &stored), ("1.1.0".to_owned(), None));
    // The release's `not_before`, in milliseconds since the Unix epoch.
    let not_before_ms = Some(1_798_077_600_000);
    assert_eq!(
        newest_offer(&["early"], &stored),
        ("1.2.0".to_owned(), not_before_ms)
    );
    // Re-signing removes only the limit whose value is empty.
    let for_all = Manifest {
        cohort: Some(String::new()),
        ..manifest("1.2.0")
    };
    let at_once = Manifest {
        not_before: Some(String::new()),
        ..manifest("1.2.0")
    };
    for (signed, version, start_ms) in [
        (manifest("1.2.0"), "1.1.0", None),
        (for_all, "1.2.0", not_before_ms),
        (at_once, "1.2.0", None),
    ] {
        fixture.sign("repository", &signed).await;
        assert_eq!(
            newest_offer(&[], &fixture.stored_repository().await),
            (version.to_owned(), start_ms)
        );
    }
}

#[tokio::test]
async fn future_release_hides_only_what_it_supersedes() {
    let fixture = RepositoryFixture::new().await;
    fixture.sign("repository", &manifest("1.0.1")).await;
    let starting_at = |time: &str| Manifest {
        not_before: Some(time.to_owned()),
        ..manifest("2.0.0")
    };
    let offers = async || {
        let offers = fixture.stored_repository().await.metadata.offers;
        Vec::from_iter(offers.iter().map(|it| it.version.to_string()))
    };
    let past = starting_at("1970-01-01T00:00:01Z");
    fixture.sign("repository", &past).await;
    assert_eq!(offers().await, ["2.0.0"]);
    let future = starting_at("2999-01-01T00:00:00Z");
    fixture.sign("repository", &future).await;
    assert_eq!(offers().await, ["2.0.0", "1.0.1"]);

    let editor = LocalRepository::new(fixture.path("repository"));
    let (old, replacement) = (Version::new(1, 0, 1), Version::new(2, 0, 0));
    let keys = [fixture.key_path("repository")];
    let superseded = editor.supersede(&old, &replacement, &keys, YEAR);
    superseded.await.unwrap();
    assert_eq!(offers().await, ["2.0.0", "1.0.0"]);
}

/// An air-gapped cluster receives the metadata as copied files.
#[tokio::test]
async fn copied_metadata_is_verified_offline() {
    let fixture = RepositoryFixture::new().await;
    for version in ["1.1.0", "1.2.0"] {
        fixture.sign("repository", &manifest(version)).await;
    }
    let files = LocalRepository::new(fixture.path("repository"))
        .newest_metadata()
        .unwrap();
    let names: Vec<&str> = files.keys().map(String::as_str).collect();
    let expected = [
        "1.root.json",
        "4.snapshot.json",
        "4.targets.json",
        "timestamp.json",
    ];
    assert_eq!(names, expected);
    let verified = fixture.read_copied(files.clone()).await.unwrap();
    assert_eq!(verified.releases.len(), 3);
    let forged = files.into_iter().map(|(name, text)| {
        let text = text.replace("1.2.0", "1.2.1");
        (name, text)
    });
    assert!(fixture.read_copied(forged.collect()).await.is_err());
}

/// Re-adding a release must not drop its cohort, or flags such as `back_up_data`.
#[tokio::test]
async fn re_signing_preserves_safety_flags() {
    let fixture = RepositoryFixture::new().await;
    let flagged = Manifest {
        back_up_data: true,
        hard_fork: true,
        upgrades_from: Some(Version::new(1, 0, 0)),
        notes: Some("read this".to_owned()),
        cohort: Some("early".to_owned()),
        critical: ["upgrades_from", "back_up_data", "hard_fork"]
            .map(str::to_owned)
            .into(),
        ..manifest("1.1.0")
    };
    fixture.sign("repository", &flagged).await;
    fixture.sign("repository", &manifest("1.1.0")).await;
    let verified = fixture.read_at(&fixture.pinned("repository"), NOW).await;
    let releases = verified.unwrap().releases;
    let signed = releases[0].manifest.clone();
    let mut critical = flagged.critical.clone();
    critical.sort();
    let expected = Manifest {
        critical,
        ..flagged
    };
    assert_eq!(signed, expected);
}

/// If two versions shared a binary, revoking one would revoke both.
#[tokio::test]
async fn same_binary_cannot_have_two_versions() {
    let fixture = RepositoryFixture::new().await;
    // For a release that is an archive, `program` is the digest of the binary inside it.
    let program = Some(binary("1.0.0").digest);
    let archive_manifest = Manifest {
        program,
        ..manifest("1.2.0")
    };
    let error = fixture
        .try_sign("repository", &archive_manifest)
        .await
        .unwrap_err()
        .to_string();
    assert!(error.contains("already signed as 1.0.0"), "{error}");
    // Re-signing the same version to add the omitted binary digest is allowed.
    let archive_manifest = Manifest {
        program,
        ..manifest("1.0.0")
    };
    fixture.sign("repository", &archive_manifest).await;
}

/// An irreversible release is one that cannot be rolled back.
#[tokio::test]
async fn only_an_irreversible_release_may_skip_another() {
    let fixture = RepositoryFixture::new().await;
    // The last value is the version that the newest offer must require. A reversible release
    // requires the irreversible one before it.
    for (version, irreversible, from) in [
        ("1.1.0", true, None),
        ("1.2.0", false, Some(Version::new(1, 1, 0))),
        ("1.3.0", true, None),
    ] {
        fixture
            .sign(
                "repository",
                &Manifest {
                    irreversible,
                    ..manifest(version)
                },
            )
            .await;
        assert_eq!(
            fixture.stored_repository().await.metadata.offers[0].upgrades_from,
            from
        );
    }
}

/// A revoked release still counts, because its fix contains the same change.
#[tokio::test]
async fn breaking_change_stays_declared() {
    let fixture = RepositoryFixture::new().await;
    let editor = LocalRepository::new(fixture.path("repository"));
    let keys = [fixture.key_path("repository")];
    for (version, hard_fork) in [("1.1.0", true), ("1.2.0", false)] {
        let manifest = Manifest {
            hard_fork,
            back_up_data: !hard_fork,
            ..manifest(version)
        };
        fixture.sign("repository", &manifest).await;
        let removed = editor.remove(&manifest.version, &keys, YEAR).await;
        let error = removed.unwrap_err().to_string();
        assert!(error.contains("must stay listed"), "{error}");
    }
    let fork = Version::new(1, 1, 0);
    editor.revoke(&fork, "crash", &keys, YEAR).await.unwrap();
    let stored = fixture.stored_repository().await;
    let changes = declared(&stored.metadata, &stored.product);
    let changes = Vec::from_iter(changes.iter().map(|it| (it.version.minor, it.kind)));
    assert_eq!(changes, [(1, Kind::HardFork), (2, Kind::DataFormat)]);
}

#[tokio::test]
async fn successor_must_lead_to_a_usable_release() {
    let fixture = RepositoryFixture::new().await;
    for version in ["1.1.0", "1.2.0", "1.3.0"] {
        fixture.sign("repository", &manifest(version)).await;
    }
    let editor = LocalRepository::new(fixture.path("repository"));
    let keys = [fixture.key_path("repository")];
    let supersede = async |minor, by| {
        let (version, by) = (Version::new(1, minor, 0), Version::new(1, by, 0));
        let result = editor.supersede(&version, &by, &keys, YEAR).await;
        result.map_err(|error| error.to_string())
    };
    supersede(1, 2).await.unwrap();
    supersede(2, 3).await.unwrap();
    for by in [1, 2] {
        let error = supersede(3, by).await.unwrap_err();
        assert!(error.contains("superseded by 1.3.0"), "{error}");
    }
    let newest = Version::new(1, 3, 0);
    editor.revoke(&newest, "crash", &keys, YEAR).await.unwrap();
    for by in [1, 3] {
        let error = supersede(0, by).await.unwrap_err();
        assert!(error.contains("is revoked"), "{error}");
    }
    supersede(2, 0).await.unwrap();
}
