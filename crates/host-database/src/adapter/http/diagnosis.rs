//! Runs every read-only probe once and looks up the programs of all commands, for `doctor`.

use aegis_updates_host_os::{program_error, program_error_in};
use anyhow::anyhow;

use super::responses::Responses;
use super::{Endpoint, Http};

impl Http {
    /// Whether the daemon probes other members. If not, their endpoints need not be reachable.
    pub fn probes_peers(&self) -> bool {
        let transfer = self.settings.transfer_leadership.as_ref();
        self.settings.members.is_some() || transfer.is_some_and(Endpoint::names_successor)
    }

    /// Returns the key and the problem of each probe that fails, on this host's database or on the
    /// member at `remote`. A problem that several probes share is listed once.
    pub async fn diagnose(&self, remote: Option<&str>) -> Vec<(&'static str, String)> {
        let settings = &self.settings;
        let probes = [
            ("health", Some(&settings.health)),
            (
                "version",
                settings.version.as_ref().or(Some(&settings.health)),
            ),
            ("leader", settings.leader.as_ref()),
            ("caught_up", settings.caught_up.as_ref()),
            ("members", settings.members.as_ref()),
            ("min_version", settings.min_version.as_ref()),
            ("alarm", settings.alarm.as_ref()),
            ("safe_to_stop", settings.safe_to_stop.as_ref()),
        ];
        let endpoints = probes.map(|(key, endpoint)| {
            // The daemon needs only these two from other members.
            let is_required = remote.is_none() || matches!(key, "leader" | "caught_up");
            endpoint.filter(|it| is_required || it.can_reach_peers())
        });
        let responses = self
            .fetch_all(&endpoints, remote, self.connection.timeout)
            .await;
        let mut problems: Vec<(&'static str, String)> = Vec::new();
        for ((key, _), endpoint) in probes.into_iter().zip(endpoints) {
            if let Some(endpoint) = endpoint
                && let Err(problem) = self.check_probe(key, endpoint, &responses)
                && let problem = format!("{problem:#}")
                && problems.iter().all(|(_, known)| *known != problem)
            {
                problems.push((key, problem));
            }
        }
        problems
    }

    /// Lists the commands whose program does not exist, without running any. Blocking.
    pub fn missing_programs(&self) -> Vec<String> {
        let mut variables = self.connection.commands.environment.iter();
        let search_path = variables.rfind(|(name, _)| name == "PATH");
        // Walk the serialized table, which has every endpoint under its key.
        let table = serde_json::to_value(&self.settings).unwrap_or_default();
        let entries = table.as_object().into_iter().flatten();
        entries
            .filter_map(|(key, value)| {
                let argv: Vec<String> =
                    serde_json::from_value(value.get("command")?.clone()).ok()?;
                let why = match search_path {
                    Some((_, path)) => program_error_in(&argv, path.as_ref()),
                    None => program_error(&argv),
                }?;
                Some(format!("database.http.{key}: {why}"))
            })
            .collect()
    }

    fn check_probe(
        &self,
        key: &str,
        endpoint: &Endpoint,
        responses: &Responses<'_>,
    ) -> anyhow::Result<()> {
        match (key, &self.settings.member_pointers) {
            ("version", _) => responses.version().map(drop),
            ("leader", _) => responses.role().map(drop),
            ("caught_up", _) => responses.caught_up(),
            ("min_version", _) => responses.min_version(endpoint).map(drop),
            ("members" | "alarm", _) if responses.role().is_ok_and(|it| it.is_learner) => Ok(()),
            ("members", Some(pointers)) => {
                Ok(pointers.parse(responses.checked(endpoint)?).map(drop)?)
            }
            ("alarm", _) => self
                .alarm_in(responses.checked(endpoint)?)
                .map_or(Ok(()), |alarm| Err(anyhow!(alarm))),
            _ => responses.checked(endpoint).map(drop),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::Connection;
    use super::*;

    #[test]
    fn missing_programs_are_found_without_running_commands() {
        let directory = tempfile::tempdir().unwrap();
        let marker = directory.path().join("ran");
        let settings = serde_json::json!({
            "health": { "command": ["/bin/true"] },
            "flush": { "command": ["touch", marker] },
            "backup": { "command": ["no-such-client"] },
        });
        let mut http = Http::new(
            serde_json::from_value(settings).unwrap(),
            Connection::default(),
        )
        .unwrap();
        assert_eq!(
            http.missing_programs(),
            ["database.http.backup: `no-such-client` is not an executable file"]
        );
        assert!(!marker.exists());
        http.connection.commands.environment = vec![("PATH".to_owned(), "/no/such".to_owned())];
        assert_eq!(http.missing_programs().len(), 2);
    }
}
