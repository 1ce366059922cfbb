//! Checks that the stored certificates and keys are well formed and belong together. An expired
//! certificate is not damaged.

use std::path::Path;

use aegis_updates_raft::pki::{self, Authority, Credentials};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;

use super::{Damage, Repair, read_text};

pub(super) fn check_member(tls: &Path) -> Result<(), Damage> {
    let repair = Repair::ReplaceMembership;
    let read_certificate = |name: &str| -> Result<String, Damage> {
        let pem = read_text(&tls.join(name), repair)?;
        let is_pem = CertificateDer::pem_slice_iter(pem.as_bytes()).all(|block| block.is_ok());
        if !is_pem || pki::expiry(&pem).is_none() {
            return Err(repair.invalid(tls.join(name), "it is not a valid certificate"));
        }
        Ok(pem)
    };
    let key_path = tls.join("member.key");
    let key = read_text(&key_path, repair)?;
    read_certificate("ca.pem")?;
    if !is_key_of(&read_certificate("member.pem")?, &key) {
        return Err(repair.invalid(key_path, "it is not the private key of member.pem"));
    }
    Ok(())
}

/// Checks the signature on the member's certificate, if `check_member` passes.
pub(super) fn check_issuer(tls: &Path) -> Result<(), Damage> {
    match Credentials::load(tls) {
        Ok(Some(credentials)) if credentials.issuer().is_none() && check_member(tls).is_ok() => {
            let reason = "no CA in ca.pem has signed it, so one of the two files is damaged";
            Err(Repair::ReplaceMembership.invalid(tls.join("member.pem"), reason))
        }
        _ => Ok(()),
    }
}

/// The daemon starts with any `ca.key` that it can read, and a voter fetches a missing key again.
pub(super) fn check_authority_keys_readable(tls: &Path) -> Result<(), Damage> {
    let path = tls.join("ca.key");
    if path.exists() {
        read_text(&path, Repair::SetAside)?;
    }
    Ok(())
}

/// Checks `ca.key`, which may be missing or empty on a member that does not vote.
pub(super) fn check_authority_keys(tls: &Path) -> Result<(), Damage> {
    let path = tls.join("ca.key");
    if !path.exists() || read_text(&path, Repair::SetAside)?.is_empty() {
        return Ok(());
    }
    let authorities = Authority::load(tls).unwrap_or_default();
    let is_intact = |ca: &Authority| is_key_of(&ca.certificate_pem, &ca.key_pem);
    if authorities.is_empty() || !authorities.iter().all(is_intact) {
        return Err(
            Repair::SetAside.invalid(path, "it does not contain a CA certificate with its key")
        );
    }
    Ok(())
}

/// Returns whether the key can sign, and the certificate contains its public key.
fn is_key_of(certificate_pem: &str, key_pem: &str) -> bool {
    let signer = Credentials {
        authority_pem: String::new(),
        certificate_pem: String::new(),
        key_pem: key_pem.to_owned(),
    };
    let certificate = CertificateDer::from_pem_slice(certificate_pem.as_bytes());
    let (Ok(certificate), Ok((public_key, _))) = (certificate, signer.sign(b"test")) else {
        return false;
    };
    certificate
        .windows(public_key.len())
        .any(|bytes| bytes == public_key)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::daemon::bootstrap::wall_now;

    fn credentials(cluster: &str) -> Credentials {
        let ca = Authority::create(cluster, wall_now()).unwrap();
        let request = pki::Request::create().unwrap();
        Credentials {
            certificate_pem: ca
                .issue(&request.csr_pem, cluster, 1, &[], wall_now())
                .unwrap(),
            authority_pem: ca.certificate_pem,
            key_pem: request.key_pem,
        }
    }

    #[test]
    fn well_formed_file_of_another_cluster_is_named() {
        let directory = tempfile::tempdir().unwrap();
        let tls = directory.path();
        let check = || check_member(tls).and_then(|()| check_issuer(tls));
        let other = credentials("other");
        for (name, text) in [
            ("ca.pem", other.authority_pem),
            ("member.pem", other.certificate_pem),
            ("member.key", other.key_pem),
        ] {
            credentials("own").save(tls).unwrap();
            check().unwrap();
            std::fs::write(tls.join(name), text).unwrap();
            assert!(check().unwrap_err().to_string().contains(name), "{name}");
        }
    }
}
