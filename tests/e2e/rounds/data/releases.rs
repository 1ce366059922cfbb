//! Builds a round's releases from the real servers. A bad release is the real 0.3.0 with shell code
//! appended, which the preloaded `hook.c` runs at each start.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use sha2::{Digest, Sha256};

use super::dataset::Dataset;
use super::script::{Reach, Release};
use crate::real_aegis::{NEW, OLD, server_path};
use crate::rounds::harness::hosts::run_tool;

/// The same as in `hook.c`.
const HOOK_SIZE: usize = 1024;
const WRONG_VERSION: &str = "0.3.7";

#[derive(Debug, Clone)]
pub struct Artifact {
    pub version: &'static str,
    pub path: PathBuf,
    pub sha256: String,
}

impl Artifact {
    pub fn url(&self) -> String {
        format!("file://{}", self.path.display())
    }
}

pub struct Releases {
    pub old: Artifact,
    /// The release that the round rolls first.
    pub candidate: Artifact,
    /// The good release that the operator rolls afterwards. If the candidate is good, it is the
    /// same.
    pub fixed: Artifact,
    pub hook_library: PathBuf,
    /// Once this file exists, a release that crashes later no longer starts.
    pub crash_marker: PathBuf,
}

impl Releases {
    /// `live_networks` are the inodes of the network namespaces that are not a rehearsal's.
    pub fn build(release: Release, directory: &Path, live_networks: &[u64]) -> Self {
        let hook_library = build_hook_library(directory);
        let publish = |name: &str, version, binary: &[u8]| {
            let path = directory.join(name);
            fs::write(&path, binary).unwrap();
            fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
            let sha256 = hex::encode(Sha256::digest(binary));
            Artifact {
                version,
                path,
                sha256,
            }
        };
        let [old, new] = [OLD, NEW].map(|version| fs::read(server_path(version).unwrap()).unwrap());
        let crash_marker = directory.join("crashed");
        let hooked = with_hook(&new, &start_hook(release, &crash_marker, live_networks));
        let version = if release == Release::WrongVersion {
            WRONG_VERSION
        } else {
            NEW
        };
        let candidate = publish("candidate", version, &hooked);
        let fixed = match release {
            Release::Good => candidate.clone(),
            _ => publish("fixed", NEW, &new),
        };
        Self {
            old: publish("old", OLD, &old),
            candidate,
            fixed,
            hook_library,
            crash_marker,
        }
    }

    /// Returns the best release that the operator has for this version.
    pub fn find(&self, version: &str) -> Option<&Artifact> {
        [&self.old, &self.fixed, &self.candidate]
            .into_iter()
            .find(|artifact| artifact.version == version)
    }
}

/// Compiles the library that a database must preload to run its hook.
pub fn build_hook_library(directory: &Path) -> PathBuf {
    let paths = [directory.join("hook.c"), directory.join("hook.so")];
    fs::write(&paths[0], include_str!("hook.c")).unwrap();
    let [source, library] = paths.each_ref().map(|path| path.to_str().unwrap());
    run_tool("cc", &["-shared", "-fPIC", "-o", library, source]);
    library.into()
}

/// Appends shell code to a binary.
pub fn with_hook(binary: &[u8], code: &str) -> Vec<u8> {
    let mut hook = format!("#hook\n{code}").into_bytes();
    assert!(hook.len() < HOOK_SIZE);
    hook.resize(HOOK_SIZE, 0);
    [binary, &hook].concat()
}

/// Returns the shell code that runs before the server. If it fails, the server exits.
fn start_hook(release: Release, crash_marker: &Path, live_networks: &[u64]) -> String {
    let overwrite = |dataset: Dataset| {
        let files = dataset.files();
        format!("for file in {files}; do [ ! -f $file ] || echo damaged > $file; done")
    };
    let (reach, code) = match release {
        Release::Good | Release::WrongVersion => (Reach::Everywhere, "true".to_owned()),
        Release::CrashesAtStart(reach) => (reach, "false".to_owned()),
        Release::CrashesLater(_, reach) => (reach, format!("[ ! -e {} ]", crash_marker.display())),
        Release::Damages(dataset, reach) => (reach, overwrite(dataset)),
        Release::Drops(dataset, reach) => (reach, format!("rm -rf {}", dataset.files())),
        Release::Alters(dataset) => (
            Reach::Everywhere,
            format!("sed -i 's/ xxx/ yyy/g' {}", dataset.files()),
        ),
        Release::DamagesAndExits(dataset) => {
            (Reach::LiveOnly, format!("{}; false", overwrite(dataset)))
        }
    };
    let networks = Vec::from_iter(live_networks.iter().map(u64::to_string)).join("|");
    let guard = match reach {
        Reach::Everywhere => String::new(),
        Reach::LiveOnly => {
            format!("case $(stat -Lc %i /proc/self/ns/net) in {networks}) ;; *) exit 0 ;; esac")
        }
    };
    format!("PATH=/usr/bin:/bin; cd \"$DATA\" || exit 1\n{guard}\n{code}\n")
}
