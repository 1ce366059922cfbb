//! Describes and unpacks the fixtures of the compatibility tests.
//!
//! A fixture is an archive of the data that a released build wrote for a three-node cluster. It
//! holds one scene, or copy of the data, for each status of an unfinished plan.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use ruzstd::decoding::StreamingDecoder;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::cluster::Cluster;

pub const DIRECTORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/compat/fixtures");
pub const MANIFEST: &str = "manifest.json";
/// A plan that was never executed. It is pending in `Scene::InProgress`, and cancelled in the other
/// scenes.
pub const PENDING_PLAN: &str = "p-5";
/// The update during which `SPARE` was removed. From cluster version 4.
pub const SPARE_PLAN: &str = "p-6";
/// A scope of `db2`, `db3` and the removed `SPARE`. From cluster version 6.
pub const SPARE_SCOPE: &str = "spares";
pub const JOURNAL: &str = "/journal?limit=1000";
/// The API routes whose responses a fixture keeps. The first release lacks some of them.
pub const COMPARED_ROUTES: [&str; 8] = [
    "/plans",
    "/tokens",
    "/cluster",
    "/nodes",
    "/scopes",
    "/releases",
    "/snapshots",
    JOURNAL,
];

/// A row of `table`.
pub struct Fixture {
    /// The archive's name, which starts with the release's commit.
    pub name: &'static str,
    /// The stored format of the data directory's files.
    pub format: u32,
    /// The cluster version, which determines the features that the recorded cluster used.
    pub version: u32,
    pub log: Log,
    /// Whether the release also has an archive of a host with the real Aegis.
    pub has_host_files: bool,
}

/// The Raft log of a fixture's members.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Log {
    /// A Raft snapshot replaces the oldest entries.
    Purged,
    /// The log still has its first entries, which a joining member must not replay under new rules.
    Whole,
}

/// The status of the fixture's active plan.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scene {
    InProgress,
    Paused,
    RollingBack,
}

impl Scene {
    pub const ALL: [Self; 3] = [Self::InProgress, Self::Paused, Self::RollingBack];

    pub fn name(self) -> &'static str {
        match self {
            Self::InProgress => "in-progress",
            Self::Paused => "paused",
            Self::RollingBack => "rolling-back",
        }
    }
}

/// What was recorded about a scene, besides the data itself.
#[derive(Serialize, Deserialize)]
pub struct Manifest {
    /// Seconds since the Unix epoch.
    pub recorded_at: i64,
    /// The ID of the active plan.
    pub open_plan: String,
    /// The API's responses by route, from just before the daemons were stopped.
    pub responses: Map<String, Value>,
}

pub fn archive(name: &str) -> PathBuf {
    Path::new(DIRECTORY).join(format!("{name}.tar.zst"))
}

#[expect(clippy::disallowed_methods, reason = "fixtures are dated")]
pub fn unix_time() -> i64 {
    let elapsed = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    elapsed.unwrap().as_secs().try_into().unwrap()
}

impl Fixture {
    pub fn archive(&self) -> PathBuf {
        archive(self.name)
    }

    pub fn host_archive(&self) -> PathBuf {
        archive(&format!("{}-host", self.name))
    }

    /// Unpacks a scene into a cluster of this build. The daemons are not started.
    pub async fn unpack(&self, scene: Scene) -> (Cluster, Manifest) {
        println!("{}: {}", self.name, scene.name());
        let mut cluster = Cluster::isolated().await;
        let decoder = StreamingDecoder::new(File::open(self.archive()).unwrap()).unwrap();
        for entry in tar::Archive::new(decoder).entries().unwrap() {
            let mut entry = entry.unwrap();
            let path = entry.path().unwrap().into_owned();
            if let Ok(relative) = path.strip_prefix(Path::new(".").join(scene.name())) {
                entry.unpack(cluster.path(relative)).unwrap();
            }
        }
        let manifest = fs::read(cluster.path(MANIFEST)).unwrap();
        let manifest: Manifest = serde_json::from_slice(&manifest).unwrap();
        // Certificates, tokens and release metadata expire.
        cluster.environment = fake_clock(manifest.recorded_at + 60);
        (cluster, manifest)
    }
}

/// Returns the environment that sets a program's wall clock to `now`, in seconds since the Unix epoch.
fn fake_clock(now: i64) -> Vec<(&'static str, String)> {
    let faketime = format!(
        "/usr/lib/{}-linux-gnu/faketime/libfaketime.so.1",
        std::env::consts::ARCH
    );
    assert!(Path::new(&faketime).exists(), "install libfaketime");
    vec![
        ("LD_PRELOAD", faketime),
        ("FAKETIME", format!("{:+}", now - unix_time())),
        ("FAKETIME_DONT_FAKE_MONOTONIC", "1".to_owned()),
        ("NO_FAKE_STAT", "1".to_owned()),
    ]
}
