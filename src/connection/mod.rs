//! Chooses the member that the library contacts, and creates the API client for it.

mod selection;

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use aegis_updates_api::client::{Client, ClientSettings, Endpoint};
use aegis_updates_api::member::Consistency;
use aegis_updates_host_os::{DEFAULT_SOCKET, text};
use aegis_updates_model::base::address::{host_and_port, redact_url, split_port};

pub use self::selection::CONTROL_SOCKET_VARIABLE;
pub(crate) use self::selection::Selector;
use crate::error::Error;

const CONFIG_DIRECTORY: &str = "/etc/aegis-updates";
/// The timeout of one request. It is longer than a leader election, so a request survives one.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// The additional time for each further member. One without a leader needs 2 seconds to say so.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(4);

/// The addresses and credentials of one or more members. Any member accepts any request.
///
/// ```
/// use aegis_updates::orchestrator::{Connection, UpdateOrchestrator};
///
/// fn connect(token: &str, ca_pem: &[u8]) -> Result<UpdateOrchestrator, Box<dyn std::error::Error>> {
///     let connection = Connection::member("https://db1:7460", token, Some(ca_pem))?;
///     Ok(UpdateOrchestrator::connect(connection))
/// }
/// ```
#[derive(Clone)]
pub struct Connection(Target);

#[derive(Clone)]
enum Target {
    Local {
        selector: Selector,
        /// Set only once, because plan IDs such as `p-1` also exist in the host's other clusters.
        socket: Arc<OnceLock<PathBuf>>,
    },
    Members {
        settings: ClientSettings,
        last_good: Arc<AtomicUsize>,
    },
}

impl Connection {
    /// Describes the member whose HTTP API is at `url`, without contacting it.
    ///
    /// `token` comes from `aegis-updates token create`, and its role limits the calls that succeed.
    /// `ca_pem` is the CA certificate to trust for HTTPS instead of the system's trust store.
    /// An `http://` URL must have a loopback address, because it sends the token unencrypted.
    ///
    /// # Errors
    ///
    /// Returns `malformed_connection` if `url` is neither HTTPS nor HTTP on loopback, if the token is
    /// empty or has invalid characters, or if the certificate is invalid or comes with an `http://` URL.
    pub fn member(url: &str, token: &str, ca_pem: Option<&[u8]>) -> Result<Self, Error> {
        Self::members([url], token, ca_pem)
    }

    /// Like [`Self::member`], for several members of one cluster.
    ///
    /// Requests go to the first, and move on to the next if a member fails or has no leader. A write
    /// that is repeated in this way takes effect once.
    ///
    /// # Errors
    ///
    /// Returns `malformed_connection` as [`Self::member`] does, or if `urls` is empty.
    pub fn members(
        urls: impl IntoIterator<Item = impl AsRef<str>>,
        token: &str,
        ca_pem: Option<&[u8]>,
    ) -> Result<Self, Error> {
        let endpoints = urls
            .into_iter()
            .map(|url| endpoint(url.as_ref(), ca_pem.is_some()));
        let endpoints = endpoints.collect::<Result<Vec<_>, _>>()?;
        if endpoints.is_empty() {
            return Err(malformed("the list of members is empty".to_owned()));
        }
        // A token that was read from a file ends with a newline, and can start with a byte order mark.
        let token = text::decode(token.as_bytes()).unwrap_or_default();
        let token = token.trim();
        if token.is_empty() || !token.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(malformed(
                "the token is empty or has invalid characters".to_owned(),
            ));
        }
        let settings = ClientSettings {
            token: Some(token.to_owned()),
            authority: ca_pem.map(<[u8]>::to_vec),
            ..settings_for(endpoints)
        };
        let connection = Self(Target::Members {
            settings,
            last_good: Arc::default(),
        });
        connection
            .client()
            .map_err(|error| malformed(error.detail))?;
        Ok(connection)
    }

    /// Describes a daemon on this host. Unless the environment names it, the first request selects it.
    pub(crate) fn local(selector: Selector) -> Self {
        let configured = std::env::var_os(CONTROL_SOCKET_VARIABLE).map(PathBuf::from);
        let socket = Arc::new(configured.map_or_else(OnceLock::new, OnceLock::from));
        Self(Target::Local { selector, socket })
    }

    pub(crate) fn client(&self) -> Result<Client, Error> {
        self.client_with(None)
    }

    pub(crate) fn client_with(&self, consistency: Option<Consistency>) -> Result<Client, Error> {
        let (settings, last_good) = match &self.0 {
            Target::Members {
                settings,
                last_good,
            } => (settings.clone(), last_good.clone()),
            Target::Local { selector, socket } => {
                let socket = Endpoint::ControlSocket(find_socket(selector, socket)?);
                (settings_for(vec![socket]), Arc::default())
            }
        };
        Ok(Client::new(ClientSettings {
            consistency,
            ..settings
        })?
        .resuming(last_good))
    }
}

fn malformed(detail: String) -> Error {
    Error::new("malformed_connection", detail)
}

fn endpoint(url: &str, has_ca: bool) -> Result<Endpoint, Error> {
    if !is_member_url(url) {
        return Err(malformed(format!(
            "invalid member URL `{}`: expected http://HOST:PORT or https://HOST:PORT, \
             without credentials or a query",
            redact_url(url)
        )));
    }
    if has_ca && !url.starts_with("https://") {
        return Err(malformed(format!(
            "{url} would ignore the CA certificate and send the token unencrypted; use https://"
        )));
    }
    Ok(Endpoint::Url(url.to_owned()))
}

/// Returns whether the client can append a route to `url` and print it. Without a host, the route's
/// first segment would become the host, and receive the token.
fn is_member_url(url: &str) -> bool {
    let address = host_and_port(url);
    let (host, port) = split_port(address);
    let has_valid_address = !host.is_empty() && (port.is_some() || host == address);
    (url.starts_with("http://") || url.starts_with("https://"))
        && has_valid_address
        && !url.contains(|it: char| it.is_whitespace() || "@?#\\".contains(it))
}

/// Returns the selected socket, or `no_daemon` if there is none or it does not exist.
fn find_socket(selector: &Selector, selected: &OnceLock<PathBuf>) -> Result<PathBuf, Error> {
    let socket = match selected.get() {
        Some(socket) => socket.clone(),
        None => selector.select(Path::new(CONFIG_DIRECTORY), Path::new(DEFAULT_SOCKET))?,
    };
    if !socket.exists() {
        let detail = format!(
            "the control socket {} does not exist; check that the aegis-updates daemon is running, \
             and that this user can access its files",
            socket.display()
        );
        return Err(Error::new("no_daemon", detail));
    }
    Ok(selected.get_or_init(|| socket).clone())
}

fn settings_for(endpoints: Vec<Endpoint>) -> ClientSettings {
    ClientSettings {
        timeout: endpoints
            .iter()
            .skip(1)
            .fold(CALL_TIMEOUT, |total, _| total + FAILOVER_TIMEOUT),
        endpoints,
        ..ClientSettings::default()
    }
}

/// Omits the token.
impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let target: &dyn fmt::Debug = match &self.0 {
            Target::Local { socket, .. } => socket,
            Target::Members { settings, .. } => &settings.endpoints,
        };
        f.debug_tuple("Connection").field(target).finish()
    }
}
