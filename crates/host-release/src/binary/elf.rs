//! Checks that a file is a complete 64-bit ELF executable for this host's architecture.
//!
//! Only the headers are read (System V gABI, chapters 4 and 5). The `probe` module checks whether
//! the binary actually runs.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;

use super::Error;
use super::error::staging_error;

/// The `e_machine` value of the architecture that this daemon was built for.
#[cfg(target_arch = "x86_64")]
pub(crate) const MACHINE: u16 = 62;
#[cfg(target_arch = "aarch64")]
pub(crate) const MACHINE: u16 = 183;
#[cfg(target_arch = "riscv64")]
pub(crate) const MACHINE: u16 = 243;

const HEADER_LENGTH: u64 = 64;
const PROGRAM_HEADER_LENGTH: u64 = 56;
const SECTION_HEADER_LENGTH: u64 = 64;
const CLASS_64: u8 = 2;
const LITTLE_ENDIAN: u8 = 1;
const TYPE_EXECUTABLE: u16 = 2;
const TYPE_SHARED: u16 = 3;
/// A section that occupies no bytes of the file.
const SECTION_NOBITS: u32 = 8;

/// The number of leading bytes needed to read `e_machine`.
pub(crate) const MACHINE_FIELD_END: u64 = 20;

/// Whether a file that begins with `start` is an ELF file for this architecture.
pub(crate) fn is_for_this_machine(start: &[u8]) -> bool {
    start.starts_with(b"\x7fELF") && start.get(18..20) == Some(&MACHINE.to_le_bytes())
}

/// Validates the ELF header, and checks that every segment and section is within the file. `path`
/// is used only in errors.
pub(crate) fn check(file: &File, path: &Path) -> Result<(), Error> {
    Reader { file, path }.check()
}

struct Reader<'a> {
    file: &'a File,
    path: &'a Path,
}

impl Reader<'_> {
    fn check(&self) -> Result<(), Error> {
        let length = self
            .file
            .metadata()
            .map_err(staging_error("stat", self.path))?
            .len();
        let leading_bytes = self.read_range(0, HEADER_LENGTH.min(length))?;
        if !leading_bytes.starts_with(b"\x7fELF") {
            return Err(self
                .not_elf("it is neither an ELF file nor an archive (.tar.gz, .tar.zst or .zip)"));
        }
        self.check_range("ELF header", 0, HEADER_LENGTH, length)?;
        let header = leading_bytes;
        // The header has `e_ident[EI_CLASS]` at offset 4, `e_ident[EI_DATA]` at 5, `e_type` at 16
        // and `e_machine` at 18.
        let machine = u16_at(&header, 18);
        if machine != MACHINE {
            return Err(Error::WrongMachine {
                path: self.path.to_owned(),
                found: machine,
            });
        }
        if header.get(4) != Some(&CLASS_64) || header.get(5) != Some(&LITTLE_ENDIAN) {
            return Err(self.not_elf("it is not 64-bit little-endian"));
        }
        if !matches!(u16_at(&header, 16), TYPE_EXECUTABLE | TYPE_SHARED) {
            return Err(
                self.not_elf("it is not an executable (it may be an object file or a core dump)")
            );
        }
        self.check_segments(&header, length)?;
        self.check_sections(&header, length)
    }

    fn check_segments(&self, header: &[u8], length: u64) -> Result<(), Error> {
        // `e_phoff`, `e_phentsize` and `e_phnum`.
        let (offset, size, count) = (u64_at(header, 32), u16_at(header, 54), u16_at(header, 56));
        if count == 0 || u64::from(size) != PROGRAM_HEADER_LENGTH {
            return Err(
                self.not_elf("its program headers are missing or have an unsupported format")
            );
        }
        let table_length = PROGRAM_HEADER_LENGTH * u64::from(count);
        self.check_range("program header table", offset, table_length, length)?;
        let table = self.read_range(offset, table_length)?;
        for segment in table.as_chunks::<{ PROGRAM_HEADER_LENGTH as usize }>().0 {
            // `p_offset` and `p_filesz`.
            self.check_range("segment", u64_at(segment, 8), u64_at(segment, 32), length)?;
        }
        Ok(())
    }

    /// Checks the section table. A linker writes it last, so a truncated file almost always loses
    /// it.
    fn check_sections(&self, header: &[u8], length: u64) -> Result<(), Error> {
        // `e_shoff`, `e_shentsize` and `e_shnum`.
        let (offset, size, count) = (u64_at(header, 40), u16_at(header, 58), u16_at(header, 60));
        if offset == 0 || count == 0 {
            return Ok(());
        }
        if u64::from(size) != SECTION_HEADER_LENGTH {
            return Err(self.not_elf("its section headers have an unsupported format"));
        }
        let table_length = SECTION_HEADER_LENGTH * u64::from(count);
        self.check_range("section header table", offset, table_length, length)?;
        let table = self.read_range(offset, table_length)?;
        // The first entry is reserved and describes no section. Tools that patch a binary may overwrite it.
        let (sections, _) = table.as_chunks::<{ SECTION_HEADER_LENGTH as usize }>();
        for section in sections.iter().skip(1) {
            // `sh_type` is at offset 4, `sh_offset` at 24 and `sh_size` at 32.
            if u32_at(section, 4) != SECTION_NOBITS {
                self.check_range("section", u64_at(section, 24), u64_at(section, 32), length)?;
            }
        }
        Ok(())
    }

    fn check_range(
        &self,
        what: &'static str,
        offset: u64,
        size: u64,
        length: u64,
    ) -> Result<(), Error> {
        match offset.checked_add(size) {
            Some(end) if end <= length => Ok(()),
            end => Err(Error::Truncated {
                path: self.path.to_owned(),
                what,
                end: end.unwrap_or(u64::MAX),
                length,
            }),
        }
    }

    /// Reads a range that the caller has checked to be within the file. The largest is a table of
    /// 65,535 headers.
    fn read_range(&self, offset: u64, length: u64) -> Result<Vec<u8>, Error> {
        let mut bytes = vec![0; length as usize];
        self.file
            .read_exact_at(&mut bytes, offset)
            .map_err(staging_error("read", self.path))?;
        Ok(bytes)
    }

    fn not_elf(&self, why: &'static str) -> Error {
        Error::NotElf {
            path: self.path.to_owned(),
            why,
        }
    }
}

/// Reads a fixed-size field. An out-of-range field reads as zero, which every check above rejects
/// or ignores.
fn field<const N: usize>(bytes: &[u8], offset: usize) -> [u8; N] {
    bytes
        .get(offset..offset + N)
        .and_then(|field| field.try_into().ok())
        .unwrap_or([0; N])
}

fn u16_at(bytes: &[u8], offset: usize) -> u16 {
    u16::from_le_bytes(field(bytes, offset))
}

fn u32_at(bytes: &[u8], offset: usize) -> u32 {
    u32::from_le_bytes(field(bytes, offset))
}

fn u64_at(bytes: &[u8], offset: usize) -> u64 {
    u64::from_le_bytes(field(bytes, offset))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn check_bytes(bytes: &[u8]) -> Result<(), Error> {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("binary");
        fs::write(&path, bytes).unwrap();
        check(&File::open(&path).unwrap(), &path)
    }

    fn host_binary() -> Vec<u8> {
        fs::read("/bin/true").unwrap()
    }

    #[test]
    fn host_binary_passes_even_with_trailing_bytes() {
        let mut bytes = host_binary();
        check_bytes(&bytes).unwrap();
        bytes.extend_from_slice(b"a trailer");
        check_bytes(&bytes).unwrap();
    }

    #[test]
    fn truncation_is_detected_at_any_length() {
        let whole = host_binary();
        // The step is prime, so the cuts do not line up with aligned structures.
        for length in (0..whole.len()).step_by(509).chain([whole.len() - 1]) {
            let error = check_bytes(&whole[..length]).unwrap_err();
            let is_expected_error = match length {
                0..4 => matches!(error, Error::NotElf { .. }),
                _ => matches!(error, Error::Truncated { .. }),
            };
            assert!(is_expected_error, "cut at {length}: {error}");
        }
    }

    #[test]
    fn truncation_is_detected_without_a_section_table() {
        let mut bytes = host_binary();
        // Remove the section table, so that only the segments can reveal the truncation.
        bytes[40..48].fill(0);
        bytes[60..62].fill(0);
        check_bytes(&bytes).unwrap();
        bytes.truncate(bytes.len() / 2);
        let error = check_bytes(&bytes).unwrap_err();
        assert!(
            matches!(
                error,
                Error::Truncated {
                    what: "segment",
                    ..
                }
            ),
            "{error}"
        );
    }

    #[test]
    fn other_architecture_is_reported() {
        // The `e_machine` values of x86, ARM, AArch64, x86-64 and MIPS.
        for other in [3u16, 40, 183, 62, 8]
            .into_iter()
            .filter(|other| *other != MACHINE)
        {
            let mut bytes = host_binary();
            bytes[18..20].copy_from_slice(&other.to_le_bytes());
            let error = check_bytes(&bytes).unwrap_err();
            assert!(
                matches!(error, Error::WrongMachine { found, .. } if found == other),
                "{error}"
            );
        }
    }

    #[test]
    fn non_executables_are_rejected() {
        let mut object = host_binary();
        // Set `e_type` to `ET_REL`.
        object[16] = 1;
        let mut elf32 = host_binary();
        // Set `EI_CLASS` to 32-bit.
        elf32[4] = 1;
        for bytes in [
            b"#!/bin/sh\nexit 0\n".to_vec(),
            vec![0; 4096],
            object,
            elf32,
        ] {
            let error = check_bytes(&bytes).unwrap_err();
            assert!(matches!(error, Error::NotElf { .. }), "{error}");
        }
    }

    #[test]
    fn overflowing_offsets_are_reported_as_truncation() {
        let mut bytes = host_binary();
        // Set `e_phoff` to `u64::MAX`.
        bytes[32..40].fill(0xff);
        assert!(matches!(check_bytes(&bytes), Err(Error::Truncated { .. })));
    }

    #[test]
    fn reserved_first_section_is_ignored() {
        let mut bytes = host_binary();
        let table = u64_at(&bytes, 40) as usize;
        bytes[table..table + 64].fill(0x7f);
        check_bytes(&bytes).unwrap();
    }
}
