//! Detects set-ups of the database that a plan cannot handle, or in which it stops writes.

use std::time::Duration;

use anyhow::{bail, ensure};
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};

use super::{Endpoint, Http};
use crate::adapter::Error;

/// Health samples and previews wait for these probes.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// The `min_followers` table, for a leader that refuses writes if it has too few followers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct MinFollowers {
    /// Reports how many followers the leader requires.
    pub required: Endpoint,
    /// A JSON Pointer to that number. Warnings use it as the setting's name.
    pub required_pointer: String,
    /// A JSON Pointer to the number of followers in the `leader` response. If it is missing, the
    /// requirement is disabled.
    pub current_pointer: String,
}

impl Http {
    /// Fails if the database is known to run in an unsupported set-up. A probe that fails is only a
    /// warning, because a plan may be what repairs the database.
    pub async fn check_supported(&self) -> anyhow::Result<()> {
        for (name, is_used) in self.probe_unsupported().await {
            ensure!(
                !matches!(is_used, Ok(true)),
                "the database at {} uses {name}, which aegis-updates does not support. Update it with the \
                 database's own tools",
                self.connection.address
            );
        }
        Ok(())
    }

    /// Returns the warnings for `doctor` and the plan preview.
    pub async fn setup_warnings(&self) -> Vec<String> {
        let (unsupported, writes) = tokio::join!(self.probe_unsupported(), self.write_warning());
        let unchecked = unsupported.into_iter().filter_map(|(name, is_used)| {
            let why = is_used.err()?;
            Some(format!(
                "failed to check for {name}, which is not supported: {why}"
            ))
        });
        let writes = writes.unwrap_or_else(|why| {
            Some(format!(
                "failed to check whether a plan stops writes: {why:#}"
            ))
        });
        unchecked.chain(writes).collect()
    }

    /// Returns the name of each unsupported set-up, and whether the database uses it.
    async fn probe_unsupported(&self) -> Vec<(String, Result<bool, Error>)> {
        let setups = &self.settings.unsupported;
        let probes: Vec<_> = setups
            .values()
            .map(|probe| self.condition_holds(probe))
            .collect();
        let results = join_all(probes).await;
        setups
            .keys()
            .map(|name| name.replace('_', " "))
            .zip(results)
            .collect()
    }

    async fn condition_holds(&self, probe: &Endpoint) -> Result<bool, Error> {
        match self.call_at(probe, None, PROBE_TIMEOUT).await {
            Ok(_) => Ok(true),
            Err(Error::ConditionNotMet { .. }) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Warns if this database leads and cannot spare a follower.
    async fn write_warning(&self) -> anyhow::Result<Option<String>> {
        let (Some(rule), Some(leader)) = (&self.settings.min_followers, &self.settings.leader)
        else {
            return Ok(None);
        };
        let endpoints = [Some(leader), Some(&rule.required)];
        let responses = self.fetch_all(&endpoints, None, PROBE_TIMEOUT).await;
        if !responses.role()?.is_leader {
            return Ok(None);
        }
        let Ok(current) = responses.checked(leader)?.text_at(&rule.current_pointer) else {
            return Ok(None);
        };
        let required = responses
            .checked(&rule.required)?
            .text_at(&rule.required_pointer)?;
        let (Ok(required), Ok(current)) = (required.parse::<u64>(), current.parse::<u64>()) else {
            bail!("a pointer in `min_followers` does not lead to a number");
        };
        let remaining = current.saturating_sub(1);
        Ok((required > remaining).then(|| {
            format!(
                "the database will refuse writes during each node's restart, because `{}` is {required} and \
                 the number of replicas falls to {remaining}. Lower it on every node, or add a replica",
                rule.required_pointer.trim_start_matches('/')
            )
        }))
    }
}
