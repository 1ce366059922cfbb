//! The login, certificates and environment with which the adapter reaches the database. Each
//! follows its file, and a call that fails because of one is no evidence of ill health (R14).

mod fallback;
mod named_files;
mod refusal;
#[cfg(test)]
mod tests;

use std::fmt;
use std::path::Path;
use std::sync::Mutex;
use std::time::Duration;

use aegis_updates_http_client::{TlsTrust, TrustedCertificates, is_invalid_certificate};
use reqwest::Client;

pub(super) use self::fallback::Call;
use self::fallback::Fallback;
pub(super) use self::named_files::NamedFiles;
pub(super) use self::refusal::reports_refusal;
use aegis_updates_host_os::MutexExt as _;

use super::output::Output;
use super::{Connection, Endpoint, Environment, HttpSettings};
use crate::adapter::aegis::Credentials;
use crate::adapter::ca_file::{CaFile, Server};
use crate::adapter::reloaded::Read;
use crate::adapter::{Error, request};

pub(super) struct Access {
    pub credentials: Fallback<Option<Credentials>>,
    /// The client certificate and its key, as PEM.
    pub identity: Fallback<Option<Vec<u8>>>,
    pub environment: Fallback<Environment>,
    trust: Trust,
    timeout: Duration,
}

enum Trust {
    File(CaFile),
    /// Loading the system's CAs is slow, so the client is reused until a certificate fails.
    System(Mutex<Client>),
}

impl Access {
    /// Reads and validates the certificates. Blocking.
    pub(crate) fn open(settings: &HttpSettings, connection: &Connection) -> Result<Self, Error> {
        let certificate = settings.client_certificate.clone();
        let trust = match &connection.ca_file {
            Some(path) => {
                let file = CaFile::open(path.clone(), connection.ca_copy.clone())?;
                file.trust(Server::Local, connection.tls_name.as_deref())?;
                Trust::File(file)
            }
            None if certificate.is_some() => {
                return Err(Error::BadSetting {
                    setting: "client_certificate",
                    why: "needs `database.ca_file` to be set too".to_owned(),
                });
            }
            None => {
                let uses_https = settings
                    .clone()
                    .endpoints_mut()
                    .any(|it| it.url.starts_with("https:"));
                let trust = if uses_https {
                    TlsTrust::System
                } else {
                    TlsTrust::NoCertificates
                };
                Trust::System(Mutex::new(request::client(connection.timeout, trust)?))
            }
        };
        let read_credentials: Read<_> = |path| Credentials::from_file(path).map(Some);
        Ok(Self {
            credentials: Fallback::new(
                connection.credentials.clone(),
                connection
                    .credentials_file
                    .clone()
                    .zip(Some(read_credentials)),
            ),
            identity: Fallback::new(
                certificate.as_deref().map_or(Ok(None), read_identity)?,
                certificate.zip(Some(read_identity as Read<_>)),
            ),
            environment: Fallback::new(
                connection.commands.environment.clone(),
                settings
                    .environment_file
                    .clone()
                    .zip(connection.read_environment),
            ),
            trust,
            timeout: connection.timeout,
        })
    }

    /// Returns the client for one request. A resumed TLS session would keep the earlier certificates.
    pub(crate) fn client(
        &self,
        server: Server,
        tls_name: Option<&str>,
        identity: Option<&[u8]>,
    ) -> Result<Client, Error> {
        let trust = match &self.trust {
            Trust::File(file) => file.trust(server, tls_name)?,
            Trust::System(client) => {
                return Ok(client.locked().clone());
            }
        };
        let trust = match (trust, identity) {
            (TlsTrust::Custom(trusted), Some(pem)) => {
                let trusted = trusted.with_client_certificate(pem);
                TlsTrust::Custom(trusted.map_err(|error| Error::BadSetting {
                    setting: "client_certificate",
                    why: format!("is not usable: {error}"),
                })?)
            }
            (trust, _) => trust,
        };
        request::client(self.timeout, trust)
    }

    /// Loads the system's CAs again if they caused `error`.
    pub(crate) fn reload_system_trust(&self, error: &Error) {
        if let (Trust::System(client), Error::NoResponse { source, .. }) = (&self.trust, error)
            && is_invalid_certificate(source)
            && let Ok(reloaded) = request::client(self.timeout, TlsTrust::System)
        {
            *client.locked() = reloaded;
        }
    }

    pub(crate) async fn store_trust(&self) {
        if let Trust::File(file) = &self.trust
            && let Err(error) = file.store().await
        {
            tracing::debug!(%error, "failed to store the trusted certificates");
        }
    }

    /// If `result` is a refusal, returns what an operator should correct.
    pub(crate) fn remedy(
        &self,
        endpoint: &Endpoint,
        result: &Result<Output, Error>,
    ) -> Option<String> {
        if !refusal::is_refusal(endpoint, result) {
            return None;
        }
        let (what, file, setting) = match (result, &self.trust) {
            _ if !endpoint.command.is_empty() => (
                "login and certificates in the command and",
                self.environment.describe(),
                "http.environment_file",
            ),
            (Err(error), Trust::File(file)) if file.explain(error).is_some() => {
                return file.explain(error);
            }
            (Err(Error::NoResponse { source, .. }), _) if is_invalid_certificate(source) => {
                ("trusted certificates", None, "ca_file")
            }
            (Err(_), _) => (
                "client certificate",
                self.identity.describe(),
                "http.client_certificate",
            ),
            (Ok(_), _) => (
                "login",
                self.credentials
                    .describe()
                    .or_else(|| self.identity.describe()),
                "credentials_file",
            ),
        };
        Some(match file {
            Some(file) => format!("check the {what} in {file}"),
            // etcd accepts no basic authentication.
            None if result.is_ok() && endpoint.command.is_empty() => format!(
                "check the {what} in `database.{setting}`, which is not set (for etcd, use the profile etcdctl.toml instead)"
            ),
            None => format!("check the {what} in `database.{setting}`, which is not set"),
        })
    }
}

impl fmt::Debug for Access {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Access(hidden)")
    }
}

/// Fails unless the file has a certificate and the key that belongs to it.
fn read_identity(path: &Path) -> Result<Option<Vec<u8>>, Error> {
    request::load_pem("client_certificate", path, |pem| {
        TrustedCertificates::from_pem(pem, None)?.with_client_certificate(pem)?;
        Ok(Some(pem.to_vec()))
    })
}
