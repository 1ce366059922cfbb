//! Reads from a binary which shared libraries it needs.

use std::path::Path;
use std::process::Command;

use crate::shell::{Failure, capture_stdout};

pub struct Dependencies {
    /// The oldest glibc version that can load the binary.
    pub glibc: String,
    needs_libgcc: bool,
}

impl Dependencies {
    /// Fails if `program` needs a library other than glibc and libgcc, which every host has.
    pub fn read(program: &Path) -> Result<Self, Failure> {
        let mut objdump = Command::new("objdump");
        Self::parse(&capture_stdout(
            objdump.arg("--private-headers").arg(program),
        )?)
    }

    fn parse(headers: &str) -> Result<Self, Failure> {
        let libraries = headers
            .lines()
            .filter_map(|line| line.trim().strip_prefix("NEEDED"));
        let mut needs_libgcc = false;
        for library in libraries.map(str::trim) {
            match library.split('.').next().unwrap_or(library) {
                "libc" | "libdl" | "libm" | "libpthread" | "librt" | "libutil" => {}
                name if name.starts_with("ld-linux") => {}
                "libgcc_s" => needs_libgcc = true,
                name => {
                    return Err(Failure(format!(
                        "the binary is not portable, because it needs {library}. Install {name}.a, run `cargo clean` and try again"
                    )));
                }
            }
        }
        let versions = headers.split_whitespace().filter_map(|word| {
            let version = match word.strip_prefix("GLIBC_")? {
                "ABI_DT_RELR" => "2.36",
                version => version,
            };
            let numbers: Option<Vec<u32>> = version.split('.').map(|it| it.parse().ok()).collect();
            Some((numbers?, version))
        });
        let Some((_, glibc)) = versions.max() else {
            return Err(Failure("the binary is not linked to glibc".to_owned()));
        };
        Ok(Self {
            glibc: glibc.to_owned(),
            needs_libgcc,
        })
    }

    /// Returns the libraries' part of the package's `Depends` field.
    pub fn debian_packages(&self) -> String {
        let libgcc = if self.needs_libgcc { ", libgcc-s1" } else { "" };
        format!("libc6 (>= {}){libgcc}", self.glibc)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEADERS: &str = "
  NEEDED               libgcc_s.so.1
  NEEDED               libc.so.6
  NEEDED               ld-linux-x86-64.so.2
  required from libc.so.6:
    0x09691a75 0x00 03 GLIBC_2.2.5
    0x069691b4 0x00 02 GLIBC_2.34
    0x0d696919 0x00 16 GLIBC_2.9
";

    #[test]
    fn package_depends_on_the_newest_symbol_version() {
        let packages = |headers: &str| Dependencies::parse(headers).unwrap().debian_packages();
        let packed_relocations = format!("{HEADERS} GLIBC_ABI_DT_RELR");
        assert_eq!(packages(HEADERS), "libc6 (>= 2.34), libgcc-s1");
        assert_eq!(packages(&packed_relocations), "libc6 (>= 2.36), libgcc-s1");
    }

    #[test]
    fn other_shared_libraries_are_rejected() {
        let result = Dependencies::parse(&format!("{HEADERS} NEEDED libstdc++.so.6"));
        assert!(result.is_err_and(|failure| failure.0.contains("Install libstdc++.a")));
    }
}
