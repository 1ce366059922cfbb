//! Reports which cluster versions each daemon supports, according to the latest health sample that
//! it sent to the leader. The cluster version determines which log entries and features members may
//! use.

use std::collections::BTreeMap;

use aegis_updates_model::base::ids::NodeName;
use aegis_updates_model::base::limits::HEALTH_AGE_MAX;
use aegis_updates_model::base::version::Supported;
use tokio::time::Instant;

use super::{HostRecord, SampleStore};

impl SampleStore {
    /// Returns the supported versions of the nodes that have sent a recent sample in `term`.
    pub(crate) fn supported(&self, term: u64) -> BTreeMap<NodeName, Supported> {
        self.supported_at(term, Instant::now())
    }

    fn supported_at(&self, term: u64, now: Instant) -> BTreeMap<NodeName, Supported> {
        let samples = self.lock();
        let entry = samples.as_ref().filter(|entry| entry.term == term);
        let versions_if_recent = |entry: &HostRecord| {
            let (at, _) = entry.latest_sample.as_ref()?;
            let age = now.saturating_duration_since(*at);
            entry
                .supports
                .filter(|_| age <= HEALTH_AGE_MAX.as_duration())
        };
        entry
            .into_iter()
            .flat_map(|samples| &samples.hosts)
            .filter_map(|(name, entry)| Some((name.clone(), versions_if_recent(entry)?)))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::super::tests::sample;
    use super::*;

    #[test]
    fn supported_versions_expire_with_the_sample() {
        let evidence = SampleStore::default();
        let start = Instant::now();
        let after = |ms| start + Duration::from_millis(ms);
        let name: NodeName = "a".parse().unwrap();
        let reported = Some(Supported::THIS_BUILD);
        evidence.record_sample_at(3, name.clone(), sample(true), reported, start);
        let expected = BTreeMap::from([(name.clone(), Supported::THIS_BUILD)]);
        // A sample counts for three seconds, and only in the Raft term in which it arrived.
        assert_eq!(evidence.supported_at(3, after(2_900)), expected);
        assert_eq!(evidence.supported_at(3, after(3_100)), BTreeMap::new());
        assert_eq!(evidence.supported_at(4, start), BTreeMap::new());
        // The daemon was replaced by one that does not report its versions.
        evidence.record_sample_at(3, name, sample(true), None, after(100));
        assert_eq!(evidence.supported_at(3, after(200)), BTreeMap::new());
    }
}
