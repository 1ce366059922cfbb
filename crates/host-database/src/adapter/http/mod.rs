//! The generic adapter. Each operation calls an endpoint from the host's configuration, which is a
//! URL or a command. Optional steps without an endpoint are skipped.

mod access;
mod capacity;
mod command;
mod condition;
mod diagnosis;
mod endpoint;
mod group;
pub(crate) mod handover;
mod output;
mod peer_login;
mod probe;
mod responses;
mod restart_guard;
mod settings;
mod setup;
mod transfer;
mod transport;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Mutex;
use std::time::Duration;

use aegis_updates_model::base::limits::DATABASE_BACKUP_MAX;

use self::access::Access;
pub use self::capacity::Capacity;
pub use self::command::{CommandRunner, Environment};
pub use self::condition::Condition;
pub(super) use self::condition::is_pointer;
pub use self::endpoint::Endpoint;
pub use self::group::MemberPointers;
pub use self::restart_guard::RestartGuard;
pub use self::settings::HttpSettings;
pub use self::setup::MinFollowers;
use super::aegis::Credentials;
pub(crate) use super::inventory::Counter;
use aegis_updates_model::data::error::DataError;
use aegis_updates_model::data::reading::{Count, Reading};

use super::reloaded::Read;
use super::{Error, Flush};

/// The settings from the `[database]` table that apply to every request.
#[derive(Debug, Clone, Default)]
pub struct Connection {
    /// The database's `host:port`.
    pub address: String,
    pub commands: CommandRunner,
    /// Reads `environment_file` again before each command.
    pub read_environment: Option<Read<Environment>>,
    pub timeout: Duration,
    /// The certificate to trust for HTTPS: the database's own or its CA's.
    pub ca_file: Option<PathBuf>,
    /// Where the content of `ca_file` that last worked is stored.
    pub ca_copy: Option<PathBuf>,
    /// The name in the certificate, if it differs from the host in the URLs.
    pub tls_name: Option<String>,
    /// Sent with HTTP Basic authentication, but to another host only over TLS.
    pub credentials: Option<Credentials>,
    /// The file from which `credentials` is read again before each request.
    pub credentials_file: Option<PathBuf>,
}

#[derive(Debug)]
pub struct Http {
    settings: HttpSettings,
    connection: Connection,
    access: Access,
    memory: Mutex<probe::Memory>,
}

impl Http {
    /// Validates the settings and reads the certificates. Blocking.
    pub fn new(settings: HttpSettings, connection: Connection) -> Result<Self, Error> {
        settings.validate()?;
        Ok(Self {
            access: Access::open(&settings, &connection)?,
            settings,
            connection,
            memory: Mutex::default(),
        })
    }

    pub fn probe_arguments(&self) -> &[String] {
        &self.settings.probe_arguments
    }

    pub const fn counters(&self) -> &BTreeMap<String, Counter> {
        &self.settings.inventory
    }

    /// Counts the records of each configured data model, such as tables or keys.
    pub async fn count(&self) -> Result<Reading, DataError> {
        let mut reading = Reading::default();
        for (model, counter) in self.counters() {
            let get = |url: String| async move {
                let is_item = url != counter.url;
                let response = self.call(&Endpoint::get(url)).await;
                response.map(|output| output.value).map_err(|error| {
                    let detail = error.to_string();
                    match error.into_unknown(self.connection.credentials.is_some()) {
                        // The route was configured, so it should exist.
                        DataError::NotCountable if !is_item => DataError::BadResponse { detail },
                        why => why,
                    }
                })
            };
            let count = match counter.count(model, get).await {
                Ok(items) => Count::Exact(items),
                Err(why @ DataError::BadResponse { .. }) => Count::Refused(why),
                Err(why) => return Err(why),
            };
            reading.models.insert(model.clone(), count);
        }
        Ok(reading)
    }

    /// Asks whether the database can be stopped now. `Err` contains the reason that it cannot.
    pub async fn safe_to_stop(&self) -> anyhow::Result<()> {
        Box::pin(self.check_supported()).await?;
        let result = self.call_if_configured(&self.settings.safe_to_stop).await;
        // The message already names the root cause, so the chain ends here.
        result.map_err(anyhow::Error::msg)
    }

    pub async fn drain(&self) -> Result<(), Error> {
        self.call_if_configured(&self.settings.drain).await
    }

    pub async fn undrain(&self) -> Result<(), Error> {
        self.call_if_configured(&self.settings.undrain).await
    }

    pub const fn can_delegate(&self) -> bool {
        self.settings.delegate.is_some()
    }

    /// Tells the database to hand over its sessions to the next process.
    pub async fn delegate(&self) -> Result<(), Error> {
        self.call_if_configured(&self.settings.delegate).await
    }

    /// Creates a database backup and returns its name.
    pub async fn back_up(&self) -> Result<String, Error> {
        let endpoint = self.settings.backup.as_ref().ok_or(Error::Unsupported {
            what: "create a backup; set `database.http.backup` to its backup endpoint",
        })?;
        let response = self
            .call_at(endpoint, None, DATABASE_BACKUP_MAX.as_duration())
            .await?;
        let body = response.value;
        let mut pointers = ["/id", "/backup/id"].into_iter();
        let name = pointers.find_map(|pointer| body.pointer(pointer)?.as_str());
        Ok(name.unwrap_or("unnamed").to_owned())
    }

    pub async fn flush(&self) -> Result<Flush, Error> {
        match &self.settings.flush {
            Some(endpoint) => self.call(endpoint).await.map(|_| Flush::Done),
            None => Ok(Flush::OnStop),
        }
    }

    async fn call_if_configured(&self, endpoint: &Option<Endpoint>) -> Result<(), Error> {
        match endpoint {
            Some(endpoint) => self.call(endpoint).await.map(drop),
            None => Ok(()),
        }
    }
}
