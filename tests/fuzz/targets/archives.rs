//! Fuzzes tar and zip release archives, which a host opens before it has verified who published
//! them. Extraction must never write outside the destination directory.

use std::fs::{self, File};
use std::io::{Seek as _, Write as _};
use std::path::Path;

use aegis_updates_host_release::archive::{is_archive, select_binary};
use aegis_updates_host_release::testing::extract;
use flate2::Compression;
use flate2::write::GzEncoder;
use zip::write::SimpleFileOptions;

use crate::runner::{Target, Verdict};

#[test]
fn archives() {
    // Build three valid inputs. The first two are a gzipped tarball and a zip file that contain a
    // binary.
    let program = fs::read("/proc/self/exe").expect("failed to read the test binary");
    // The ELF header is enough for the file to be recognized as a binary.
    let program = &program[..64];
    let mut tar = tar::Builder::new(GzEncoder::new(Vec::new(), Compression::none()));
    let mut zip = zip::ZipWriter::new(std::io::Cursor::new(Vec::new()));
    for (name, bytes) in [("a/LICENSE", &b"free"[..]), ("a/server", program)] {
        let mut header = tar::Header::new_gnu();
        header.set_size(bytes.len() as u64);
        tar.append_data(&mut header, name, bytes)
            .expect("failed to add an entry");
        zip.start_file(name, SimpleFileOptions::default())
            .expect("failed to add an entry");
        zip.write_all(bytes).expect("failed to add an entry");
    }
    let tar = tar.into_inner().and_then(GzEncoder::finish);
    // The third is an uncompressed tarball with a symbolic link and a hard link.
    let mut tar_with_links = tar::Builder::new(Vec::new());
    for (kind, name, link_target) in [
        (tar::EntryType::Symlink, "a/up", ".."),
        (tar::EntryType::Regular, "a/up/file", ""),
        (tar::EntryType::Link, "a/same", "a/up/file"),
    ] {
        let mut header = tar::Header::new_gnu();
        header.set_entry_type(kind);
        header.set_size(0);
        let packed = match link_target {
            "" => tar_with_links.append_data(&mut header, name, &b""[..]),
            link_target => tar_with_links.append_link(&mut header, name, link_target),
        };
        packed.expect("failed to add an entry");
    }
    let target = Target {
        name: "archives",
        seeds: vec![
            tar.expect("failed to build a tarball"),
            zip.finish()
                .expect("failed to build the zip file")
                .into_inner(),
            tar_with_links
                .into_inner()
                .expect("failed to build a tarball"),
        ],
        codec: None,
        inputs: 10_000,
        check: &|_, bytes| check_input(bytes).expect("temporary file I/O failed"),
    };
    target.run();
}

/// The outer error is a failure of the test's own I/O. The inner error is a violation.
fn check_input(bytes: &[u8]) -> std::io::Result<Result<Verdict, String>> {
    let mut file: File = tempfile::tempfile()?;
    file.write_all(bytes)?;
    file.rewind()?;
    let parent = tempfile::tempdir()?;
    let destination = parent.path().join("inside");
    fs::create_dir(&destination)?;
    // Extraction may fail. Only where it writes matters.
    let _ = extract(&file, &destination);
    if fs::read_dir(parent.path())?.count() != 1 {
        return Ok(Err("extraction wrote outside its directory".to_owned()));
    }
    Ok(Ok(match select_binary(&file, Path::new("server")) {
        Ok(_) => Verdict::Accepted,
        Err(_) if is_archive(&file) => Verdict::Rejected,
        Err(_) => Verdict::Undecodable,
    }))
}
