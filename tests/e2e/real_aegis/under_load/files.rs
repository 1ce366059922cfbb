//! Creates modified copies of a working binary for use as test releases. The copies are only served
//! for download, and never run in place.

use std::fs;
use std::path::Path;

use aegis_updates_testbed::error::Error;
use aegis_updates_testbed::releases::Release;

/// Offset of `e_machine` in the ELF header (System V gABI, chapter 4), followed by two of its
/// values.
const MACHINE_OFFSET: usize = 18;
const X86_64: u16 = 62;
const AARCH64: u16 = 183;

/// Appends bytes, which changes the digest but not the behavior. The loader ignores data after the
/// last section.
pub fn padded(original: &Release, version: &str, out: &Path) -> Result<Release, Error> {
    write_modified(original, version, out, |bytes| {
        bytes.extend_from_slice(version.as_bytes());
    })
}

/// Writes only the first half of the binary.
pub fn truncated(original: &Release, version: &str, out: &Path) -> Result<Release, Error> {
    write_modified(original, version, out, |bytes| {
        bytes.truncate(bytes.len() / 2)
    })
}

/// Writes a copy whose ELF header names a different CPU architecture.
pub fn for_other_architecture(
    original: &Release,
    version: &str,
    out: &Path,
) -> Result<Release, Error> {
    write_modified(original, version, out, |bytes| {
        if let Some(field) = bytes.get_mut(MACHINE_OFFSET..MACHINE_OFFSET + 2) {
            let other = if field == X86_64.to_le_bytes() {
                AARCH64
            } else {
                X86_64
            };
            field.copy_from_slice(&other.to_le_bytes());
        }
    })
}

fn write_modified(
    original: &Release,
    version: &str,
    out: &Path,
    change: impl FnOnce(&mut Vec<u8>),
) -> Result<Release, Error> {
    let from = &original.path;
    let mut bytes = fs::read(from).map_err(Error::io("read", from.display()))?;
    change(&mut bytes);
    fs::write(out, bytes).map_err(Error::io("write", out.display()))?;
    Release::from_file(version, out)
}
