//! Handles the expiry of the certificate files: the renewal at startup, and the `doctor` check.

use std::path::Path;

use aegis_updates_cluster::advice::daemon_unit::name_instances;
use aegis_updates_cluster::advice::wait_reasons::WaitKind;
use aegis_updates_model::base::address::host_of;
use aegis_updates_raft::pki::{self, Authority, Credentials, Request};

use super::bootstrap::wall_now;
use super::data_directory::DataDirectory;
use super::identity::Identity;
use super::systemd_unit::instance_name;
use crate::config::Config;
use crate::control::certificate_expiry::{Expiries, unix_ms};

/// Replaces this member's certificate if it has expired and this host has its CA's key. A failure
/// is only logged, because the daemon must still manage its database and report the expiry.
pub(super) fn renew_if_expired(config: &Config, identity: &Identity) {
    if let Err(error) = try_renew(config, identity) {
        tracing::error!(%error, "failed to renew this member's expired certificate; see docs/runbooks/no-quorum.md");
    }
}

fn try_renew(config: &Config, identity: &Identity) -> Result<(), pki::Error> {
    let (tls, now) = (DataDirectory::of(config).tls, wall_now());
    // The caller reports missing and unreadable files when it loads them.
    let Ok(Some(mut credentials)) = Credentials::load(&tls) else {
        return Ok(());
    };
    if pki::expiry(&credentials.certificate_pem).is_none_or(|until| now < until) {
        return Ok(());
    }
    let authority = Authority::load(&tls)?
        .into_iter()
        .find(|ca| pki::fingerprint(&ca.certificate_pem).ok() == credentials.issuer())
        .ok_or_else(|| pki::Error("this host does not have the CA key".to_owned()))?;
    credentials.certificate_pem = authority.reissue(
        &Request::for_existing_key(&credentials)?.csr_pem,
        &identity.store().certificate_cluster_name(),
        identity.member.0,
        &[host_of(&config.listen.members_address())],
        now,
    )?;
    credentials.save(&tls)?;
    tracing::warn!("renewed this member's expired certificate");
    Ok(())
}

/// Describes the certificates that have expired (`NeedsPerson`) or expire within 30 days (`Offer`).
/// Needs no daemon.
pub(super) fn describe(config: &Config, path: &Path, kind: WaitKind) -> Option<String> {
    let mut parts = Vec::new();
    let mut waits = read_expiries(config).warnings(unix_ms(wall_now()));
    name_instances(&mut waits, |_| instance_name(path).is_some());
    for wait in waits.into_iter().filter(|wait| wait.kind == kind) {
        parts.push(wait.detail);
        parts.extend(wait.next);
        parts.extend(
            wait.help
                .iter()
                .map(|help| format!("{}: `{}`", help.when, help.command)),
        );
    }
    (!parts.is_empty()).then(|| parts.join("; "))
}

pub(super) fn is_member_expired(config: &Config) -> bool {
    read_expiries(config).is_member_expired(unix_ms(wall_now()))
}

fn read_expiries(config: &Config) -> Expiries {
    let credentials = Credentials::load(&DataDirectory::of(config).tls)
        .ok()
        .flatten();
    let api = config.tls.as_ref().and_then(|tls| {
        pki::earliest_expiry(&aegis_updates_host_os::files::read_pem(&tls.certificate).ok()?)
    });
    Expiries::new(credentials.as_ref(), api)
}
