//! Manages this member's certificates and its copy of the cluster's certificate authority (CA),
//! including CA rotation.
//!
//! Every voter holds the CA key, so that any surviving voter can admit a host. The key is sent only
//! between members, and is stored in a file that only the daemon's user can read.
//!
//! A rotation has three phases. Members first trust both CAs (`Trust`), then present certificates
//! from the new CA, and finally stop trusting the old one (`DropOld`). A `Step` is a phase together
//! with the new CA's fingerprint. A member derives its next action from the step in the cluster
//! state and from the keys that it holds, so every action can be repeated. See
//! `docs/internals/ca-rotation.md`.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, SystemTime};

use aegis_updates_cluster::state_machine::commands::{Command, StartCaRotation};
use aegis_updates_cluster::state_machine::refusal::Refusal;
use aegis_updates_cluster::state_machine::state::{Reply, State};
use aegis_updates_host_os::{MutexExt as _, run_blocking};
use aegis_updates_model::base::address::host_of;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::MemberId;
use aegis_updates_model::fleet::ca_rotation::{CaRotation, Phase, Step};
use aegis_updates_raft::pki::{self, Authority, Credentials, Request};
use aegis_updates_raft::store;
use anyhow::{Context as _, bail};
use futures_util::future::BoxFuture;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::Notify;

use super::MemberService;
use super::membership::OPERATION_TIMEOUT;
use crate::control::certificate_expiry::Expiries;
use crate::control::clock::wall_ms;
use crate::control::peers::client;
use crate::control::peers::wire::{
    self, AuthorityResponse, CertifyRequest, CertifyResponse, LeaderResponse, MembershipResponse,
    RotateCaRequest,
};
use crate::control::service::{WriteError, WriteRequest};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// This member's TLS credentials, and the CAs whose private keys it holds.
#[derive(Clone, PartialEq, Eq)]
pub struct Keys {
    pub credentials: Credentials,
    pub authorities: Vec<Authority>,
}

/// The keys that are in use. They always match the files on disk.
pub(super) struct KeyStore {
    inner: Mutex<Inner>,
    changed: Notify,
}

struct Inner {
    keys: Keys,
    /// The fingerprint of the CA that signed this member's certificate.
    issuer: Option<Digest>,
    /// False if the member's certificate expires before that CA.
    lasts_as_long_as_ca: bool,
    /// The last step of a CA rotation that this host has completed.
    completed_step: Option<Step>,
    /// When the certificate that the API serves expires. `None` without TLS.
    api_expiry: Option<SystemTime>,
}

impl Keys {
    fn issuer(&self) -> Option<Digest> {
        self.credentials.issuer().map(Digest::from_bytes)
    }

    fn lasts_as_long_as_ca(&self) -> bool {
        let credentials = &self.credentials;
        let authority = credentials
            .issuer()
            .and_then(|issuer| credentials.trusted(issuer));
        authority.is_none_or(|ca| pki::expiry(&credentials.certificate_pem) >= pki::expiry(&ca))
    }

    fn authority(&self, wanted: Digest) -> Option<&Authority> {
        let is_wanted = |candidate: &&Authority| fingerprint(candidate) == Some(wanted);
        self.authorities.iter().find(is_wanted)
    }
}

impl KeyStore {
    pub(super) fn new(keys: Keys) -> Self {
        let inner = Mutex::new(Inner {
            issuer: keys.issuer(),
            lasts_as_long_as_ca: keys.lasts_as_long_as_ca(),
            keys,
            completed_step: None,
            api_expiry: None,
        });
        Self {
            inner,
            changed: Notify::new(),
        }
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.locked()
    }

    pub(super) fn keys(&self) -> Keys {
        self.lock().keys.clone()
    }

    pub(super) fn expiries(&self) -> Expiries {
        let store = self.lock();
        Expiries::new(Some(&store.keys.credentials), store.api_expiry)
    }

    pub(super) fn issuer(&self) -> Option<Digest> {
        self.lock().issuer
    }
}

impl MemberService {
    /// Waits until the key files have changed since the last call. Supports one waiting task.
    pub(crate) async fn keys_changed(&self) {
        self.key_store.changed.notified().await;
    }

    /// Records when the certificate that the API serves expires.
    pub(crate) fn set_api_expiry(&self, expiry: Option<SystemTime>) {
        self.key_store.lock().api_expiry = expiry;
    }

    /// Returns the CA that currently signs member certificates, if this member has its key and it
    /// has not expired.
    pub(super) fn signer(&self) -> Option<Authority> {
        let step = step(&self.replica.state());
        // The new CA signs only after the `Trust` phase.
        let signing_step = step.filter(|step| step.phase != Phase::Trust);
        let store = self.key_store.lock();
        let signing_ca = signing_step.map(|step| step.ca_digest).or(store.issuer)?;
        let signer = store.keys.authority(signing_ca)?;
        (self.wall_time() < pki::expiry(&signer.certificate_pem)?).then(|| signer.clone())
    }

    /// Returns the newest CA's certificate and key, but only to a voter.
    pub(crate) fn handle_authority_request(&self, to: MemberId) -> AuthorityResponse {
        let is_voter = self.replica.consensus().voters.contains(&to.0);
        let newest = self.newest_ca().filter(|_| is_voter)?;
        let held = self.key_store.lock();
        let held = held.keys.authority(newest)?;
        tracing::info!(%to, "sent the CA key to a voter");
        Some((held.certificate_pem.clone(), held.key_pem.clone()))
    }

    /// Issues a certificate from the newest CA for a member's existing key.
    pub(crate) fn certify(&self, member: MemberId, message: &CertifyRequest) -> CertifyResponse {
        // Sign in any phase, because the requester may have applied the next phase before this
        // member.
        let signing_ca = self
            .newest_ca()
            .filter(|newest| *newest == message.authority)?;
        let signer = self.key_store.keys().authority(signing_ca).cloned()?;
        let state = self.replica.state();
        let (node, cluster) = (state.node_of_member(member)?, state.head.cluster.as_ref()?);
        let key = Digest::from_bytes(pki::public_key_hash(&message.csr_pem).ok()?);
        // The request must be for the key that the cluster has on record for this member.
        if node.key.is_some_and(|registered_key| registered_key != key) {
            return None;
        }
        let group = store::Identity {
            cluster: cluster.id.clone(),
            member: member.0,
            incarnation: cluster.incarnation,
        };
        let (group, hosts) = (group.certificate_cluster_name(), [host_of(&node.peer)]);
        let issued = signer.issue(&message.csr_pem, &group, member.0, &hosts, self.wall_time());
        issued.ok()
    }

    /// Returns the last completed rotation step, which each health sample reports to the leader.
    pub(super) fn completed_rotation_step(&self) -> Option<Step> {
        self.key_store.lock().completed_step
    }

    /// Brings this member's keys up to date. A voter fetches the newest CA's key, and every member
    /// performs the current step of a rotation. Safe to interrupt at any point.
    pub(super) async fn reconcile_keys(&self) -> anyhow::Result<()> {
        let _guard = self.keys_lock.lock().await;
        let state = self.replica.state();
        let (me, view) = (self.replica.me(), self.replica.consensus());
        let before = self.key_store.keys();
        let mut keys = before.clone();
        if view.voters.contains(&me.0)
            && let Some(newest) = self.newest_ca()
            && keys.authority(newest).is_none()
        {
            keys.authorities.push(self.fetch_authority(newest).await?);
        }
        if let Some(rotation) = &state.head.ca_rotation {
            self.apply_rotation_step(&mut keys, rotation).await?;
        } else if keys == before && self.needs_renewal(&keys.credentials) {
            self.renew_certificate(&mut keys.credentials).await?;
        }
        if keys != before {
            return self.install_keys(keys).await;
        }
        // The step is complete only once older connections have closed. They may have been
        // authenticated with a CA that the next phase drops.
        let step = step(&state);
        if self.completed_rotation_step() != step && self.replica.member().is_renewed() {
            self.key_store.lock().completed_step = step;
        }
        Ok(())
    }

    /// Returns whether the certificate expires before its CA, or is for a previous address. Builds
    /// of stored format 1 issued member certificates for 90 days.
    fn needs_renewal(&self, credentials: &Credentials) -> bool {
        let lasts = self.key_store.lock().lasts_as_long_as_ca;
        !lasts || !self.names_own_address(&credentials.certificate_pem)
    }

    /// API clients check the address in the certificate, although members do not.
    fn names_own_address(&self, certificate_pem: &str) -> bool {
        let state = self.replica.state();
        let node = state.node_of_member(self.replica.me());
        node.is_none_or(|node| pki::names_host(certificate_pem, &host_of(&node.peer)))
    }

    async fn renew_certificate(&self, credentials: &mut Credentials) -> anyhow::Result<()> {
        let authority = self
            .key_store
            .issuer()
            .context("this host does not trust the CA that issued its certificate")?;
        let issued = self.request_certificate(credentials, authority).await?;
        if !pki::is_signed_by(&issued, &credentials.authority_pem, self.wall_time()) {
            bail!("the renewed certificate is not valid for the cluster's CA");
        }
        if !self.names_own_address(&issued) {
            bail!("the signing voter has another address for this member");
        }
        credentials.certificate_pem = issued;
        Ok(())
    }

    /// Updates `keys` as the current phase of the rotation requires.
    async fn apply_rotation_step(
        &self,
        keys: &mut Keys,
        rotation: &CaRotation,
    ) -> anyhow::Result<()> {
        let CaRotation {
            certificate_pem,
            step,
        } = rotation;
        let current_issuer = keys.issuer();
        if step.phase == Phase::Trust {
            // New certificates have the CA's validity period. No member may present one until it is
            // valid by every host's clock.
            if !pki::is_valid_at(certificate_pem, self.wall_time()) {
                bail!(
                    "the new CA certificate is not valid at this host's current time; check its clock"
                );
            }
            let old = current_issuer
                .and_then(|current_issuer| keys.credentials.trusted(*current_issuer.as_bytes()));
            let old = old.context("this host does not trust the CA that issued its certificate")?;
            keys.credentials.authority_pem = format!("{old}{certificate_pem}");
            return Ok(());
        }
        // In both later phases, this member needs a certificate from the new CA.
        if current_issuer != Some(step.ca_digest) {
            let issued = self
                .request_certificate(&keys.credentials, step.ca_digest)
                .await?;
            if !pki::is_signed_by(&issued, certificate_pem, self.wall_time()) {
                bail!("the issued certificate is not valid for the new CA");
            }
            keys.credentials
                .replace_certificate(issued, *step.ca_digest.as_bytes());
        }
        if step.phase == Phase::DropOld {
            let new = keys.credentials.trusted(*step.ca_digest.as_bytes());
            keys.credentials.authority_pem = new.context("this host does not trust the new CA")?;
            keys.authorities
                .retain(|authority| fingerprint(authority) == Some(step.ca_digest));
        }
        Ok(())
    }

    /// Obtains a certificate from `authority`. Signs it locally if this member has the key, and
    /// otherwise asks the voters.
    async fn request_certificate(
        &self,
        credentials: &Credentials,
        authority: Digest,
    ) -> anyhow::Result<String> {
        let request = Request::for_existing_key(credentials)?;
        let message = CertifyRequest {
            authority,
            csr_pem: request.csr_pem,
        };
        if let Some(issued) = self.certify(self.replica.me(), &message) {
            return Ok(issued);
        }
        let issued = self.ask_voters(wire::CERTIFY, &message, |issued| issued);
        issued
            .await
            .context("failed to reach a voter that can sign with the new CA")
    }

    /// Fetches a CA's certificate and key from another voter.
    async fn fetch_authority(&self, wanted: Digest) -> anyhow::Result<Authority> {
        let accept = |response: AuthorityResponse| {
            let (certificate_pem, key_pem) = response?;
            let fetched = Authority {
                certificate_pem,
                key_pem,
            };
            // A lagging voter can return the previous CA.
            (fingerprint(&fetched) == Some(wanted)).then_some(fetched)
        };
        let fetched = self.ask_voters(wire::AUTHORITY, &(), accept);
        fetched
            .await
            .context("failed to reach a voter that has the CA key")
    }

    /// Asks the other voters in turn until `accept` returns `Some` for a response.
    async fn ask_voters<A: Serialize, T: DeserializeOwned, W>(
        &self,
        path: &str,
        message: &A,
        accept: impl Fn(T) -> Option<W>,
    ) -> Option<W> {
        let peers = self.replica.member().peer_client();
        let me = self.replica.me();
        let voters = self.replica.consensus().voters.into_iter().map(MemberId);
        for voter in voters.filter(|voter| *voter != me) {
            let response = client::request(&peers, voter, path, message, REQUEST_TIMEOUT).await;
            if let Some(accepted) = response.ok().and_then(&accept) {
                return Some(accepted);
            }
        }
        None
    }

    /// Saves the keys and then starts using them. In this order, a crash cannot revert the host to
    /// credentials that other members believe it has replaced.
    async fn install_keys(&self, keys: Keys) -> anyhow::Result<()> {
        let (local_host, to_save) = (Arc::clone(&self.local_host), keys.clone());
        run_blocking(move || local_host.save_keys(&to_save)).await?;
        if keys.credentials != self.key_store.lock().keys.credentials {
            self.replica.member().renew(&keys.credentials)?;
        }
        let mut store = self.key_store.lock();
        store.issuer = keys.issuer();
        store.lasts_as_long_as_ca = keys.lasts_as_long_as_ca();
        store.keys = keys;
        self.key_store.changed.notify_one();
        Ok(())
    }

    /// Starts a CA rotation on the leader, forwarding the request if necessary.
    pub(super) async fn rotate_ca_via_leader(
        &self,
        message: RotateCaRequest,
    ) -> Result<Reply, WriteError> {
        let handle_locally = || -> BoxFuture<'_, _> { Box::pin(self.handle_rotate_ca(&message)) };
        self.call_leader(wire::ROTATE_CA, &message, handle_locally, OPERATION_TIMEOUT)
            .await?
    }

    /// Starts a CA rotation if this member is the leader. The new key is on disk before the command
    /// is proposed.
    pub(crate) async fn handle_rotate_ca(&self, message: &RotateCaRequest) -> MembershipResponse {
        if !self.is_leader() {
            return LeaderResponse::NotLeader;
        }
        let _guard = self.keys_lock.lock().await;
        let state = self.replica.state();
        // A rotation that is past the `Trust` phase cannot be replaced.
        if step(&state).is_some_and(|step| step.phase != Phase::Trust) {
            return LeaderResponse::Known(Ok(Reply::Unchanged));
        }
        let refused = |why: String| {
            let refusal = Refusal::CaNotReplaced { why };
            LeaderResponse::Known(Err(WriteError::Refused(refusal)))
        };
        let new_ca = match &message.imported_ca {
            Some((certificate_pem, key_pem)) => {
                Authority::import(certificate_pem, key_pem, self.wall_time())
            }
            // Date the CA by the majority's clock, so that it is immediately valid on every host.
            None => Authority::create(&self.identity.cluster, system_time(self.replica.wall_ms())),
        };
        let new_ca = match new_ca {
            Ok(new_ca) => new_ca,
            Err(error) => return refused(error.to_string()),
        };
        let Some(authority) =
            fingerprint(&new_ca).filter(|new_ca| Some(*new_ca) != self.key_store.issuer())
        else {
            return refused("the cluster already uses this CA".to_owned());
        };
        let command = Command::StartCaRotation(StartCaRotation {
            certificate_pem: new_ca.certificate_pem.clone(),
            authority,
        });
        let mut keys = self.key_store.keys();
        keys.authorities.push(new_ca);
        if let Err(why) = self.install_keys(keys).await {
            return refused(format!("{why:#}"));
        }
        let write_request = WriteRequest {
            actor: message.actor.clone(),
            reason: message.reason.clone(),
            request: None,
            command,
        };
        LeaderResponse::Known(self.write_as_leader(write_request).await)
    }

    /// Returns the fingerprint of the newest CA, whose key every voter must hold.
    fn newest_ca(&self) -> Option<Digest> {
        let step = step(&self.replica.state());
        step.map(|step| step.ca_digest).or(self.key_store.issuer())
    }

    /// Returns this host's own wall clock, which is the one that TLS validation uses.
    pub(super) fn wall_time(&self) -> SystemTime {
        system_time(wall_ms(&self.replica.clock().now()))
    }
}

fn system_time(wall_ms: u64) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_millis(wall_ms)
}

/// Returns the current step of the CA rotation, or `None` if the state records no rotation.
fn step(state: &State) -> Option<Step> {
    state
        .head
        .ca_rotation
        .as_ref()
        .map(|rotation| rotation.step)
}

/// Returns the SHA-256 digest of the CA's certificate.
fn fingerprint(authority: &Authority) -> Option<Digest> {
    let fingerprint = pki::fingerprint(&authority.certificate_pem).ok()?;
    Some(Digest::from_bytes(fingerprint))
}
