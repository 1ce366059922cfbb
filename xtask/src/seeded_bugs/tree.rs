//! Creates a copy of the workspace that contains every seeded bug.
//!
//! A bug is inactive unless the `AEGIS_UPDATES_PLANTED` environment variable names it, so one build
//! serves all bugs. The copy has its own target directory, which keeps the bugs out of every other
//! build.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::SystemTime;

use super::changes::{self, Patch};
use crate::shell::{Failure, capture_stdout, error_at};

/// Environment variable that names the bug to enable.
pub const ENV_VAR: &str = "AEGIS_UPDATES_PLANTED";

/// Whether `file` is the root of a patched crate, which gets an `is_planted` function.
fn is_patched_root(file: &str) -> bool {
    let directory = file.strip_suffix("lib.rs");
    directory.is_some_and(|it| changes::all().any(|patch| patch.file.starts_with(it)))
}

/// Creates the patched copy under `parent` and returns its path. Modification times are preserved,
/// so that cargo recompiles only what changed.
pub fn create(workspace: &Path, parent: &Path) -> Result<PathBuf, Failure> {
    let tree = parent.join("workspace");
    if tree.exists() {
        fs::remove_dir_all(&tree).map_err(error_at(tree.display()))?;
    }
    let mut list = Command::new("git");
    list.args([
        "ls-files",
        "--cached",
        "--others",
        "--exclude-standard",
        "-z",
    ]);
    let files = capture_stdout(list.current_dir(workspace))?;
    // A patched file must also be recompiled when the patch definitions change.
    let mtime_of = |name| modified(&workspace.join(file!()).with_file_name(name));
    let patches_mtime = mtime_of("changes.rs")?
        .max(mtime_of("orders.rs")?)
        .max(mtime_of("recovery.rs")?);
    for file in files.split('\0').filter(|file| !file.is_empty()) {
        let (from, to) = (workspace.join(file), tree.join(file));
        // The file is still in the index, but was deleted from the working tree.
        if !from.exists() {
            continue;
        }
        let bytes = fs::read(&from).map_err(error_at(from.display()))?;
        let needs_patching =
            is_patched_root(file) || changes::all().any(|patch| patch.file == file);
        let (bytes, time) = match needs_patching {
            true => {
                let text = String::from_utf8(bytes).map_err(error_at(from.display()))?;
                (
                    apply_patches(file, text)?.into_bytes(),
                    modified(&from)?.max(patches_mtime),
                )
            }
            false => (bytes, modified(&from)?),
        };
        write_copy(&from, &to, &bytes, time)?;
    }
    Ok(tree)
}

fn apply_patches(file: &str, mut text: String) -> Result<String, Failure> {
    for patch in changes::all().filter(|patch| patch.file == file) {
        if text.matches(patch.original).count() != 1 {
            return Err(Failure(format!(
                "{file} must contain the text that seeded bug {} replaces exactly once: {:?}",
                patch.bug, patch.original
            )));
        }
        text = text.replace(patch.original, &guarded_replacement(patch));
    }
    if is_patched_root(file) {
        text.push_str(&is_planted_source());
    }
    Ok(text)
}

/// Returns the patch's replacement text, with `PLANTED` expanded to a runtime check for its bug.
fn guarded_replacement(patch: &Patch) -> String {
    let check = format!("crate::is_planted({:?})", patch.bug);
    patch.replacement.replace("PLANTED", &check)
}

/// Returns the source of the `is_planted` function.
fn is_planted_source() -> String {
    format!(
        "\npub fn is_planted(bug: &str) -> bool {{\n    \
         static TOLD: std::sync::OnceLock<Option<String>> = std::sync::OnceLock::new();\n    \
         TOLD.get_or_init(|| std::env::var({ENV_VAR:?}).ok()).as_deref() == Some(bug)\n}}\n"
    )
}

fn modified(file: &Path) -> Result<SystemTime, Failure> {
    let metadata = fs::metadata(file).map_err(error_at(file.display()))?;
    metadata.modified().map_err(error_at(file.display()))
}

/// Writes `bytes` to `to`, with the permissions of `from`.
fn write_copy(from: &Path, to: &Path, bytes: &[u8], time: SystemTime) -> Result<(), Failure> {
    if let Some(directory) = to.parent() {
        fs::create_dir_all(directory).map_err(error_at(directory.display()))?;
    }
    fs::write(to, bytes).map_err(error_at(to.display()))?;
    let file = fs::File::options().write(true).open(to);
    let result = file.and_then(|file| {
        file.set_permissions(fs::metadata(from)?.permissions())?;
        file.set_modified(time)
    });
    result.map_err(error_at(to.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_patch_matches_the_source() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
        for patch in changes::all() {
            let text = fs::read_to_string(root.join(patch.file)).unwrap();
            let text =
                apply_patches(patch.file, text).unwrap_or_else(|failure| panic!("{failure}"));
            let check = format!("crate::is_planted({:?})", patch.bug);
            assert!(text.contains(&check), "{}", patch.bug);
        }
    }

    #[test]
    fn copy_stays_executable() {
        let from = Path::new("/bin/sh");
        let to = std::env::temp_dir().join(format!("seeded-copy-{}", std::process::id()));
        write_copy(from, &to, b"", SystemTime::UNIX_EPOCH).unwrap();
        let permissions = fs::metadata(&to).unwrap().permissions();
        fs::remove_file(&to).unwrap();
        assert_eq!(permissions, fs::metadata(from).unwrap().permissions());
    }
}
