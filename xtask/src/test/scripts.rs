//! Lints the repository's shell, Python and JavaScript files.

use std::fs;
use std::path::Path;
use std::process::Command;

use crate::pm2::npm_install;
use crate::python;
use crate::shell::{Failure, capture_stdout, log, run};

const NPM_PACKAGES: [&str; 5] = [
    "eslint@10.17.0",
    "@eslint/js@10.0.1",
    "globals@17.16.0",
    "typescript@7.1.2",
    "@types/node@26.6.13",
];
const ESLINT_CONFIG: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/eslint.config.cjs");

/// Scripts that predate these checks. Do not add to this list.
const EXEMPT: [&str; 17] = [
    ".ci/run",
    "crates/server/src/dashboard/console.js",
    "crates/server/src/dashboard/page.js",
    "crates/server/src/dashboard/roll.js",
    "crates/server/src/dashboard/sha256.js",
    "crates/server/src/dashboard/upload.js",
    "deploy/debian/postinst",
    "deploy/debian/postrm",
    "deploy/debian/prerm",
    "deploy/pm2/ecosystem.config.js",
    "examples/approver.py",
    "tests/fuzz/schema/hooks.py",
    "tests/host/other_tuf.py",
    "tests/lab/ansible.sh",
    "tests/lab/kept.sh",
    "tests/lab/lab.sh",
    "tests/lab/load.py",
];

/// Runs shellcheck, ruff or ESLint on every other script, and mypy or tsc on those outside `tests`.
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
            Some(Language::JavaScript) => check_javascript(workspace, file)?,
            None => continue,
        }
        count += 1;
    }
    log(format!("linted {count} scripts"));
    Ok(())
}

fn check_javascript(workspace: &Path, file: &str) -> Result<(), Failure> {
    let modules = npm_install(&NPM_PACKAGES)?;
    run(Command::new(modules.join(".bin/eslint"))
        .args(["--max-warnings=0", "--config", ESLINT_CONFIG, file])
        .env("NODE_PATH", &modules)
        .current_dir(workspace))?;
    if file.starts_with("tests/") {
        return Ok(());
    }
    run(Command::new(modules.join(".bin/tsc"))
        .args(["--checkJs", "--noEmit", "--strict", "--skipLibCheck"])
        .args(["--module", "nodenext", "--types", "node", "--typeRoots"])
        // tsc also resolves imports in these directories.
        .arg(format!("{0}/@types,{0}", modules.display()))
        .arg(file)
        .current_dir(workspace))
}

enum Language {
    Shell,
    Python,
    JavaScript,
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
            "js" | "cjs" | "mjs" => Some(Language::JavaScript),
            _ if word == "py" || word.starts_with("python") => Some(Language::Python),
            _ => None,
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[ignore = "needs shellcheck, ruff, mypy and npm: cargo xtask test --real"]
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
            ("tests/new.mjs", "missing();\n", false),
            ("tests/new.mjs", "process.chdir(1);\n", true),
            ("new.js", "process.chdir(1);\n", false),
            ("new.js", "process.chdir('.');\n", true),
        ] {
            fs::write(directory.join(file), text).unwrap();
            assert_eq!(check(&directory).is_ok(), passes, "{file}: {text}");
            fs::remove_file(directory.join(file)).unwrap();
        }
        fs::remove_dir_all(directory).unwrap();
    }
}
