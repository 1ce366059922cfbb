//! Chooses the daemons to contact and the token to send, and builds the API client.
//!
//! Flags and environment variables take precedence over the context, a named set of connection
//! settings in `cli.toml`. The default endpoints are this host's control sockets. Secrets come from
//! files or the environment, never from flags.

use std::collections::BTreeMap;
use std::env::VarError;
use std::path::{Path, PathBuf};
use std::time::Duration;

use aegis_updates_api::client::{Client, ClientSettings, Endpoint};
use aegis_updates_host_os::{files, text};
use aegis_updates_model::base::address::is_unencrypted_remote;
use anyhow::Context as _;
use reqwest::Url;
use serde::Deserialize;

use super::exit::Failure;
use super::local_daemons::{self, Target};
use crate::globals::Globals;
use crate::output::term::note;
use crate::session::Session;

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);

/// The contents of `~/.config/aegis-updates/cli.toml`.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct ContextFile {
    /// The context to use if `--context` is not given.
    pub current: Option<String>,
    pub contexts: BTreeMap<String, Context>,
}

/// One named set of connection settings.
#[derive(Debug, Default, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Context {
    pub endpoints: Vec<String>,
    token_file: Option<PathBuf>,
    ca_file: Option<PathBuf>,
}

/// Validates the global flags and builds the API client. Does not contact a daemon.
pub(crate) fn build_session(globals: Globals, target: Target) -> Result<Session, Failure> {
    if globals
        .reason
        .as_ref()
        .is_some_and(|reason| reason.chars().any(char::is_control))
    {
        return Err(Failure::usage(
            "`--reason` must be a single line without control characters",
        ));
    }
    let context = context(&globals)?;
    let token = token(&globals, &context)?;
    let addresses = if globals.endpoint.is_empty() {
        context.endpoints
    } else {
        globals.endpoint.clone()
    };
    let mut endpoints = addresses
        .iter()
        .map(|text| endpoint(text))
        .collect::<Result<Vec<_>, _>>()?;
    if endpoints.is_empty() {
        let sockets = match std::env::var_os("AEGIS_UPDATES_CONTROL_SOCKET") {
            Some(path) => vec![PathBuf::from(path)],
            None => local_daemons::find_sockets(target)?,
        };
        endpoints.extend(sockets.into_iter().map(Endpoint::ControlSocket));
    }
    let ca_file = globals.ca_file.as_ref().or(context.ca_file.as_ref());
    let ca_pem = ca_file
        .map(|path| read_file(path, files::read_pem))
        .transpose()?;
    let client = Client::new(ClientSettings {
        endpoints,
        token,
        authority: ca_pem.map(String::into_bytes),
        timeout: globals
            .timeout
            .map_or(DEFAULT_TIMEOUT, |timeout| timeout.as_duration()),
        upload_timeout: globals.timeout.map(|timeout| timeout.as_duration()),
        consistency: globals.consistency,
        reason: globals.reason.clone(),
        request_key: globals.idempotency_key.clone(),
    })?;
    Ok(Session { client, globals })
}

/// Reads the token from `--token-file`, `AEGIS_UPDATES_TOKEN` or the context's token file, in that
/// order of precedence.
fn token(globals: &Globals, context: &Context) -> Result<Option<String>, Failure> {
    if let Some(path) = &globals.token_file {
        return read_token(path).map(Some);
    }
    if let Some(token) = token_from_environment()? {
        return Ok(Some(token));
    }
    let Some(path) = &context.token_file else {
        return Ok(None);
    };
    // The client refuses any token for an unencrypted remote endpoint, so this advice would not help.
    if let Some(other) = globals
        .endpoint
        .iter()
        .find(|it| !context.may_send_token(it) && !is_unencrypted_remote(it))
    {
        return Err(Failure::usage(format!(
            "{other} is not an endpoint of the context, so the context's token is not sent to it over \
             plain HTTP; pass a token for that endpoint with `--token-file FILE`"
        )));
    }
    read_token(path).map(Some)
}

fn read_token(path: &Path) -> Result<String, Failure> {
    let token = read_secret(path).map_err(Failure::usage)?;
    if token.is_empty() {
        note!("warning: the token file {} is empty", path.display());
    }
    Ok(token)
}

/// Returns `AEGIS_UPDATES_TOKEN`, unless it is unset or blank.
fn token_from_environment() -> Result<Option<String>, Failure> {
    match std::env::var("AEGIS_UPDATES_TOKEN") {
        Ok(value) => {
            // `$(cat FILE)` keeps the file's byte order mark and carriage return.
            let token = text::decode(value.as_bytes()).map_err(Failure::usage)?;
            Ok(Some(token.trim().to_owned()).filter(|it| !it.is_empty()))
        }
        Err(VarError::NotPresent) => Ok(None),
        Err(VarError::NotUnicode(_)) => Err(Failure::usage(
            "AEGIS_UPDATES_TOKEN is not UTF-8; if it comes from a UTF-16 file, use `--token-file FILE`",
        )),
    }
}

impl Context {
    /// Whether this context's token may go to `address`. Plain HTTP does not authenticate the
    /// server, so a mistyped address or another cluster would receive the token. A context without
    /// endpoints is not tied to a cluster.
    fn may_send_token(&self, address: &str) -> bool {
        let normalize = |text: &str| Url::parse(text.trim_end_matches('/')).ok();
        let is_same =
            |own: &String| normalize(own).is_some_and(|own| Some(own) == normalize(address));
        !address.starts_with("http://")
            || self.endpoints.is_empty()
            || self.endpoints.iter().any(is_same)
    }
}

/// Parses an endpoint: `unix:PATH`, or an HTTP or HTTPS URL.
pub(crate) fn endpoint(text: &str) -> Result<Endpoint, Failure> {
    if let Some(path) = text.strip_prefix("unix:") {
        return Ok(Endpoint::ControlSocket(PathBuf::from(path)));
    }
    if text.starts_with("http://") || text.starts_with("https://") {
        return Ok(Endpoint::Url(text.to_owned()));
    }
    Err(Failure::usage(format!(
        "invalid endpoint `{text}`: expected http://HOST:PORT, https://HOST:PORT or unix:PATH"
    )))
}

/// Reads a token from a file, or from stdin if `path` is `-`.
pub fn read_secret(path: &Path) -> anyhow::Result<String> {
    let text = if path == Path::new("-") {
        files::read_text_from(std::io::stdin())
    } else {
        files::read_text(path)
    };
    let text = text.with_context(|| format!("failed to read {}", path.display()))?;
    Ok(text.trim().to_owned())
}

pub(crate) fn context_path() -> Option<PathBuf> {
    let home = || std::env::var_os("HOME").map(|home| PathBuf::from(home).join(".config"));
    let directory = std::env::var_os("XDG_CONFIG_HOME")
        .map(PathBuf::from)
        .or_else(home)?;
    Some(directory.join("aegis-updates/cli.toml"))
}

impl ContextFile {
    /// Returns the file's contents and its text. A missing file counts as empty.
    pub(crate) fn read(path: &Path) -> Result<(Self, String), Failure> {
        let text = if path.exists() {
            read_file(path, files::read_settings)?
        } else {
            String::new()
        };
        let file = toml::from_str(&text)
            .map_err(|error| Failure::usage(format!("{}: {error}", path.display())))?;
        Ok((file, text))
    }

    pub(crate) fn find(&self, name: &str) -> Result<&Context, Failure> {
        self.contexts.get(name).ok_or_else(|| {
            let available: Vec<_> = self.contexts.keys().map(String::as_str).collect();
            Failure::usage(format!(
                "unknown context `{name}` (available contexts: {})",
                available.join(", ")
            ))
        })
    }
}

/// Loads the selected context, or returns an empty one if none is selected.
fn context(globals: &Globals) -> Result<Context, Failure> {
    let (file, _) = context_path()
        .map(|path| ContextFile::read(&path))
        .transpose()?
        .unwrap_or_default();
    match globals.context.as_ref().or(file.current.as_ref()) {
        Some(name) => file.find(name).cloned(),
        None => Ok(Context::default()),
    }
}

fn read_file(
    path: impl AsRef<Path>,
    read: fn(&Path) -> std::io::Result<String>,
) -> Result<String, Failure> {
    let path = path.as_ref();
    read(path)
        .map_err(|error| Failure::usage(format!("failed to read {}: {error}", path.display())))
}
