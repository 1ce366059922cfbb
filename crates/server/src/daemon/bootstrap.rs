//! Implements `cluster init` and `cluster join`, which write a host's identity and certificates
//! before its daemon first starts.
//!
//! Both are safe to run again after an interruption. Neither starts the daemon. A `JoinTicket` is a
//! parsed join token, and an `Authority` is the cluster's certificate authority (CA).

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use aegis_updates_cluster::state_machine::commands::{FormCluster, JoinCluster, Settings};
use aegis_updates_cluster::state_machine::refusal::Refusal;
use aegis_updates_host_os::files;
use aegis_updates_host_os::installation::marker;
use aegis_updates_host_release::Keyring;
use aegis_updates_model::access::secret::{JoinTicket, Secret};
use aegis_updates_model::base::address::host_of;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::{MemberId, NodeName};
use aegis_updates_model::plans::origins::Origins;
use aegis_updates_raft::network::{JOIN, accepts_as_member, request_join};
use aegis_updates_raft::pki::{self, Authority, Credentials, Request};
use http::{Method, StatusCode};
use hyper::body::Bytes;

use super::data_directory::DataDirectory;
use super::identity::{self, Identity, PendingJoin};
use super::rejoin::{FormerMember, KeptLedger};
use super::{damage, join_checks, random, rejoin};
use crate::config::Config;
use crate::config::check::host_is_local;
use crate::control::peers::wire::{self, Admitted, JoinRequest, JoinResponse};
use crate::control::service::WriteError;

/// The member ID of the host that creates a cluster.
const FOUNDER: MemberId = MemberId(1);
/// The name of the first administrator's token.
const ADMIN_TOKEN_NAME: &str = "admin";
/// Allows for one write, one signature and two network hops.
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);

/// The result of `cluster init`. The cluster is created in the Raft log when the daemon next
/// starts.
#[derive(Debug)]
pub struct Formed {
    pub identity: Identity,
    /// The first administrator's token. Only its hash is stored, so it can be shown only once.
    pub token: Secret,
    pub ca_fingerprint: Digest,
}

/// Why `cluster init` or `cluster join` failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{0}")]
    Identity(identity::Error),
    /// This host is already a member.
    #[error("this host is already a member of cluster {cluster} (data directory {}); to join again, \
         first run `aegis-updates cluster remove {node}` on another member", .data_dir.display())]
    Member {
        cluster: String,
        node: NodeName,
        data_dir: PathBuf,
    },
    /// The state from this host's earlier membership could not be removed.
    #[error("{0}")]
    Former(rejoin::Error),
    #[error("{0}")]
    Credentials(pki::Error),
    #[error("{0}: {cause}", cause = .0.source)]
    Directories(files::Error),
    /// Another cluster manages this database, according to the marker file next to its binary.
    #[error("cluster {cluster} already manages this database. If this host was reinstalled, run \
         `aegis-updates cluster remove NODE` and `aegis-updates cluster join-token` on another \
         member, then `aegis-updates cluster join --join-token-file FILE` here. If that \
         cluster is permanently gone, delete {}", .marker.display())]
    Owned { cluster: String, marker: PathBuf },
    /// `cluster.url_allow` is invalid.
    #[error("invalid cluster.url_allow: {0}")]
    Origins(String),
    /// The cluster rejected the join request.
    #[error("the cluster rejected the join request: {0}{advice}", advice = join_advice(.0))]
    Refused(Refusal),
    /// The cluster is unreachable or temporarily unavailable. It is safe to retry.
    #[error("{0}; it is safe to retry")]
    Unreachable(String),
}

fn join_advice(refusal: &Refusal) -> &'static str {
    match refusal {
        Refusal::BadJoinToken => {
            ". If an interrupted join left this host in `aegis-updates cluster members`, run \
             `aegis-updates cluster remove NODE` on a member before you join with a new token"
        }
        _ => "",
    }
}

/// Writes the credentials and identity for a new cluster with this host as its only member.
/// Generates a CA unless one is given.
pub fn init(config: &Config, imported_ca: Option<Authority>) -> Result<Formed, Error> {
    let dirs = DataDirectory::of(config);
    Origins::parse(&config.cluster.url_allow).map_err(|error| Error::Origins(error.to_string()))?;
    if !imported_ca.as_ref().is_some_and(|it| is_stored(it, &dirs)) {
        dirs.check_first_use().map_err(Error::Directories)?;
    }
    dirs.create().map_err(Error::Directories)?;
    check_not_member(config)?;
    damage::check_leftovers(config).map_err(Error::Directories)?;
    if let Ok(Some(owner)) = marker::owner(config.database.install().swap_path()) {
        return Err(Error::Owned {
            cluster: owner,
            marker: marker::path(config.database.install().swap_path()),
        });
    }
    if let Some(ledger) = KeptLedger::find(config, &dirs).map_err(Error::Former)? {
        ledger.reset().map_err(Error::Former)?;
    }
    // Create or import the CA, and use it to issue this member's certificate.
    let cluster = new_cluster_id(&config.cluster.name);
    let now = wall_now();
    let authority = match imported_ca {
        Some(imported_ca) => imported_ca,
        None => Authority::create(&cluster, now).map_err(Error::Credentials)?,
    };
    let request = Request::create().map_err(Error::Credentials)?;
    let key = key_hash(&request.csr_pem)?;
    let hosts = [host_of(&config.listen.members_address())];
    let certificate_pem = authority
        .issue(&request.csr_pem, &cluster, FOUNDER.0, &hosts, now)
        .map_err(Error::Credentials)?;
    let credentials = Credentials {
        authority_pem: authority.certificate_pem.clone(),
        certificate_pem,
        key_pem: request.key_pem,
    };
    let ca_fingerprint = fingerprint(&authority.certificate_pem)?;
    Authority::save(&[authority], &dirs.tls).map_err(Error::Credentials)?;
    credentials.save(&dirs.tls).map_err(Error::Credentials)?;
    let token = Secret::from_random(random::bytes());
    let identity = Identity {
        cluster: cluster.clone(),
        member: FOUNDER,
        incarnation: 1,
        node: config.node.name.clone(),
        founding: Some(form_command(config, cluster, &token, key)),
        established: false,
        recovered: false,
    };
    // The identity is written last, so that its presence implies that the other files are complete.
    identity.save(&dirs.data_dir).map_err(Error::Identity)?;
    Ok(Formed {
        identity,
        token,
        ca_fingerprint,
    })
}

/// Returns this host's identity if it created its cluster, with `ca` if that is given.
pub fn founded_here(config: &Config, ca: Option<&Authority>) -> Option<Identity> {
    let (identity, credentials) = stored_membership(config)?;
    let has_ca = ca.is_none_or(|ca| ca.is_in(&credentials.authority_pem));
    (identity.member == FOUNDER && has_ca).then_some(identity)
}

/// Returns this host's identity if the member that issued `ticket` still accepts it as a member.
pub async fn current_membership(config: &Config, ticket: &JoinTicket) -> Option<Identity> {
    let (identity, credentials) = stored_membership(config)?;
    accepts_as_member(&ticket.peer, &credentials, JOIN_TIMEOUT)
        .await
        .then_some(identity)
}

fn stored_membership(config: &Config) -> Option<(Identity, Credentials)> {
    let identity = Identity::load(&config.node.data_dir, &config.node.name).ok()??;
    Some((
        identity,
        Credentials::load(&DataDirectory::of(config).tls).ok()??,
    ))
}

/// Builds the Raft command that creates the cluster. `key` is the hash of this member's public key.
fn form_command(config: &Config, cluster: String, token: &Secret, key: Digest) -> FormCluster {
    FormCluster {
        cluster,
        node: config.node.name.clone(),
        member: FOUNDER,
        address: config.database.told_address().to_owned(),
        api: config.listen.api_address(config.tls.is_some()),
        peer: config.listen.members_address(),
        zone: config.node.zone.clone(),
        key: Some(key),
        observe_only: config.node.joins_watched,
        settings: Settings {
            quorum_loss_grace_ms: config.cluster.quorum_loss_grace.0,
            url_allow: config.cluster.url_allow.clone(),
            release_source: config.cluster.release_source.clone(),
            voters_max: config.cluster.max_voters,
            ..Settings::default()
        },
        token: Some((ADMIN_TOKEN_NAME.to_owned(), token.hash())),
    }
}

/// Asks the cluster that issued `ticket` to admit this host, and saves the identity and
/// certificates that it returns.
pub async fn join(config: &Config, ticket: &JoinTicket) -> Result<Identity, Error> {
    let dirs = DataDirectory::of(config);
    dirs.check_first_use().map_err(Error::Directories)?;
    dirs.create().map_err(Error::Directories)?;
    damage::check_leftovers(config).map_err(Error::Directories)?;
    // A host that was a member before keeps its old state until the cluster has admitted it again.
    let former_member = FormerMember::find(config, ticket, &dirs)?;
    let kept_ledger = match former_member {
        Some(_) => None,
        None => KeptLedger::find(config, &dirs).map_err(Error::Former)?,
    };
    join_checks::check(config, &dirs).map_err(Error::Directories)?;
    let pending_join = pending_join(&dirs.data_dir)?;
    let join_request = JoinRequest {
        joiner: JoinCluster {
            token: ticket.hash(),
            nonce: pending_join.nonce,
            node: config.node.name.clone(),
            address: config.database.told_address().to_owned(),
            api: config.listen.api_address(config.tls.is_some()),
            peer: config.listen.members_address(),
            zone: config.node.zone.clone(),
            key: Some(key_hash(&pending_join.csr_pem)?),
            observe_only: config.node.joins_watched,
        },
        csr_pem: pending_join.csr_pem.clone(),
        owned_by: marker::owner(config.database.install().swap_path())
            .ok()
            .flatten(),
    };
    let admitted = send_join_request(config, ticket, &join_request).await;
    // If a former member's name is taken, the cluster has not removed that member yet.
    let admitted = match (admitted, &former_member) {
        (Err(Error::Refused(Refusal::NameTaken { .. })), Some(former_member)) => {
            return Err(former_member.already_member_error(config));
        }
        (admitted, _) => admitted?,
    };
    if let Some(former_member) = former_member {
        let cleared = former_member.clear_state(admitted.member, &dirs);
        cleared.map_err(Error::Former)?;
    }
    if let Some(ledger) = kept_ledger {
        ledger.reset().map_err(Error::Former)?;
    }
    // Save the result. The identity follows the credentials, because it marks the join as complete.
    let credentials = Credentials {
        authority_pem: admitted.authority_pem,
        certificate_pem: admitted.certificate_pem,
        key_pem: pending_join.key_pem,
    };
    credentials.save(&dirs.tls).map_err(Error::Credentials)?;
    if let Some(root) = &ticket.repository_root {
        Keyring::set_expected_root(&dirs.trust, root).map_err(Error::Directories)?;
    }
    let identity = Identity {
        cluster: admitted.cluster,
        member: admitted.member,
        incarnation: admitted.incarnation,
        node: config.node.name.clone(),
        founding: None,
        established: false,
        recovered: false,
    };
    identity.save(&dirs.data_dir).map_err(Error::Identity)?;
    PendingJoin::remove(&dirs.data_dir).map_err(Error::Identity)?;
    Ok(identity)
}

/// Returns the nonce and key of an earlier attempt, or generates new ones and saves them before
/// they are sent.
fn pending_join(data_dir: &Path) -> Result<PendingJoin, Error> {
    if let Some(pending_join) = PendingJoin::load(data_dir).map_err(Error::Identity)? {
        return Ok(pending_join);
    }
    let request = Request::create().map_err(Error::Credentials)?;
    let pending_join = PendingJoin {
        nonce: Digest::from_bytes(random::bytes()),
        csr_pem: request.csr_pem,
        key_pem: request.key_pem,
    };
    pending_join.save(data_dir).map_err(Error::Identity)?;
    Ok(pending_join)
}

async fn send_join_request(
    config: &Config,
    ticket: &JoinTicket,
    join_request: &JoinRequest,
) -> Result<Admitted, Error> {
    let body = wire::encode(join_request).map_err(|error| Error::Unreachable(error.to_string()))?;
    let request = http::Request::builder()
        .method(Method::POST)
        .uri(JOIN)
        .body(Bytes::from(body))
        .map_err(|error| Error::Unreachable(error.to_string()))?;
    let fingerprint = *ticket.ca_fingerprint.as_bytes();
    let response = request_join(&ticket.peer, fingerprint, request, JOIN_TIMEOUT);
    let response = response.await.map_err(|error| {
        let peer = &ticket.peer;
        Error::Unreachable(if host_is_local(peer) {
format!(
                "{error}. The join token points to {peer}, which is a loopback address. On the host that \
                 created the token, set listen.members to an address that other hosts can reach, \
                 restart the daemon and create a new token"
            )
} else {
error.to_string()
})
    })?;
    if response.status() != StatusCode::OK {
        let text = String::from_utf8_lossy(response.body()).into_owned();
        return Err(Error::Unreachable(format!(
            "{} returned {}: {text}",
            ticket.peer,
            response.status()
        )));
    }
    match wire::decode(response.body()).map_err(|error| Error::Unreachable(error.to_string()))? {
        JoinResponse::Admitted(admitted) => Ok(admitted),
        JoinResponse::OwnedByOther => Err(Error::Owned {
            cluster: join_request.owned_by.clone().unwrap_or_default(),
            marker: marker::path(config.database.install().swap_path()),
        }),
        JoinResponse::NotAdmitted(WriteError::Refused(refusal)) => Err(Error::Refused(refusal)),
        JoinResponse::NotAdmitted(error) => Err(Error::Unreachable(error.to_string())),
        JoinResponse::NoAuthority(reason) => Err(Error::Unreachable(reason)),
    }
}

/// Whether the operator has put this CA where the daemon keeps it.
fn is_stored(authority: &Authority, dirs: &DataDirectory) -> bool {
    let stored = files::read_pem(&dirs.tls.join("ca.pem"));
    stored.is_ok_and(|pem| authority.is_in(&pem))
}

fn check_not_member(config: &Config) -> Result<(), Error> {
    let data_dir = &config.node.data_dir;
    match Identity::load(data_dir, &config.node.name).map_err(Error::Identity)? {
        None => Ok(()),
        Some(identity) => Err(Error::Member {
            cluster: identity.cluster,
            node: identity.node,
            data_dir: data_dir.clone(),
        }),
    }
}

fn key_hash(csr_pem: &str) -> Result<Digest, Error> {
    let key = pki::public_key_hash(csr_pem).map_err(Error::Credentials)?;
    Ok(Digest::from_bytes(key))
}

/// Returns the fingerprint of a CA certificate, as used in join tokens.
pub(crate) fn fingerprint(authority_pem: &str) -> Result<Digest, Error> {
    let bytes = pki::fingerprint(authority_pem).map_err(Error::Credentials)?;
    Ok(Digest::from_bytes(bytes))
}

/// Appends a random suffix to the configured name, so that two clusters with the same name have
/// different IDs.
fn new_cluster_id(name: &str) -> String {
    let suffix: String = Digest::from_bytes(random::bytes()).to_string();
    let suffix: String = suffix.chars().take(8).collect();
    format!("{name}-{suffix}")
}

#[expect(
    clippy::disallowed_methods,
    reason = "certificates are dated by the wall clock"
)]
pub fn wall_now() -> SystemTime {
    SystemTime::now()
}

#[cfg(test)]
mod tests {
    use super::{Error, Refusal};

    #[test]
    fn refused_token_advises_removing_an_admitted_host() {
        let message = Error::Refused(Refusal::BadJoinToken).to_string();
        assert!(message.contains("`aegis-updates cluster remove NODE`"));
    }
}
