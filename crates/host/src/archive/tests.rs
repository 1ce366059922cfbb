//! Writes archives, and reads them back whole, damaged and forged.

#![expect(deprecated, reason = "`age-keygen` creates X25519 keys by default")]

use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};

use aegis_updates_host_database::aegis::{Secrets, Shield};
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::data::reading::reading;
use age::secrecy::ExposeSecret as _;
use age::x25519::Identity;
use tempfile::TempDir;

use super::Error;
use super::destination::Destination;
use super::format::{self, Archive, FORMAT, Listing, Manifest, Memory, Recipient};

/// A directory with a key, a node's files and their archive.
struct Sample {
    root: TempDir,
    key: Identity,
}

fn manifest(bytes: u64) -> Manifest {
    let counts = reading("keys=3 vault=1 timeseries/cpu=9");
    let items = |model: &String| (model.clone(), counts.items(model).unwrap().clone());
    Manifest {
        format: FORMAT,
        cluster: "prod".to_owned(),
        node: "db1".to_owned(),
        created: "2027-01-08T03:00:00Z".parse().unwrap(),
        version: Some("0.3.0".to_owned()),
        sha256: Digest::of(b"binary"),
        bytes,
        counts: counts.models.keys().map(items).collect(),
        unread_files: Default::default(),
    }
}

impl Sample {
    fn new() -> Self {
        let sample = Self {
            root: TempDir::new().unwrap(),
            key: Identity::generate(),
        };
        fs::write(sample.path("key"), sample.key.to_string().expose_secret()).unwrap();
        fs::create_dir_all(sample.path("copy/documents")).unwrap();
        fs::write(sample.path("copy/kv_store.json"), vec![b'k'; 200_000]).unwrap();
        fs::write(
            sample.path(&format!("copy/documents/{}", "é ".repeat(80))),
            "[]",
        )
        .unwrap();
        std::os::unix::fs::symlink("/nowhere", sample.path("copy/link")).unwrap();
        let data = Listing::of(&sample.path("copy")).unwrap();
        let memory = Memory {
            secrets: Secrets([("api".to_owned(), "hunter2".to_owned())].into()),
            shield: Shield::default(),
        };
        let recipients = [Identity::generate().to_public(), sample.key.to_public()];
        let encryptor = format::encryptor(&recipients.map(Recipient::Classic)).unwrap();
        let output = fs::File::create(sample.path("archive")).unwrap();
        format::write(output, encryptor, &manifest(data.bytes), &memory, &data).unwrap();
        sample
    }

    fn path(&self, name: &str) -> PathBuf {
        self.root.path().join(name)
    }

    fn unpack(&self, archive: &[u8]) -> Result<(Memory, TempDir), Error> {
        let target = TempDir::new().unwrap();
        fs::write(self.path("input"), archive).unwrap();
        let archive = Archive::open(&self.path("input"), &self.path("key"))?;
        Ok((archive.unpack(target.path())?, target))
    }

    /// Encrypts a tar file of these documents and entries, as anyone with the public key can.
    fn forge(&self, manifest: &Manifest, entries: &[(&str, tar::EntryType)]) -> Vec<u8> {
        let mut tar = tar::Builder::new(Vec::new());
        let mut append = |name: &str, kind, content: &[u8]| {
            let mut header = tar::Header::new_gnu();
            header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
            header.set_entry_type(kind);
            header.set_size(content.len() as u64);
            header.set_mode(0o600);
            header.set_cksum();
            tar.append(&header, content).unwrap();
        };
        let regular = tar::EntryType::Regular;
        append(
            "manifest.json",
            regular,
            &serde_json::to_vec(manifest).unwrap(),
        );
        append("secrets.json", regular, b"{}");
        append(
            "shield.json",
            regular,
            &serde_json::to_vec(&Shield::default()).unwrap(),
        );
        for (name, kind) in entries {
            append(name, *kind, b"");
        }
        self.encrypt(&tar.into_inner().unwrap())
    }

    fn encrypt(&self, content: &[u8]) -> Vec<u8> {
        let encryptor = format::encryptor(&[Recipient::Classic(self.key.to_public())]).unwrap();
        let mut output = encryptor.wrap_output(Vec::new()).unwrap();
        output.write_all(content).unwrap();
        output.finish().unwrap()
    }
}

#[test]
fn archive_unpacks_to_its_files_and_secrets() {
    let sample = Sample::new();
    let (memory, target) = sample
        .unpack(&fs::read(sample.path("archive")).unwrap())
        .unwrap();
    assert_eq!(memory.secrets.0["api"], "hunter2");
    for name in [
        "kv_store.json".to_owned(),
        format!("documents/{}", "é ".repeat(80)),
    ] {
        let original = fs::read(sample.path("copy").join(&name)).unwrap();
        assert_eq!(fs::read(target.path().join(name)).unwrap(), original);
    }
    assert!(!target.path().join("link").is_symlink());
}

#[test]
fn every_truncation_and_every_changed_byte_is_refused() {
    let sample = Sample::new();
    let whole = fs::read(sample.path("archive")).unwrap();
    // The last chunk holds only the end of the tar file, and a cut can fall between two chunks.
    let header = whole.len() % (65_536 + 16);
    let chunk_ends = (0..3).flat_map(|it| [header, 0].map(|start| start + it * (65_536 + 16)));
    let positions = (0..whole.len())
        .step_by(20_011)
        .chain(chunk_ends)
        .chain([whole.len() - 1]);
    for at in positions {
        assert!(sample.unpack(&whole[..at]).is_err(), "cut at {at}");
        let mut changed = whole.clone();
        changed[at] ^= 1;
        let error = sample.unpack(&changed).err().unwrap();
        assert!(
            at < 1_000 || matches!(error, Error::Damaged(_)),
            "change at {at}: {error}"
        );
    }
}

#[test]
fn cut_within_a_large_manifest_is_damage() {
    let sample = Sample::new();
    let large = Manifest {
        cluster: "c".repeat(200_000),
        ..manifest(0)
    };
    let cut = sample.unpack(&sample.forge(&large, &[])[..100_000]);
    assert!(matches!(cut, Err(Error::Damaged(_))));
}

#[test]
fn destination_must_not_be_in_the_copied_data() {
    let root = TempDir::new().unwrap();
    let path = |name: &str| root.path().join(name);
    for name in ["data/documents", "data/backups", "data2", "copy/documents"] {
        fs::create_dir_all(path(name)).unwrap();
    }
    std::os::unix::fs::symlink("data", path("link")).unwrap();
    let check = |name| {
        let destination = Destination::of(&path(name)).unwrap();
        destination.check_outside(&path("link"), &path("copy"))
    };
    for name in ["data", "data/new", "link/new", "data/documents"] {
        assert!(matches!(check(name), Err(Error::InDataDirectory(_))));
    }
    for name in ["data/backups", "data2", "new"] {
        check(name).unwrap();
    }
}

#[test]
fn wrong_key_and_other_files_are_named_as_such() {
    let sample = Sample::new();
    let other = fs::read(Sample::new().path("archive")).unwrap();
    assert!(matches!(sample.unpack(&other), Err(Error::WrongKey)));
    for other in [
        vec![b'x'; 2_000],
        sample.encrypt(b""),
        sample.encrypt(&[b'x'; 2_000]),
    ] {
        assert!(matches!(sample.unpack(&other), Err(Error::NotAnArchive)));
    }
    let newer = Manifest {
        format: FORMAT + 1,
        ..manifest(0)
    };
    assert!(matches!(
        sample.unpack(&sample.forge(&newer, &[])),
        Err(Error::TooNew(2))
    ));
    assert!(matches!(
        sample.unpack(&sample.forge(&manifest(5), &[])),
        Err(Error::Damaged(_))
    ));
}

#[test]
fn key_file_may_have_a_byte_order_mark_spaces_and_crlf() {
    let sample = Sample::new();
    let key = fs::read_to_string(sample.path("key")).unwrap();
    fs::write(
        sample.path("key"),
        format!("\u{feff}# created today\r\n  {key} \r\n \r\n"),
    )
    .unwrap();
    assert!(Archive::open(&sample.path("archive"), &sample.path("key")).is_ok());
    let error = key.parse::<Recipient>().err().unwrap();
    assert!(!error.to_string().contains("SECRET"), "{error}");
}

#[test]
fn key_file_without_a_key_is_named_as_such() {
    let sample = Sample::new();
    let encrypted = sample.encrypt(&[b'x'; 200]);
    for content in [b"".as_slice(), b"# only a comment\n", &encrypted] {
        fs::write(sample.path("key"), content).unwrap();
        let opened = Archive::open(&sample.path("archive"), &sample.path("key"));
        assert!(matches!(opened, Err(Error::InvalidIdentity(_))));
    }
}

#[test]
fn directory_is_not_called_a_damaged_archive() {
    let sample = Sample::new();
    let opened = Archive::open(&sample.path("copy"), &sample.path("key"));
    let error = opened.err().unwrap().to_string();
    assert!(error.contains("is a directory"), "{error}");
}

#[test]
fn post_quantum_recipient_works_only_without_classic_ones() {
    let key = age::pq::Identity::generate().to_public().to_string();
    let key: Recipient = key.parse().unwrap();
    assert!(format::encryptor(std::slice::from_ref(&key)).is_ok());
    let mixed = [key, Recipient::Classic(Identity::generate().to_public())];
    assert!(matches!(
        format::encryptor(&mixed),
        Err(Error::MixedRecipients)
    ));
}

#[test]
fn entry_that_is_not_plain_data_is_refused() {
    use tar::EntryType::{Char, Link, Regular, Symlink};
    let sample = Sample::new();
    assert!(
        sample
            .unpack(&sample.forge(&manifest(0), &[("data/a", Regular)]))
            .is_ok()
    );
    for entry in [
        ("data/../escaped", Regular),
        ("other/a", Regular),
        ("data/.aegis-updates-copy.json", Regular),
        ("data/a", Symlink),
        ("data/a", Link),
        ("data/a", Char),
    ] {
        let result = sample.unpack(&sample.forge(&manifest(0), &[entry]));
        assert!(matches!(result, Err(Error::ForbiddenEntry(name)) if name == Path::new(entry.0)));
    }
}

#[test]
fn binary_must_read_every_record_but_secrets_and_aged_points() {
    let unread = |counts| manifest(0).unread_by(&reading(counts));
    assert!(unread("keys=3 vault=0 timeseries/cpu=0").is_empty());
    assert_eq!(
        unread("keys=2 timeseries/cpu=9")[0].to_string(),
        "keys: 1 of 3"
    );
}

/// `node backup` wrote the fixture from Aegis 0.3.0. The expected values are what `age` and `tar` read.
#[test]
fn format_1_opens_whole() {
    let fixtures = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/compat/node-archives");
    let file = fixtures.join("format-1.tar.age");
    let archive = Archive::open(&file, &fixtures.join("key.txt")).unwrap();
    let manifest = archive.manifest().clone();
    assert_eq!(manifest.file_name(), "db1-20270108T184519Z.tar.age");
    assert_eq!(manifest.version.as_deref(), Some("0.3.0"));
    assert_eq!(manifest.counts["sql"]["items"], 46);

    let target = TempDir::new().unwrap();
    let memory = archive.unpack(target.path()).unwrap();
    assert_eq!(memory.secrets.0.len(), 67);
    assert_eq!(
        memory.secrets.0["item02096ae2d4c3"],
        "hush7f3a9c51-02096ae2d4c3 \"é\\\n"
    );
    let shield = serde_json::to_value(&memory.shield).unwrap();
    assert_eq!(shield["allowed"].as_array().unwrap().len(), 18);
    assert_eq!(Listing::of(target.path()).unwrap().bytes, 164_734);
    let keys = fs::read(target.path().join("kv_store.json")).unwrap();
    assert_eq!(
        Digest::of(&keys).to_string(),
        "803445d6897b2115edc3000e2028b16180af8068f525ccb2875fbe42d412faf9"
    );
}
