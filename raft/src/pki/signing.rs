//! Signs certificates with a CA that another tool may have created.
//!
//! A certificate's issuer must equal its CA's subject byte for byte. rcgen keeps only one value per
//! attribute type, so it cannot reproduce a name such as `DC=com, DC=example`. It therefore builds
//! a draft, into which this module copies the CA's encoded subject.

use pem::Pem;
use rcgen::{CertificateParams, Issuer, KeyIdMethod, KeyPair, PublicKeyData, SigningKey};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use x509_parser::extensions::ParsedExtension;

use super::chain::encode_pem;
use super::{Authority, Error, failed};

/// The position of `issuer` in a version 3 `TBSCertificate` (RFC 5280, section 4.1).
const ISSUER_FIELD: usize = 3;

/// Parses the private key in a PEM file. Ignores other blocks, such as a certificate or the
/// `EC PARAMETERS` that `openssl ecparam -genkey` writes first.
pub(super) fn parse_key(pem: &str) -> Result<KeyPair, Error> {
    let invalid = failed("parse the CA key");
    let Some(key) = PrivateKeyDer::pem_slice_iter(pem.as_bytes()).find_map(Result::ok) else {
        let blocks = pem::parse_many(pem).unwrap_or_default();
        return Err(invalid(if blocks.iter().any(is_encrypted_key) {
            "it is encrypted; decrypt it with `openssl pkey -in FILE -out DECRYPTED_FILE`"
        } else {
            "the file contains no valid private key in PEM format"
        }));
    };
    KeyPair::try_from(key.secret_der()).map_err(|_| {
        invalid("expected ECDSA (P-256, P-384 or P-521), Ed25519, or RSA with at least 2048 bits")
    })
}

/// PKCS #8 marks encryption in the label, and OpenSSL's traditional format in a header.
fn is_encrypted_key(block: &Pem) -> bool {
    block.tag() == "ENCRYPTED PRIVATE KEY" || block.headers().get("Proc-Type").is_some()
}

/// Returns a PEM certificate for `public_key`, signed by `authority`.
pub(super) fn sign(
    params: &CertificateParams,
    public_key: &impl PublicKeyData,
    authority: &Authority,
) -> Result<String, Error> {
    let key = parse_key(&authority.key_pem)?;
    let der = CertificateDer::from_pem_slice(authority.certificate_pem.as_bytes())
        .map_err(failed("parse the CA certificate"))?;
    let (_, ca) =
        x509_parser::parse_x509_certificate(&der).map_err(failed("parse the CA certificate"))?;
    let mut issuer = CertificateParams::default();
    for extension in ca.iter_extensions() {
        if let ParsedExtension::SubjectKeyIdentifier(id) = extension.parsed_extension() {
            issuer.key_identifier_method = KeyIdMethod::PreSpecified(id.0.to_vec());
        }
    }
    let draft = params
        .signed_by(public_key, &Issuer::new(issuer, &key))
        .map_err(failed("sign the certificate"))?;
    let signed = replace_issuer(draft.der(), ca.subject().as_raw(), &key)?;
    Ok(encode_pem("CERTIFICATE", &signed))
}

/// Replaces the issuer of a DER certificate that `key` signed, and signs it again.
fn replace_issuer(certificate: &[u8], issuer: &[u8], key: &KeyPair) -> Result<Vec<u8>, Error> {
    let (fields, algorithm) = yasna::parse_der(certificate, |reader| {
        reader.read_sequence(|reader| {
            let fields = reader.next().collect_sequence_of(|it| it.read_der())?;
            let algorithm = reader.next().read_der()?;
            let _signature = reader.next().read_der()?;
            Ok((fields, algorithm))
        })
    })
    .map_err(failed("parse the certificate"))?;
    let content = yasna::construct_der(|writer| {
        writer.write_sequence(|writer| {
            for (index, field) in fields.iter().enumerate() {
                let field = if index == ISSUER_FIELD { issuer } else { field };
                writer.next().write_der(field);
            }
        });
    });
    let signature = key.sign(&content).map_err(failed("sign the certificate"))?;
    Ok(yasna::construct_der(|writer| {
        writer.write_sequence(|writer| {
            writer.next().write_der(&content);
            writer.next().write_der(&algorithm);
            writer
                .next()
                .write_bitvec_bytes(&signature, signature.len() * 8);
        });
    }))
}
