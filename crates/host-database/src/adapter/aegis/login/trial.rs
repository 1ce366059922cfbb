//! Chooses the login for a server that runs on a scratch copy of the data.

use std::collections::BTreeMap;
use std::fs;
use std::io::BufReader;
use std::path::Path;

use aegis_updates_host_os::files::io_failure;
use aegis_updates_model::data::error::DataError;
use serde_json::{Map, Value};

use crate::adapter::aegis::survey::has_users;
use crate::adapter::aegis::{Aegis, Credentials, TRIAL_USER};
use crate::copies::DataDir;

impl Aegis {
    pub fn refuses_live_login(&self) -> bool {
        self.login.needs_trial_administrator()
    }

    pub fn has_login(&self) -> bool {
        self.login.has_credentials()
    }

    /// Makes a trial's server create an administrator in `scratch`, in case the configured login is
    /// missing or outdated. The configured one goes first, because a server whose vault names an
    /// administrator ignores the environment.
    pub fn add_trial_login(
        &self,
        scratch: &DataDir,
        environment: &mut BTreeMap<String, String>,
    ) -> Result<(), DataError> {
        // A trial lists every table, and is its server's only client.
        environment.insert("AEGIS_RATE_LIMIT_PER_MINUTE".to_owned(), "0".to_owned());
        // A server without users behaves differently, and the trial must show that.
        let has_users = has_users(scratch).map_err(io_failure)?;
        if !has_users && !environment.contains_key("AEGIS_ADMIN_USERNAME") {
            self.login.begin_trial(None);
            return Ok(());
        }
        let file = Path::new("users.json");
        let opened = scratch.open_file(file).ok();
        let users = opened.and_then(|it| serde_json::from_reader(BufReader::new(it)).ok());
        if let Some(users) = users.and_then(free_next_id) {
            let write = |path: &Path| fs::write(path, Value::Object(users).to_string());
            scratch.run("write", file, write).map_err(io_failure)?;
        }
        // The checks will log in as the first administrator, so the trial tries that password.
        let password = match has_users {
            true => self.login.trial_administrator().map(|it| it.password),
            false => Some(
                environment
                    .get("AEGIS_ADMIN_PASSWORD")
                    .cloned()
                    .unwrap_or_default(),
            ),
        };
        // Nothing outside the trial's private network can reach this user.
        let administrator = Credentials {
            username: TRIAL_USER.to_owned(),
            password: password.unwrap_or_else(|| "Trial-login-of-aegis-updates-1".to_owned()),
        };
        for (name, value) in [
            ("AEGIS_ADMIN_USERNAME", &administrator.username),
            ("AEGIS_ADMIN_PASSWORD", &administrator.password),
        ] {
            environment.insert(name.to_owned(), value.clone());
        }
        self.login.begin_trial(Some(administrator));
        Ok(())
    }
}

/// Renumbers the users that have the ID which the trial's administrator will get, if there are any.
///
/// A new user's ID is the number of users plus one, which can be in use after a deletion. A session
/// then gets the role of either user. Trials do not compare IDs.
fn free_next_id(mut users: Map<String, Value>) -> Option<Map<String, Value>> {
    let id = |number: usize| format!("user-{number:03}");
    let is_used = |id: &String| users.values().any(|user| user["id"] == *id);
    let next = id(users.len() + 1);
    if users.contains_key(TRIAL_USER) || !is_used(&next) {
        return None;
    }
    let unused = (1..=users.len()).map(id).find(|id| !is_used(id))?;
    for user in users.values_mut().filter(|user| user["id"] == next) {
        user["id"] = unused.as_str().into();
    }
    Some(users)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_user_with_the_next_id_is_renumbered() {
        let users = |id| {
            let users = json!({ "admin": { "id": "user-001" }, "bob": { "id": id } });
            users.as_object().unwrap().clone()
        };
        assert_eq!(free_next_id(users("user-003")), Some(users("user-002")));
        assert_eq!(free_next_id(users("user-004")), None);
    }
}
