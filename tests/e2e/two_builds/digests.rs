//! Detects state divergence in a cluster that mixes two builds of aegis-updates.
//!
//! Polls every member for its applied log index and the digest of its state. Members at
//! the same index must report the same digest, whichever build they run.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use aegis_updates_testbed::api::Api;
use futures_util::future::join_all;
use serde_json::Value;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::mixed_cluster::{Build, Builds};

/// The endpoint that reports the responding member's own state digest.
pub const STATE_PATH: &str = "/cluster?consistency=local&digest=true";
/// Stays below the rate limit of 50 requests per second for each client and member.
const POLL_INTERVAL: Duration = Duration::from_millis(120);

/// A background task that polls all members concurrently.
pub struct DigestPoller {
    stop: CancellationToken,
    task: JoinHandle<Vec<DigestSample>>,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct DigestSample {
    index: u64,
    digest: String,
    member: String,
    build: Build,
}

/// The result of comparing the samples.
#[derive(Debug, Default)]
pub struct Comparison {
    /// The number of indexes at which at least two members were sampled.
    pub indexes: usize,
    /// How many of those had samples from both builds.
    pub across_builds: usize,
    /// The samples of each index at which the digests differ.
    pub mismatches: Vec<Vec<DigestSample>>,
}

impl DigestPoller {
    pub fn start(api: Api, builds: watch::Receiver<Builds>) -> Self {
        let stop = CancellationToken::new();
        let stopped = stop.clone();
        let task = tokio::spawn(async move {
            let mut samples = Vec::new();
            while !stopped.is_cancelled() {
                let running = builds.borrow().clone();
                let members = api.members.iter();
                let requests =
                    members.map(|member| api.request(member, "GET", STATE_PATH, None, None));
                // A member does not respond while its daemon is being replaced.
                let responses = join_all(requests).await.into_iter().flatten();
                // If a daemon was replaced meanwhile, either build may have responded.
                if running == *builds.borrow() {
                    samples.extend(
                        responses.filter_map(|response| parse_sample(&response.body, &running)),
                    );
                }
                sleep(POLL_INTERVAL).await;
            }
            samples
        });
        Self { stop, task }
    }

    pub async fn finish(self) -> Comparison {
        self.stop.cancel();
        compare(self.task.await.unwrap())
    }
}

/// Parses a response, in which `asked` describes the responding member.
fn parse_sample(body: &Value, builds: &Builds) -> Option<DigestSample> {
    let member = body["asked"]["node"].as_str()?;
    Some(DigestSample {
        index: body["state"]["index"].as_u64()?,
        digest: body["state"]["digest"].as_str()?.to_owned(),
        member: member.to_owned(),
        build: builds[member],
    })
}

/// Groups the samples by log index, and compares the digests within each group.
pub fn compare(sample_set: Vec<DigestSample>) -> Comparison {
    let mut by_index: BTreeMap<u64, BTreeSet<DigestSample>> = BTreeMap::new();
    for sample in sample_set {
        by_index.entry(sample.index).or_default().insert(sample);
    }
    let count_distinct = |samples: &BTreeSet<DigestSample>, field: fn(&DigestSample) -> String| {
        samples.iter().map(field).collect::<BTreeSet<_>>().len()
    };
    let mut comparison = Comparison::default();
    for sample_set in by_index.into_values() {
        let digests = count_distinct(&sample_set, |sample| sample.digest.clone());
        comparison.indexes +=
            usize::from(count_distinct(&sample_set, |sample| sample.member.clone()) > 1);
        comparison.across_builds +=
            usize::from(count_distinct(&sample_set, |sample| format!("{:?}", sample.build)) > 1);
        if digests > 1 {
            comparison.mismatches.push(sample_set.into_iter().collect());
        }
    }
    comparison
}

impl fmt::Display for Comparison {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            indexes,
            across_builds,
            mismatches,
        } = self;
        write!(
            f,
            "indexes={indexes} across-builds={across_builds} mismatches={}",
            mismatches.len()
        )
    }
}

#[test]
fn detects_digest_mismatch_at_same_index() {
    let make_sample = |member: &str, index, digest: &str, build| DigestSample {
        index,
        digest: digest.to_owned(),
        member: member.to_owned(),
        build,
    };
    let good = vec![
        make_sample("n1", 7, "aa", Build::Released),
        make_sample("n2", 7, "aa", Build::Current),
        make_sample("n2", 8, "bb", Build::Current),
    ];
    let comparison = compare(good.clone());
    let counts = (
        comparison.indexes,
        comparison.across_builds,
        comparison.mismatches.len(),
    );
    assert_eq!(counts, (1, 1, 0));
    let bad = [good, vec![make_sample("n3", 8, "cc", Build::Current)]].concat();
    assert_eq!(compare(bad).mismatches.len(), 1);
}
