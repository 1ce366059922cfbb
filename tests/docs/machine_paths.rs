//! Checks that no file tracked by Git contains a machine-specific absolute path, such as a home
//! directory. All files are searched as plain text.

use std::path::Path;
use std::process::Command;

/// A tracked file: its path from the root of the repository, and its text.
pub struct File {
    path: String,
    text: String,
}

impl File {
    pub fn new(path: &str, text: &str) -> Self {
        Self {
            path: path.to_owned(),
            text: text.to_owned(),
        }
    }
}

fn tracked_files() -> Vec<File> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    // `safe.directory` lets Git read a clone that another user owns, as happens in CI.
    let output = Command::new("git")
        .args(["-c", "safe.directory=*", "ls-files", "-z"])
        .current_dir(root)
        .output()
        .expect("git should start");
    assert!(
        output.status.success(),
        "git ls-files: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    let contains_path = String::from_utf8(output.stdout).expect("paths are UTF-8");
    let contains_path = contains_path.split_terminator('\0');
    // A file that is deleted but not yet committed is listed and cannot be read.
    contains_path
        .filter_map(|name| {
            Some(File::new(
                name,
                &std::fs::read_to_string(root.join(name)).ok()?,
            ))
        })
        .collect()
}

#[test]
fn no_tracked_file_names_a_machine_path() {
    let files = tracked_files();
    assert!(
        files.iter().any(|file| file.path == "src/lib.rs"),
        "the listing lacks src/lib.rs"
    );
    assert_eq!(violations(&files), Vec::<String>::new());
}

/// The prefixes of home directories and workspaces. Each is split in two, so that this file does
/// not match.
const PATH_PREFIXES: [(&str, &str); 4] = [
    ("/ho", "me/"),
    ("/Use", "rs/"),
    ("/ro", "ot/"),
    ("/wo", "rk/"),
];

/// Returns a message, with the file and line, for each machine-specific path.
pub fn violations(files: &[File]) -> Vec<String> {
    let prefixes = PATH_PREFIXES.map(|(front, back)| format!("{front}{back}"));
    let mut messages = Vec::new();
    for file in files {
        for (number, line) in file.text.lines().enumerate() {
            let matches = prefixes.iter().filter(|prefix| contains_path(line, prefix));
            messages.extend(matches.map(|prefix| {
                format!(
                    "{}:{}: contains the machine-specific path {prefix}",
                    file.path,
                    number + 1
                )
            }));
        }
    }
    messages
}

/// Returns whether `line` contains an absolute path with the given prefix. The same characters
/// inside a URL or a relative path do not count.
fn contains_path(line: &str, prefix: &str) -> bool {
    line.match_indices(prefix).any(|(at, _)| {
        let before = line[..at].chars().next_back();
        let after = line[at + prefix.len()..].chars().next();
        !before.is_some_and(|c| c.is_alphanumeric() || "-_.}/*~$".contains(c))
            && after.is_some_and(|c| c.is_alphanumeric() || c == '.')
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_machine_path_is_found() {
        for (front, back) in PATH_PREFIXES {
            let text = format!("ok\nlet x = \"{front}{back}me/project\";\n");
            let messages = violations(&[File::new("README.md", &text)]);
            assert_eq!(messages.len(), 1, "{text}");
            assert!(messages[0].starts_with("README.md:2: "), "{messages:?}");
        }
    }

    #[test]
    fn other_paths_that_hold_the_same_letters_are_not() {
        for (front, back) in PATH_PREFIXES {
            let text = format!(
                "https://example.org{front}{back}x and src{front}{back}x and $HOME{front}{back}x"
            );
            assert_eq!(
                violations(&[File::new("README.md", &text)]),
                Vec::<String>::new()
            );
        }
    }
}
