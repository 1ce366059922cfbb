//! Builds the daemon's outgoing HTTP clients, with a common crypto provider, no implicit proxy and
//! a choice of trusted certificates. Callers set their own timeouts and redirect policy.

#![warn(unreachable_pub)]

use std::sync::Arc;
use std::{fmt, io};

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, aws_lc_rs, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
};

/// Some servers, such as the GitHub API, reject a request without this header.
const USER_AGENT: &str = concat!("aegis-updates/", env!("CARGO_PKG_VERSION"));

/// Which server certificates a client trusts.
#[derive(Debug, Clone)]
pub enum TlsTrust {
    /// The system's certificate authorities. Building the client fails on a host that has none.
    System,
    Custom(TrustedCertificates),
    /// No certificates, so the client can only use plain HTTP.
    NoCertificates,
}

/// Trusted certificates loaded from a PEM file.
#[derive(Debug, Clone)]
pub struct TrustedCertificates {
    verifier: Arc<PinnedVerifier>,
    /// The client certificate and key to present, if any.
    identity: Option<Arc<CertifiedKey>>,
}

/// Trusted certificates that can change while a client is in use.
pub trait TrustSource: fmt::Debug + Send + Sync {
    /// Returns the PEM bundles to try in a handshake, in order.
    fn candidates(&self) -> Vec<String>;

    /// Called with the first bundle that accepts the server's certificate.
    fn confirm(&self, pem: String);
}

#[derive(Debug)]
struct PinnedVerifier {
    trusted: Trusted,
    /// The name to verify instead of the host in the URL.
    name: Option<ServerName<'static>>,
    provider: Arc<CryptoProvider>,
}

#[derive(Debug)]
enum Trusted {
    Fixed(Anchors),
    Changing(Box<dyn TrustSource>),
}

/// Accepts a server certificate that is either one of the configured certificates or signed by one.
///
/// The exact match is needed because database certificates are often self-signed with `openssl req
/// -x509`. Chain validation rejects those, although the operator configured precisely that
/// certificate.
#[derive(Debug)]
struct Anchors {
    certificates: Vec<CertificateDer<'static>>,
    /// Validates certificate chains. `None` if no root certificate is usable.
    chain_verifier: Option<Arc<WebPkiServerVerifier>>,
}

impl Anchors {
    fn new(authorities: Vec<CertificateDer<'static>>, pem: &[u8]) -> Result<Self, TrustError> {
        let certificates = CertificateDer::pem_slice_iter(pem).collect::<Result<Vec<_>, _>>()?;
        if certificates.is_empty() {
            return Err(TrustError::Empty);
        }
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(certificates.iter().cloned().chain(authorities));
        let provider = Arc::new(aws_lc_rs::default_provider());
        let builder = WebPkiServerVerifier::builder_with_provider(roots.into(), provider);
        Ok(Self {
            certificates,
            // Without a usable root certificate, only exact matches are accepted.
            chain_verifier: builder.build().ok(),
        })
    }
}

/// Why a set of trusted certificates could not be loaded.
#[derive(Debug, thiserror::Error)]
pub enum TrustError {
    #[error("failed to parse a PEM certificate: {0}")]
    Malformed(#[from] rustls::pki_types::pem::Error),
    #[error("no PEM certificate found")]
    Empty,
    #[error("no PEM private key found")]
    NoKey,
    #[error(transparent)]
    Identity(#[from] Error),
    #[error(transparent)]
    ServerName(#[from] rustls::pki_types::InvalidDnsNameError),
}

impl TrustedCertificates {
    /// Trusts the certificates in `pem` in addition to the system's authorities.
    pub fn with_system_roots(pem: &[u8]) -> Result<Self, TrustError> {
        let authorities = rustls_native_certs::load_native_certs().certs;
        Self::new(Trusted::Fixed(Anchors::new(authorities, pem)?), None)
    }

    /// Trusts only the certificates in `pem`. `name` is the name in the server's certificate, if it
    /// differs from the host in the URL.
    pub fn from_pem(pem: &[u8], name: Option<&str>) -> Result<Self, TrustError> {
        Self::new(Trusted::Fixed(Anchors::new(Vec::new(), pem)?), name)
    }

    /// Like `from_pem`, but asks `source` for the certificates in each full handshake.
    pub fn from_source(
        source: Box<dyn TrustSource>,
        name: Option<&str>,
    ) -> Result<Self, TrustError> {
        Self::new(Trusted::Changing(source), name)
    }

    fn new(trusted: Trusted, name: Option<&str>) -> Result<Self, TrustError> {
        let name = name.map(|name| ServerName::try_from(name.to_owned()));
        let verifier = Arc::new(PinnedVerifier {
            trusted,
            name: name.transpose()?,
            provider: Arc::new(aws_lc_rs::default_provider()),
        });
        Ok(Self {
            verifier,
            identity: None,
        })
    }

    /// Presents a client certificate to servers that request one. `pem` has the certificate chain
    /// and its private key.
    pub fn with_client_certificate(self, pem: &[u8]) -> Result<Self, TrustError> {
        let chain = CertificateDer::pem_slice_iter(pem).collect::<Result<Vec<_>, _>>()?;
        let key = PrivateKeyDer::from_pem_slice(pem).map_err(|_| TrustError::NoKey)?;
        let identity = CertifiedKey::from_der(chain, key, &self.verifier.provider)?;
        Ok(Self {
            identity: Some(Arc::new(identity)),
            ..self
        })
    }

    fn configuration(self) -> Result<ClientConfig, Error> {
        let provider = self.verifier.provider.clone();
        let client = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .dangerous()
            .with_custom_certificate_verifier(self.verifier);
        Ok(match self.identity {
            Some(identity) => {
                client.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity)))
            }
            None => client.with_no_client_auth(),
        })
    }
}

impl ServerCertVerifier for PinnedVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let name = self.name.as_ref().unwrap_or(server_name);
        let verify = |anchors: &Anchors| {
            if anchors.certificates.iter().any(|it| it == end_entity) {
                return Ok(ServerCertVerified::assertion());
            }
            let verifier = anchors.chain_verifier.as_ref();
            let verifier = verifier.ok_or(CertificateError::UnknownIssuer)?;
            verifier.verify_server_cert(end_entity, intermediates, name, ocsp_response, now)
        };
        let source = match &self.trusted {
            Trusted::Fixed(anchors) => return verify(anchors),
            Trusted::Changing(source) => source,
        };
        let mut first_error = None;
        for pem in source.candidates() {
            let Ok(anchors) = Anchors::new(Vec::new(), pem.as_bytes()) else {
                continue;
            };
            match verify(&anchors) {
                Ok(verified) => {
                    source.confirm(pem);
                    return Ok(verified);
                }
                Err(error) => first_error = first_error.or(Some(error)),
            }
        }
        Err(first_error.unwrap_or(CertificateError::UnknownIssuer.into()))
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

/// Returns a client builder that ignores proxy variables in the environment, because a
/// general-purpose proxy must not see the database's responses.
pub fn builder(trust: TlsTrust) -> reqwest::ClientBuilder {
    // This fails only if a provider is already installed, which is fine.
    let _ = aws_lc_rs::default_provider().install_default();
    let builder = reqwest::Client::builder().no_proxy().user_agent(USER_AGENT);
    match trust {
        TlsTrust::System => builder,
        TlsTrust::NoCertificates => builder.tls_certs_only([]),
        TlsTrust::Custom(certificates) => match certificates.configuration() {
            Ok(configuration) => builder.tls_backend_preconfigured(configuration),
            // Not expected, because the provider supports the default TLS versions.
            Err(_) => builder.tls_certs_only([]),
        },
    }
}

/// Returns the message of the innermost cause. reqwest's own message says only "error sending
/// request".
pub fn root_cause(error: &reqwest::Error) -> String {
    causes(error).last().unwrap_or(error).to_string()
}

/// Returns `error` and its sources, ending with the root cause.
pub fn causes(error: &reqwest::Error) -> impl Iterator<Item = &(dyn std::error::Error + 'static)> {
    let first: &(dyn std::error::Error + 'static) = error;
    std::iter::successors(Some(first), |&cause| cause.source())
}

/// Returns whether the request failed because the server's certificate did not pass verification.
pub fn is_invalid_certificate(error: &reqwest::Error) -> bool {
    let tls_error = causes(error).find_map(find_tls_error);
    matches!(tls_error, Some(Error::InvalidCertificate(_)))
}

/// Finds a TLS error inside nested `io::Error`s. Walking `source()` would miss it, because
/// `io::Error::source` skips the error that it wraps.
pub fn find_tls_error<'a>(error: &'a (dyn std::error::Error + 'static)) -> Option<&'a Error> {
    let inner = error
        .downcast_ref::<io::Error>()
        .and_then(io::Error::get_ref);
    match inner {
        Some(inner) => find_tls_error(inner),
        None => error.downcast_ref(),
    }
}
