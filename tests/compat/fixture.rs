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

use crate::cluster::{CURRENT_BUILD, Cluster};

/// The commit of the release that wrote storage format 1. A fixture is named for its commit.
pub const FORMAT_1: &str = "35a038b9";
/// The commit of the release that wrote storage format 2 at cluster version 1.
pub const FORMAT_2: &str = "4e5226d1";
/// The commit of the release that wrote storage format 2 at cluster version 2.
pub const VERSION_2: &str = "d02c4980";
/// The commit of the release that wrote storage format 2 at cluster version 3.
pub const VERSION_3: &str = "9b674a50";
/// The commit of the release that wrote storage format 2 at cluster version 4.
pub const VERSION_4: &str = "5f6b0fe0";
/// The commit of the release that wrote storage format 2 at cluster version 5.
pub const VERSION_5: &str = "72ad7d90";
/// The commit of the release that wrote storage format 2 at cluster version 6.
pub const VERSION_6: &str = "033b9599";
/// The commit of the release 0.6.0, which has the same storage format and cluster version.
pub const RELEASE_0_6: &str = "c7cd51a9";
pub const MANIFEST: &str = "manifest.json";
/// A plan that was never executed. It is pending in `Scene::InProgress`, and cancelled in the other
/// scenes.
pub const PENDING_PLAN: &str = "p-5";
/// The update during which `SPARE` was removed. From cluster version 4.
pub const SPARE_PLAN: &str = "p-6";
/// A cancelled plan that sets `--drain-timeout` to its default value. From cluster version 5.
pub const KEPT_WAIT_PLAN: &str = "p-7";
/// A scope of `db2`, `db3` and the removed `SPARE`. From cluster version 6.
pub const SPARE_SCOPE: &str = "spares";
pub const JOURNAL: &str = "/journal?limit=1000";
/// The API routes whose responses a fixture keeps from the build that recorded it, if that build
/// has the route.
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

/// The status of the fixture's active plan. Storage format 1 allows only one active plan, so each
/// status needs its own copy of the data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scene {
    InProgress,
    Paused,
    RollingBack,
}

impl Scene {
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

pub fn archive(commit: &str) -> PathBuf {
    let fixtures = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/compat/fixtures");
    fixtures.join(format!("{commit}.tar.zst"))
}

#[expect(clippy::disallowed_methods, reason = "fixtures are dated")]
pub fn unix_time() -> i64 {
    let elapsed = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    elapsed.unwrap().as_secs().try_into().unwrap()
}

/// Unpacks a scene into a cluster of this build. The daemons are not started.
///
/// Certificates, tokens and release metadata expire, so the cluster's wall clock is set to a minute
/// after the recording.
pub async fn unpack(commit: &str, scene: Scene) -> (Cluster, Manifest) {
    let mut cluster = Cluster::new(CURRENT_BUILD).await;
    let decoder = StreamingDecoder::new(File::open(archive(commit)).unwrap()).unwrap();
    for entry in tar::Archive::new(decoder).entries().unwrap() {
        let mut entry = entry.unwrap();
        let path = entry.path().unwrap().into_owned();
        if let Ok(relative) = path.strip_prefix(Path::new(".").join(scene.name())) {
            entry.unpack(cluster.path(relative)).unwrap();
        }
    }
    let manifest = fs::read(cluster.path(MANIFEST)).unwrap();
    let manifest: Manifest = serde_json::from_slice(&manifest).unwrap();
    let faketime = format!(
        "/usr/lib/{}-linux-gnu/faketime/libfaketime.so.1",
        std::env::consts::ARCH
    );
    assert!(Path::new(&faketime).exists(), "install libfaketime");
    let offset = manifest.recorded_at + 60 - unix_time();
    cluster.environment = vec![
        ("LD_PRELOAD", faketime),
        ("FAKETIME", format!("{offset:+}")),
        ("FAKETIME_DONT_FAKE_MONOTONIC", "1".to_owned()),
        ("NO_FAKE_STAT", "1".to_owned()),
    ];
    (cluster, manifest)
}
