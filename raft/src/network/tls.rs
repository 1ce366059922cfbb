//! Builds the rustls configurations for mutual TLS 1.3, for members and for joining hosts. They
//! verify certificate chains. `server` authorizes each request separately.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::{CryptoProvider, aws_lc_rs, verify_tls12_signature, verify_tls13_signature};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::version::TLS13;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, ServerConfig,
    SignatureScheme,
};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};

use crate::pki::{self, Credentials, fingerprint_of, parse_identity};

/// The client and server TLS configurations for one member's credentials.
#[cfg_attr(
    feature = "replay",
    expect(dead_code, reason = "the replay transport does not use TLS")
)]
pub(super) struct TlsConfigs {
    pub(super) client: Arc<ClientConfig>,
    pub(super) server: Arc<ServerConfig>,
    /// Verifies client certificates. Also used to recheck open connections after the CAs change.
    pub(super) client_verifier: Arc<dyn ClientCertVerifier>,
}

/// Returns a member's configurations. If `anonymous_join` is true, the server also accepts clients
/// without a certificate.
pub(super) fn member_configs(
    credentials: &Credentials,
    anonymous_join: bool,
) -> Result<TlsConfigs, pki::Error> {
    let authorities = parse_certificates(&credentials.authority_pem)?;
    let mut chain = parse_certificates(&credentials.certificate_pem)?;
    // A joining host knows only the CA's fingerprint, so send the CA certificate in the chain.
    chain.extend(authorities.iter().cloned());
    let key = || {
        PrivateKeyDer::from_pem_slice(credentials.key_pem.as_bytes()).map_err(invalid_certificates)
    };
    let roots = Arc::new(build_root_store(authorities)?);
    let provider = Arc::new(aws_lc_rs::default_provider());

    // The server side, which verifies clients against the trusted CAs.
    let client_verifier =
        WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone());
    let client_verifier = if anonymous_join {
        client_verifier.allow_unauthenticated()
    } else {
        client_verifier
    };
    let client_verifier = client_verifier.build().map_err(invalid_certificates)?;
    let server = ServerConfig::builder_with_provider(provider.clone())
        .with_protocol_versions(&[&TLS13])
        .map_err(invalid_certificates)?
        .with_client_cert_verifier(client_verifier.clone())
        .with_single_cert(chain.clone(), key()?)
        .map_err(invalid_certificates)?;

    // The client side. rustls calls any custom verifier `dangerous`.
    let server_verifier = Arc::new(MemberCertVerifier {
        trust: TrustAnchor::Roots(roots),
        provider: provider.clone(),
    });
    let client = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&TLS13])
        .map_err(invalid_certificates)?
        .dangerous()
        .with_custom_certificate_verifier(server_verifier)
        .with_client_auth_cert(chain, key()?)
        .map_err(invalid_certificates)?;
    Ok(TlsConfigs {
        client: Arc::new(client),
        server: Arc::new(server),
        client_verifier,
    })
}

/// Returns the client configuration for a joining host, which has a join token but no certificate.
/// It trusts only a member whose chain ends in the CA with this fingerprint.
pub(super) fn join_config(fingerprint: [u8; 32]) -> Result<Arc<ClientConfig>, pki::Error> {
    let provider = Arc::new(aws_lc_rs::default_provider());
    let server_verifier = MemberCertVerifier {
        trust: TrustAnchor::Fingerprint(fingerprint),
        provider: provider.clone(),
    };
    let client = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&TLS13])
        .map_err(invalid_certificates)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(server_verifier))
        .with_no_client_auth();
    Ok(Arc::new(client))
}

/// Verifies the server's chain and that its certificate names a member. It ignores the host name,
/// because members are identified by ID. The caller must check the ID after the handshake.
#[derive(Debug)]
struct MemberCertVerifier {
    trust: TrustAnchor,
    provider: Arc<CryptoProvider>,
}

#[derive(Debug)]
enum TrustAnchor {
    Roots(Arc<RootCertStore>),
    Fingerprint([u8; 32]),
}

impl TrustAnchor {
    /// Adds a remedy to the error for a joining host, where an operator reads it. Errors between
    /// members are unchanged.
    fn explain(&self, error: Error) -> Error {
        match self {
            Self::Roots(_) => error,
            Self::Fingerprint(_) if is_outside_validity(&error) => Error::General(format!(
                "{error}; check this host's clock, and correct it with `timedatectl set-ntp true`"
            )),
            Self::Fingerprint(_) => Error::General(format!(
                "the member's certificate was not issued by the CA in the join token ({error}); if the \
                 CA has been rotated, create a new token with `aegis-updates cluster join-token`"
            )),
        }
    }
}

/// Returns whether a certificate was rejected because of the current time.
fn is_outside_validity(error: &Error) -> bool {
    use rustls::CertificateError::{Expired, ExpiredContext, NotValidYet, NotValidYetContext};
    matches!(
        error,
        Error::InvalidCertificate(
            Expired | ExpiredContext { .. } | NotValidYet | NotValidYetContext { .. }
        )
    )
}

impl ServerCertVerifier for MemberCertVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let roots = match &self.trust {
            TrustAnchor::Roots(roots) => roots.clone(),
            TrustAnchor::Fingerprint(expected) => {
                let root = intermediates
                    .iter()
                    .find(|certificate| fingerprint_of(certificate) == *expected);
                let unknown = || self.trust.explain(CertificateError::UnknownIssuer.into());
                let root = root.ok_or_else(unknown)?;
                let mut roots = RootCertStore::empty();
                roots.add(root.clone().into_owned())?;
                Arc::new(roots)
            }
        };
        let parsed = ParsedCertificate::try_from(end_entity)?;
        let algorithms = self.provider.signature_verification_algorithms.all;
        let signed = verify_server_cert_signed_by_trust_anchor(
            &parsed,
            &roots,
            intermediates,
            now,
            algorithms,
        );
        signed.map_err(|error| self.trust.explain(error))?;
        parse_identity(end_entity).ok_or(CertificateError::ApplicationVerificationFailure)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        verify_tls12_signature(message, certificate, signature, algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        verify_tls13_signature(message, certificate, signature, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider
            .signature_verification_algorithms
            .supported_schemes()
    }
}

fn parse_certificates(pem: &str) -> Result<Vec<CertificateDer<'static>>, pki::Error> {
    let parsed: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
    let parsed = parsed.map_err(invalid_certificates)?;
    if parsed.is_empty() {
        return Err(pki::Error(
            "no certificate found in the PEM data".to_owned(),
        ));
    }
    Ok(parsed)
}

fn build_root_store(
    authorities: Vec<CertificateDer<'static>>,
) -> Result<RootCertStore, pki::Error> {
    let mut roots = RootCertStore::empty();
    for authority in authorities {
        roots.add(authority).map_err(invalid_certificates)?;
    }
    Ok(roots)
}

fn invalid_certificates(error: impl std::fmt::Display) -> pki::Error {
    pki::Error(format!("invalid certificates: {error}"))
}
