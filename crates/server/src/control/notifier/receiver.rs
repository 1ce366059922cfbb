//! The `[notify]` configuration, and one delivery attempt to each kind of receiver.

use std::path::{Path, PathBuf};
use std::time::Duration;

use aegis_updates_host_os::{files, program_error, run_blocking, run_subprocess};
use aegis_updates_host_release::FetchConfig;
use aws_lc_rs::hmac;
use serde::{Deserialize, Serialize};

use super::message::Message;
use super::transport::post;

/// The time limit for one request, or for the command.
pub(super) const DELIVERY_TIMEOUT: Duration = Duration::from_secs(20);

/// The `[notify]` section of the configuration. It must be the same on every host, because any host
/// can become the leader. It involves secrets, so it is not replicated through the log.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct NotifyConfig {
    /// A file that contains the webhook URL.
    pub url_file: Option<PathBuf>,
    /// A file that contains the key for signing webhook requests.
    pub secret_file: Option<PathBuf>,
    /// A file that contains the URL of a Slack incoming webhook.
    pub slack_url_file: Option<PathBuf>,
    /// A file that contains the base URL of an Alertmanager.
    pub alertmanager_url_file: Option<PathBuf>,
    /// A local command and its arguments. It receives each message on standard input.
    pub command: Vec<String>,
}

#[derive(Debug, Clone, Copy)]
pub enum Receiver<'a> {
    Webhook {
        url_file: &'a Path,
        secret_file: Option<&'a Path>,
    },
    Slack {
        url_file: &'a Path,
    },
    Alertmanager {
        url_file: &'a Path,
    },
    Command(&'a [String]),
}

#[derive(Debug)]
pub struct DeliveryError {
    pub why: String,
    /// The receiver would reject the same message again.
    pub is_permanent: bool,
}

impl From<String> for DeliveryError {
    fn from(why: String) -> Self {
        Self {
            why,
            is_permanent: false,
        }
    }
}

impl NotifyConfig {
    pub fn receivers(&self) -> Vec<Receiver<'_>> {
        let secret_file = self.secret_file.as_deref();
        let receivers = [
            self.url_file.as_deref().map(|url_file| Receiver::Webhook {
                url_file,
                secret_file,
            }),
            self.slack_url_file
                .as_deref()
                .map(|url_file| Receiver::Slack { url_file }),
            self.alertmanager_url_file
                .as_deref()
                .map(|url_file| Receiver::Alertmanager { url_file }),
            (!self.command.is_empty()).then_some(Receiver::Command(&self.command)),
        ];
        receivers.into_iter().flatten().collect()
    }

    /// Returns the settings that would fail every delivery. Blocking.
    pub fn problems(&self) -> Vec<String> {
        let files = [
            ("url_file", &self.url_file),
            ("slack_url_file", &self.slack_url_file),
            ("alertmanager_url_file", &self.alertmanager_url_file),
            ("secret_file", &self.secret_file),
        ];
        let is_url = |text: &str| {
            url::Url::parse(text.trim()).is_ok_and(|url| url.scheme().starts_with("http"))
        };
        let problems = files.into_iter().filter_map(|(key, path)| {
            let path = path.as_deref()?;
            let why = match files::read_text(path) {
                Err(error) => error.to_string(),
                Ok(text) if key.ends_with("url_file") && !is_url(&text) => {
                    "it does not contain an HTTP URL".to_owned()
                }
                Ok(_) => return None,
            };
            Some(format!("notify.{key}: {}: {why}", path.display()))
        });
        let command = program_error(&self.command);
        problems
            .chain(command.map(|why| format!("notify.command: {why}")))
            .collect()
    }
}

impl Receiver<'_> {
    /// The name in the cluster state, in `status` and in the metrics.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Webhook { .. } => "webhook",
            Self::Slack { .. } => "slack",
            Self::Alertmanager { .. } => "alertmanager",
            Self::Command(_) => "command",
        }
    }

    /// `network` has the proxy and CA settings.
    pub async fn deliver(
        self,
        message: &Message,
        network: &FetchConfig,
        unix_s: u64,
    ) -> Result<(), DeliveryError> {
        let json = serde_json::to_string(message).map_err(|error| error.to_string())?;
        match self {
            Self::Webhook {
                url_file,
                secret_file,
            } => {
                let signature = match secret_file {
                    Some(file) => Some(signature(&read_trimmed(file).await?, unix_s, &json)),
                    None => None,
                };
                post(network, &read_trimmed(url_file).await?, json, signature).await
            }
            Self::Slack { url_file } => {
                post(
                    network,
                    &read_trimmed(url_file).await?,
                    message.to_slack().to_string(),
                    None,
                )
                .await
            }
            Self::Alertmanager { url_file } => {
                let base = read_trimmed(url_file).await?;
                let url = format!(
                    "{}/api/v2/alerts",
                    base.trim_end_matches('/')
                        .trim_end_matches("/api/v2/alerts")
                );
                post(network, &url, message.to_alertmanager().to_string(), None).await
            }
            // The `NODE` variable is left empty.
            Self::Command(command) => {
                let result = run_subprocess(command, "", &json, DELIVERY_TIMEOUT).await;
                result.map_err(|error| error.to_string().into())
            }
        }
    }
}

/// Returns the value of the signature header for `body`.
pub fn signature(secret: &str, unix_s: u64, body: &str) -> String {
    let key = hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes());
    let tag = hmac::sign(&key, format!("{unix_s}.{body}").as_bytes());
    format!("t={unix_s},v1={}", hex::encode(tag))
}

async fn read_trimmed(file: &Path) -> Result<String, DeliveryError> {
    let path = file.to_owned();
    let text = run_blocking(move || files::read_text(&path)).await;
    let text = text.map_err(|error| format!("failed to read {}: {error}", file.display()))?;
    Ok(text.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The expected value is from `printf '1700000000.{}' | openssl dgst -sha256 -hmac secret`.
    #[test]
    fn signature_matches_openssl() {
        assert_eq!(
            signature("secret", 1_700_000_000, "{}"),
            "t=1700000000,v1=b8569b78799ff9e3cbff0fc2d63a33a2b57f3282abd07c37ae5e8e7d79a5f163"
        );
    }
}
