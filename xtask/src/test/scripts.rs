//! Lints the repository's shell and Python scripts.

use std::fs;
use std::path::Path;
use std::process::Command;

use crate::python;
use crate::shell::{Failure, capture_stdout, log, run};

/// Scripts that predate these checks. Do not add to this list.
const EXEMPT: [&str; 11] = [
    ".ci/run",
    "deploy/debian/postinst",
    "deploy/debian/postrm",
    "deploy/debian/prerm",
    "examples/approver.py",
    "tests/fuzz/schema/hooks.py",
    "tests/host/other_tuf.py",
    "tests/lab/ansible.sh",
    "tests/lab/kept.sh",
    "tests/lab/lab.sh",
    "tests/lab/load.py",
];

/// Runs shellcheck or ruff on every other script, and mypy on the Python scripts outside `tests`.
pub fn check(workspace: &Path) -> Result<(), Failure> {
    let files = capture_stdout(
        Command::new("git")
            .args([
                "ls-files",
                "-z",
                "--cached",
                "--others",
                "--exclude-standard",
            ])
            .current_dir(workspace),
    )?;
    let python = python::program().ok_or_else(|| Failure("ruff is not installed".to_owned()))?;
    let lint = |program: &Path, arguments: &[&str]| {
        run(Command::new(program).args(arguments).current_dir(workspace))
    };
    let mut count = 0;
    for file in files.split('\0').filter(|file| !EXEMPT.contains(file)) {
        // The index also lists deleted files.
        let Ok(bytes) = fs::read(workspace.join(file)) else {
            continue;
        };
        match language(file, &String::from_utf8_lossy(&bytes)) {
            Some(Language::Shell) => lint(Path::new("shellcheck"), &["--external-sources", file])?,
            Some(Language::Python) => {
                lint(&python, &["-m", "ruff", "check", "--no-cache", file])?;
                if !file.starts_with("tests/") {
                    lint(
                        &python,
                        &["-m", "mypy", "--strict", "--cache-dir=/dev/null", file],
                    )?;
                }
            }
            None => continue,
        }
        count += 1;
    }
    log(format!("linted {count} scripts"));
    Ok(())
}

enum Language {
    Shell,
    Python,
}

/// Identifies a script by its extension or its `#!` line.
fn language(file: &str, text: &str) -> Option<Language> {
    let extension = file.rsplit_once('.').map(|(_, extension)| extension);
    let shebang = text.lines().next().and_then(|line| line.strip_prefix("#!"));
    let words = shebang.unwrap_or_default().split([' ', '/']);
    extension
        .into_iter()
        .chain(words)
        .find_map(|word| match word {
            "sh" | "bash" | "dash" => Some(Language::Shell),
            _ if word == "py" || word.starts_with("python") => Some(Language::Python),
            _ => None,
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[ignore = "needs shellcheck, ruff and mypy: cargo xtask test --real"]
    fn faulty_new_script_fails() {
        let directory = std::env::temp_dir().join(format!("xtask-scripts-{}", std::process::id()));
        fs::create_dir_all(directory.join("tests/lab")).unwrap();
        capture_stdout(Command::new("git").arg("init").arg(&directory)).unwrap();
        for (file, text, passes) in [
            ("new.sh", "#!/bin/sh\nls \"$1\"\n", true),
            ("new.sh", "#!/bin/sh\nls $1\n", false),
            ("hook", "#!/usr/bin/env bash\nls $1\n", false),
            ("tests/lab/lab.sh", "#!/bin/sh\nls $1\n", true),
            ("tests/new.py", "import os\n", false),
            ("tests/new.py", "def same(a):\n    return a\n", true),
            ("new.py", "def same(a):\n    return a\n", false),
            ("new.py", "def same(a: int) -> int:\n    return a\n", true),
        ] {
            fs::write(directory.join(file), text).unwrap();
            assert_eq!(check(&directory).is_ok(), passes, "{file}: {text}");
            fs::remove_file(directory.join(file)).unwrap();
        }
        fs::remove_dir_all(directory).unwrap();
    }
}
