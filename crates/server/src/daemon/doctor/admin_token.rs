//! Checks the token that `adopt --set-up` saves, which expires like any other.

use std::path::Path;

use aegis_updates_api::client::Error;
use aegis_updates_api::member::Consistency;
use aegis_updates_host_os::files;
use reqwest::StatusCode;

use super::member::local_client_with_token;
use crate::config::Config;
use crate::daemon::bootstrap::founded_here;

pub const ADMIN_TOKEN_PATH: &str = "/etc/aegis-updates/admin.token";

/// Returns whether the local daemon accepts the saved token. Returns `None` if that is unknown, or
/// this node did not create its cluster. The file outlasts that node's membership.
pub async fn is_admin_token_valid(config: &Config) -> Option<bool> {
    founded_here(config, None)?;
    let token = files::read_text(Path::new(ADMIN_TOKEN_PATH)).ok()?;
    let token = Some(token.trim().to_owned());
    let client = local_client_with_token(config, Some(Consistency::Local), token)?;
    match client.whoami().await {
        Ok(_) => Some(true),
        Err(Error::Refused(it)) if it.status == StatusCode::UNAUTHORIZED.as_u16() => Some(false),
        Err(_) => None,
    }
}

pub(super) async fn check(config: &Config) -> Option<String> {
    (!is_admin_token_valid(config).await?).then(|| {
        format!(
            "the token in {ADMIN_TOKEN_PATH} has expired, or was rotated or revoked. Delete the file, or save \
             the output of `aegis-updates token create --role admin` in it"
        )
    })
}
