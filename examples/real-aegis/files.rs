//! Creates modified copies of a working binary for use as test releases. The copies are only served
//! for download, and never run in place.

use std::fs;
use std::path::Path;

use aegis_updates_testbed::error::Error;
use aegis_updates_testbed::releases::Release;

/// Offset of `e_machine` in the ELF header (System V gABI, chapter 4), followed by two of its
/// values.
const MACHINE_AT: usize = 18;
const X86_64: u16 = 62;
const AARCH64: u16 = 183;

/// Appends bytes, which changes the digest but not the behavior. The loader ignores data after the
/// last section.
pub fn padded(sound: &Release, version: &str, out: &Path) -> Result<Release, Error> {
    written(sound, version, out, |bytes| {
        bytes.extend_from_slice(version.as_bytes());
    })
}

pub fn truncated(sound: &Release, version: &str, out: &Path) -> Result<Release, Error> {
    written(sound, version, out, |bytes| bytes.truncate(bytes.len() / 2))
}

pub fn for_another_machine(sound: &Release, version: &str, out: &Path) -> Result<Release, Error> {
    written(sound, version, out, |bytes| {
        if let Some(field) = bytes.get_mut(MACHINE_AT..MACHINE_AT + 2) {
            let other = if field == X86_64.to_le_bytes() {
                AARCH64
            } else {
                X86_64
            };
            field.copy_from_slice(&other.to_le_bytes());
        }
    })
}

fn written(
    sound: &Release,
    version: &str,
    out: &Path,
    change: impl FnOnce(&mut Vec<u8>),
) -> Result<Release, Error> {
    let from = &sound.path;
    let mut bytes = fs::read(from).map_err(Error::at("read", from.display()))?;
    change(&mut bytes);
    fs::write(out, bytes).map_err(Error::at("write", out.display()))?;
    Release::of(version, out)
}
