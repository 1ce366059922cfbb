//! Handles the administrator account that Aegis creates from its environment at a start. That account changes
//! the count of the users, and can make the database demand a login.

use aegis_updates_host_database::aegis::USERS;
use aegis_updates_host_os::Launch;
use aegis_updates_model::data::reading::{Count, Reading};

use crate::protection::session::Session;

impl Session<'_> {
    /// Subtracts the administrator from the user count of a database without a data directory. A restart of
    /// such a database loses its users. If `AEGIS_ADMIN_USERNAME` is set, however, Aegis creates that
    /// account again at each start, so it must not be reported as a loss.
    pub(super) fn omit_recreated_administrator(&self, reading: &mut Reading) {
        let launch = self.state.last_launch();
        if self.state.location().is_none()
            && launch.is_some_and(|it| it.environment.contains_key("AEGIS_ADMIN_USERNAME"))
            && let Some(Count::Exact(users)) = reading.models.get_mut("users")
        {
            users.values_mut().for_each(|it| *it = it.saturating_sub(1));
        }
    }

    /// Stores the administrator's login, if the database had no users before this restart and now starts
    /// with an administrator in its environment. Aegis requires a login once it has a user, so the daemon
    /// could not count the records otherwise.
    pub(in crate::protection) async fn adopt_first_administrator(&self) {
        let records = &self.state.records;
        let needed_no_login = records
            .restart()
            .is_some_and(|it| !it.origin().refused_login);
        let had_no_users = records
            .last_reading()
            .is_some_and(|it| !it.has_records(USERS.name));
        if !needed_no_login || !had_no_users {
            return;
        }
        if let Ok(aegis) = self.site.adapter.as_aegis()
            && let Ok(Some(process)) = self.site.process.find_process().await
            && let Some(launch) = Launch::from_pid(process.pid)
            && let Err(error) = aegis.keep_administrator(&launch.environment).await
        {
            tracing::warn!(%error, "cannot store the login of the first administrator");
        }
    }
}
