//! Tests build certificates: signed statements in which a builder attests that it built a binary
//! from a given source. Covers which certificates count, and forged or conflicting ones.

use std::fs;
use std::num::NonZeroUsize;
use std::path::PathBuf;

use aegis_updates_core::releases::certificate::{Certificate, encoded};
use aegis_updates_core::releases::enclave;
use aegis_updates_core::releases::manifest::Manifest;
use aegis_updates_host::binary::Reach;
use aegis_updates_host::trust::keys::{attest, certify, keygen, signature};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use rustls::pki_types::SubjectPublicKeyInfoDer;
use rustls::pki_types::pem::PemObject as _;

use super::interop::python;
use super::threats::{NOW, World, binary, manifest};

pub const SOURCE: (&str, &str) = ("https://source.example/aegis", "0a1b2c3d");

/// Creates a fixture whose host requires certificates from two of three builders.
pub async fn world() -> World {
    let world = World::new().await;
    let keys = ["ci", "lab", "friend"].map(|name| world.path(name));
    let public = keys.map(|key| keygen(&key).unwrap());
    world.configured(&asking(public.to_vec(), Some(2)))
}

fn asking(builders: Vec<PathBuf>, needed: Option<usize>) -> Reach {
    Reach {
        builders,
        builders_needed: needed.and_then(NonZeroUsize::new),
        ..Reach::default()
    }
}

/// Creates a certificate, signed with the key named `by`, that `builder` built a file with this
/// content.
pub async fn word(world: &World, by: &str, builder: &str, content: &str) -> Certificate {
    let built = world.path("built");
    fs::write(&built, content).unwrap();
    let certified = certify(&built, builder, SOURCE, &world.path(by)).await;
    certified.unwrap()
}

/// Publishes a release with these certificates and returns whether the host accepts it.
pub async fn judged(
    world: &World,
    version: &str,
    certificates: Vec<Certificate>,
) -> Result<(), String> {
    let manifest = Manifest {
        certificates,
        ..manifest(version)
    };
    world.sign("repository", &manifest).await;
    world.admits(&binary(version)).await
}

#[tokio::test]
async fn as_many_different_builders_as_are_asked_for() {
    let world = world().await;
    let refused = world.admits(&binary("1.0.0")).await.unwrap_err();
    assert!(refused.starts_with("builders_missing: "), "{refused}");
    let ci = word(&world, "ci", "https://ci.example", "1.1.0").await;
    let lab = word(&world, "lab", "https://lab.example", "1.1.0").await;
    let both = vec![ci.clone(), lab];
    assert_eq!(judged(&world, "1.1.0", both).await, Ok(()));
    let refused = judged(&world, "1.1.0", vec![ci]).await.unwrap_err();
    assert!(
        refused.ends_with("valid certificates only from https://ci.example"),
        "{refused}"
    );
}

#[tokio::test]
async fn one_builder_counted_twice_is_one() {
    let world = world().await;
    let content = "1.1.0";
    let ci = word(&world, "ci", "https://ci.example", content).await;
    let other_name = word(&world, "ci", "https://lab.example", content).await;
    let other_key = word(&world, "lab", "https://ci.example", content).await;
    keygen(&world.path("stranger")).unwrap();
    let stranger = word(&world, "stranger", "https://stranger.example", content).await;
    for second in [ci.clone(), other_name, other_key, stranger] {
        let refused = judged(&world, content, vec![ci.clone(), second.clone()]).await;
        assert!(refused.is_err(), "{second:?}");
    }
}

/// If the certificates name different commits, it is unclear which source should be audited.
#[tokio::test]
async fn builders_of_different_sources_do_not_count_together() {
    let world = world().await;
    let (file, builders) = (binary("1.1.0").digest, world.builders());
    let ci = word(&world, "ci", "https://ci.example", "1.1.0").await;
    let from = async |commit: &str| {
        let source = (SOURCE.0, commit);
        let (built, key) = (world.path("built"), world.path("lab"));
        certify(&built, "https://lab.example", source, &key)
            .await
            .unwrap()
    };
    let same = [ci.clone(), from(SOURCE.1).await];
    assert_eq!(builders.judge(&same, &file).err(), None);
    let refused = builders.judge(&[ci, from("4e5f6a7b").await], &file);
    let said = refused.unwrap_err().to_string();
    assert!(said.contains("for the same source"), "{said}");
}

/// If one source yields two different binaries, one of them contains something that is not in the
/// source.
#[tokio::test]
async fn equivocating_builders_block_the_release() {
    let world = world().await;
    let file = binary("1.1.0").digest;
    let ci = word(&world, "ci", "https://ci.example", "1.1.0").await;
    let lab = word(&world, "lab", "https://lab.example", "1.1.0").await;
    let friend = word(&world, "friend", "https://friend.example", "another").await;
    let builders = world.builders();
    assert_eq!(
        builders.judge(&[ci.clone(), lab.clone()], &file).err(),
        None
    );
    let refused = builders.judge(&[ci, lab, friend.clone()], &file);
    let said = refused.unwrap_err().to_string();
    assert!(
        said.starts_with("https://friend.example built a different binary"),
        "{said}"
    );
    // The publisher gets an error already when signing the release.
    let manifest = Manifest {
        certificates: vec![friend],
        ..manifest("1.1.0")
    };
    let refused = world.signed("repository", &manifest).await.unwrap_err();
    assert!(
        refused.contains("a certificate does not match"),
        "{refused}"
    );
}

/// A signature covers both the payload and its type.
#[tokio::test]
async fn a_payload_or_its_type_swapped_under_a_signature() {
    let world = world().await;
    let (file, builders) = (binary("1.1.0").digest, world.builders());
    let ci = word(&world, "ci", "https://ci.example", "1.1.0").await;
    let old = word(&world, "lab", "https://lab.example", "1.0.0").await;
    let lab = word(&world, "lab", "https://lab.example", "1.1.0").await;
    assert_eq!(
        builders.judge(&[ci.clone(), lab.clone()], &file).err(),
        None
    );
    let [fresh, stale] = [&lab, &old].map(|it| serde_json::to_value(it).unwrap());
    let mut payload = fresh.clone();
    payload["signatures"] = stale["signatures"].clone();
    let mut kind = fresh;
    kind["payloadType"] = "application/json".into();
    for forged in [payload, kind] {
        let forged: Certificate = serde_json::from_value(forged).unwrap();
        assert!(builders.judge(&[ci.clone(), forged], &file).is_err());
    }
}

/// With a duplicate JSON key, different parsers could disagree about which file was built.
#[tokio::test]
async fn duplicate_keys_make_a_statement_worth_nothing() {
    let world = world().await;
    let (file, builders) = (binary("1.1.0").digest, world.builders());
    let ci = word(&world, "ci", "https://ci.example", "1.1.0").await;
    let lab = word(&world, "lab", "https://lab.example", "1.1.0").await;
    let payload = serde_json::to_value(&lab).unwrap()["payload"].clone();
    let payload = STANDARD.decode(payload.as_str().unwrap()).unwrap();
    let plain = String::from_utf8(payload).unwrap();
    let named = format!("\"sha256\":\"{file}\"");
    let twice = format!("\"sha256\":\"{}\",{named}", "0".repeat(64));
    let doubled = plain.replace(&named, &twice);
    assert_ne!(plain, doubled);
    for (payload, counts) in [(plain, true), (doubled, false)] {
        let signed = signature(&world.path("lab"), &encoded(payload.as_bytes())).await;
        let lab = Certificate::signed(payload.as_bytes(), &signed.unwrap());
        let judged = builders.judge(&[ci.clone(), lab], &file);
        assert_eq!(judged.is_ok(), counts, "{judged:?}");
    }
}

#[tokio::test]
async fn a_key_that_cannot_be_read_is_no_consent() {
    let world = World::new().await;
    let (key, absent) = (world.path("ci"), world.path("absent"));
    let public = keygen(&key).unwrap();
    for (builders, needed, why) in [
        (vec![absent], None, "absent"),
        (vec![key], None, "ci"),
        (
            vec![public.clone(), public],
            Some(2),
            "`origins.builders_needed` is 2",
        ),
    ] {
        let reach = asking(builders, needed);
        let other = World::new().await.configured(&reach);
        let read = other.read_at(&other.pinned("repository"), NOW).await;
        let refused = read.map(|read| read.releases).unwrap_err().to_string();
        assert!(
            refused.contains("origins.builders") && refused.contains(why),
            "{refused}"
        );
    }
}

/// securesystemslib signs with Ed25519 and with ECDSA on P-256, as build services do.
#[tokio::test]
async fn certificates_of_another_implementation_count_and_it_reads_ours() {
    let world = World::new().await;
    let file = world.path("built");
    fs::write(&file, "1.1.0").unwrap();
    if python(&[world.path("host"), file], "certify").is_none() {
        return;
    }
    let at = |name: &str| world.path("host").join(name);
    let theirs = ["ed25519.json", "ecdsa.json"].map(|name| {
        let text = fs::read_to_string(at(name)).unwrap();
        serde_json::from_str(&text).unwrap()
    });
    let keys = ["ed25519.pub", "ecdsa.pub"].map(at);
    let world = world.configured(&asking(keys.to_vec(), None));
    assert_eq!(judged(&world, "1.1.0", theirs.to_vec()).await, Ok(()));

    let public = keygen(&world.path("ci")).unwrap();
    let ours = word(&world, "ci", "https://ci.example", "1.1.0").await;
    let text = world.path("ours.json");
    fs::write(&text, serde_json::to_string(&ours).unwrap()).unwrap();
    let read = python(&[text, public], "certified").unwrap();
    assert_eq!(read, binary("1.1.0").digest.to_string());
}

/// If a host configures enclave verifiers, one of them must have attested this exact file.
#[tokio::test]
async fn built_in_an_enclave_says_a_verifier_whom_the_host_names() {
    let world = World::new().await;
    let keys = ["verifier", "stranger"].map(|name| world.path(name));
    let [public, _] = keys.clone().map(|key| keygen(&key).unwrap());
    let world = world.configured(&Reach {
        tee_verifiers: vec![public],
        ..Reach::default()
    });
    let evidence = world.path("quote");
    fs::write(&evidence, "signed by the machine").unwrap();
    let said = async |key: usize, content: &str| {
        let built = world.path("built");
        fs::write(&built, content).unwrap();
        let by = "https://verifier.example";
        attest(&built, by, &evidence, &keys[key]).await.unwrap()
    };
    let builds = word(&world, "verifier", "https://verifier.example", "1.1.0").await;
    let of_another = said(0, "1.2.0").await;
    for certificates in [vec![], vec![said(1, "1.1.0").await], vec![builds]] {
        let refused = judged(&world, "1.1.0", certificates).await.unwrap_err();
        assert!(
            refused.contains("trusted execution environment"),
            "{refused}"
        );
    }
    let file = binary("1.1.0").digest;
    let verifier = SubjectPublicKeyInfoDer::from_pem_file(world.path("verifier.pub"));
    let verifiers = [verifier.unwrap().to_vec()].into();
    assert!(enclave::judge(&verifiers, &[of_another], &file).is_err());
    let word = said(0, "1.1.0").await;
    assert_eq!(judged(&world, "1.1.0", vec![word]).await, Ok(()));
}

/// The fixture reports that the database runs 0.9.0.
#[tokio::test]
async fn a_release_that_needs_another_before_it_says_which() {
    let world = World::new().await;
    let signed = async |version: &str, from: &str| {
        let manifest = Manifest {
            upgrades_from: Some(from.parse().unwrap()),
            ..manifest(version)
        };
        world.sign("repository", &manifest).await;
        world.admits(&binary(version)).await
    };
    assert_eq!(signed("1.1.0", "0.9.0").await, Ok(()));
    let refused = signed("2.0.0", "1.1.0").await.unwrap_err();
    assert!(
        refused.ends_with("0.9.0 is running; roll 1.1.0 first"),
        "{refused}"
    );
}
