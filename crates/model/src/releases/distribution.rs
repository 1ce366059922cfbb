//! The cluster's policies for discovering releases and sharing them between members. A host's own
//! settings can be stricter. Neither policy starts a roll: `aegis_updates_cluster::policy` decides that.

use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::base::duration::Millis;

/// How often the leader polls the trusted repository for new and revoked releases.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct DiscoveryPolicy {
    /// The longest time between two polls, from `1s` to `24h`. If null, each host decides.
    #[schema(value_type = Option<String>)]
    pub interval: Option<Millis>,
}

/// Whether members serve releases to each other.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SharingPolicy {
    /// If false, each host downloads from the origin, and members reject uploads.
    pub enabled: bool,
}

/// The published policies.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Distribution {
    pub discovery: DiscoveryPolicy,
    pub sharing: SharingPolicy,
}

impl Distribution {
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

impl DiscoveryPolicy {
    const DEFAULT_INTERVAL: Millis = Millis::seconds(300);
    const INTERVALS: RangeInclusive<Millis> = Millis::seconds(1)..=Millis::seconds(86_400);

    pub fn is_valid(self) -> bool {
        self.interval
            .is_none_or(|interval| Self::INTERVALS.contains(&interval))
    }

    /// Returns the poll interval of a host whose own setting is `host`. The shorter interval is the
    /// stricter one, because it bounds the time to notice a revocation.
    pub fn interval_for(self, host: Option<Millis>) -> Millis {
        let intervals = self.interval.into_iter().chain(host);
        intervals.min().unwrap_or(Self::DEFAULT_INTERVAL)
    }

    pub fn describe(&self) -> String {
        match self.interval {
            Some(interval) => format!("the repository is polled at least every {interval}"),
            None => "each host sets how often it polls the repository".to_owned(),
        }
    }
}

impl SharingPolicy {
    pub fn describe(&self) -> String {
        let verb = if self.enabled { "may" } else { "do not" };
        format!("members {verb} serve releases to each other")
    }
}

impl Default for SharingPolicy {
    fn default() -> Self {
        Self { enabled: true }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_can_only_shorten_the_published_interval() {
        for (policy, host, expected) in [
            (None, None, 300),
            (None, Some(900), 900),
            (Some(900), None, 900),
            (Some(60), Some(900), 60),
            (Some(60), Some(5), 5),
        ] {
            let interval = policy.map(Millis::seconds);
            let actual = DiscoveryPolicy { interval }.interval_for(host.map(Millis::seconds));
            assert_eq!(actual, Millis::seconds(expected));
        }
    }
}
