//! The two builds of an upgrade.

use std::path::{Path, PathBuf};
use std::process::Command;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Build {
    /// The previous release, which `RELEASED_BUILD` names.
    Released,
    /// The build under test.
    Current,
}

impl Build {
    pub fn program(self) -> PathBuf {
        match self {
            Self::Released => std::env::var_os("RELEASED_BUILD")
                .expect("run this test with `cargo xtask upgrade`")
                .into(),
            Self::Current => env!("CARGO_BIN_EXE_aegis-updates").into(),
        }
    }

    /// Atomically replaces the binary in `directory`, as a package does, and returns its path.
    pub fn install(self, directory: &Path) -> PathBuf {
        let new = directory.join("new");
        let path = directory.join("aegis-updates");
        let copied = Command::new("cp").arg(self.program()).arg(&new).status();
        assert!(copied.unwrap().success());
        std::fs::rename(new, &path).unwrap();
        path
    }
}
