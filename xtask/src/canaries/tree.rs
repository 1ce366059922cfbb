//! Creates a copy of the workspace that contains every seeded bug.
//!
//! A bug is inactive unless the `AEGIS_UPDATES_PLANTED` environment variable names it, so one build
//! serves all bugs. The copy has its own target directory, which keeps the bugs out of every other
//! build.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::SystemTime;

use super::changes::{self, Change};
use crate::step::{Failure, answer, at};

/// Environment variable that names the bug to enable.
pub const VARIABLE: &str = "AEGIS_UPDATES_PLANTED";
/// Roots of the patched crates. Each gets an `is_planted` function.
const CRATES: [&str; 2] = ["src/lib.rs", "raft/src/lib.rs"];

/// Creates the patched copy under `parent` and returns its path. Modification times are preserved,
/// so that cargo recompiles only what changed.
pub fn lay(workspace: &Path, below: &Path) -> Result<PathBuf, Failure> {
    let tree = below.join("workspace");
    if tree.exists() {
        fs::remove_dir_all(&tree).map_err(at(tree.display()))?;
    }
    let mut list = Command::new("git");
    list.args([
        "ls-files",
        "--cached",
        "--others",
        "--exclude-standard",
        "-z",
    ]);
    let files = answer(list.current_dir(workspace))?;
    let written = |name| modified(&workspace.join(file!()).with_file_name(name));
    let planted = written("changes.rs")?.max(written("orders.rs")?);
    for file in files.split('\0').filter(|file| !file.is_empty()) {
        let (from, to) = (workspace.join(file), tree.join(file));
        // The file is still in the index, but was deleted from the working tree.
        if !from.exists() {
            continue;
        }
        let bytes = fs::read(&from).map_err(at(from.display()))?;
        let is_changed = CRATES.contains(&file) || changes::all().any(|change| change.file == file);
        let (bytes, time) = match is_changed {
            true => {
                let text = String::from_utf8(bytes).map_err(at(from.display()))?;
                (
                    with_bugs(file, text)?.into_bytes(),
                    modified(&from)?.max(planted),
                )
            }
            false => (bytes, modified(&from)?),
        };
        write(&to, &bytes, time)?;
    }
    Ok(tree)
}

fn with_bugs(file: &str, mut text: String) -> Result<String, Failure> {
    for change in changes::all().filter(|change| change.file == file) {
        if text.matches(change.sound).count() != 1 {
            return Err(Failure(format!(
                "{file} must contain the text that seeded bug {} replaces exactly once: {:?}",
                change.canary, change.sound
            )));
        }
        text = text.replace(change.sound, &asleep(change));
    }
    if CRATES.contains(&file) {
        text.push_str(&question());
    }
    Ok(text)
}

/// Returns the patch's replacement text, with `PLANTED` expanded to a runtime check for its bug.
fn asleep(change: &Change) -> String {
    let asks = format!("crate::is_planted({:?})", change.canary);
    change.planted.replace("PLANTED", &asks)
}

/// Returns the source of the `is_planted` function.
fn question() -> String {
    format!(
        "\npub fn is_planted(bug: &str) -> bool {{\n    \
         static TOLD: std::sync::OnceLock<Option<String>> = std::sync::OnceLock::new();\n    \
         TOLD.get_or_init(|| std::env::var({VARIABLE:?}).ok()).as_deref() == Some(bug)\n}}\n"
    )
}

fn modified(file: &Path) -> Result<SystemTime, Failure> {
    let metadata = fs::metadata(file).map_err(at(file.display()))?;
    metadata.modified().map_err(at(file.display()))
}

fn write(to: &Path, bytes: &[u8], time: SystemTime) -> Result<(), Failure> {
    if let Some(directory) = to.parent() {
        fs::create_dir_all(directory).map_err(at(directory.display()))?;
    }
    fs::write(to, bytes).map_err(at(to.display()))?;
    let file = fs::File::options().write(true).open(to);
    let stamped = file.and_then(|file| file.set_modified(time));
    stamped.map_err(at(to.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_planted_bug_has_its_place_in_the_sources() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
        for change in changes::all() {
            let text = fs::read_to_string(root.join(change.file)).unwrap();
            let text = with_bugs(change.file, text).unwrap_or_else(|failure| panic!("{failure}"));
            let asks = format!("crate::is_planted({:?})", change.canary);
            assert!(text.contains(&asks), "{}", change.canary);
        }
    }
}
