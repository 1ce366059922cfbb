//! Unit tests for issuing, importing, saving and loading certificates. "paper" is an arbitrary
//! cluster name. `raft/tests/group/network.rs` tests the certificates' use in TLS.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::time::{Duration, SystemTime};

use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use tempfile::TempDir;

use super::chain::validity;
use super::{
    AUTHORITY_LIFETIME, Authority, CertIdentity, Credentials, GRACE_PERIOD, Request,
    earliest_expiry, expiry, fingerprint, is_signed_by, is_valid_at, names_host, parse_identity,
    public_key_hash,
};

fn fixed_time() -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_secs(1_800_000_000)
}

#[test]
fn issued_certificate_names_the_member_and_its_key() {
    let authority = Authority::create("paper", fixed_time()).unwrap();
    let request = Request::create().unwrap();
    let hosts = ["db-1.example".to_owned(), "192.0.2.7".to_owned()];
    let pem = authority
        .issue(&request.csr_pem, "paper", 7, &hosts, fixed_time())
        .unwrap();
    let der = CertificateDer::from_pem_slice(pem.as_bytes()).unwrap();
    assert_eq!(
        parse_identity(&der),
        Some(CertIdentity {
            cluster: "paper".to_owned(),
            member: 7,
            key: Some(public_key_hash(&request.csr_pem).unwrap()),
        })
    );
    assert_eq!(
        validity(&pem).unwrap().1,
        validity(&authority.certificate_pem).unwrap().1,
        "a member certificate must not expire before its CA"
    );
    let ca_der = CertificateDer::from_pem_slice(authority.certificate_pem.as_bytes()).unwrap();
    assert_eq!(parse_identity(&ca_der), None);
}

#[test]
fn saved_files_round_trip_with_mode_0600() {
    let dir = TempDir::new().unwrap();
    assert!(Authority::load(dir.path()).unwrap().is_empty());
    assert!(Credentials::load(dir.path()).unwrap().is_none());
    let authority = Authority::create("paper", fixed_time()).unwrap();
    let other = Authority::create("paper", fixed_time()).unwrap();
    Authority::save(&[other, authority.clone()], dir.path()).unwrap();
    let loaded = Authority::load(dir.path()).unwrap().pop().unwrap();
    let request = Request::create().unwrap();
    let certificate_pem = loaded
        .issue(&request.csr_pem, "paper", 1, &[], fixed_time())
        .unwrap();
    let credentials = Credentials {
        authority_pem: loaded.certificate_pem.clone(),
        certificate_pem,
        key_pem: request.key_pem,
    };
    credentials.save(dir.path()).unwrap();
    let reloaded = Credentials::load(dir.path()).unwrap().unwrap();
    assert_eq!(reloaded.key_pem, credentials.key_pem);
    assert_eq!(
        fingerprint(&reloaded.authority_pem),
        fingerprint(&authority.certificate_pem)
    );
    for entry in fs::read_dir(dir.path()).unwrap() {
        let entry = entry.unwrap();
        assert_eq!(
            entry.metadata().unwrap().permissions().mode() & 0o777,
            0o600,
            "{:?}",
            entry.file_name()
        );
    }
}

#[test]
fn malformed_signing_request_is_rejected() {
    let authority = Authority::create("paper", fixed_time()).unwrap();
    assert!(
        authority
            .issue("-----BEGIN NONSENSE-----", "paper", 1, &[], fixed_time())
            .is_err()
    );
}

#[test]
fn issuer_is_found_among_trusted_cas() {
    let [old, new] = ["old", "new"].map(|name| Authority::create(name, fixed_time()).unwrap());
    let request = Request::create().unwrap();
    let certificate_pem = new
        .issue(&request.csr_pem, "paper", 1, &[], fixed_time())
        .unwrap();
    let ca_fingerprint = |authority: &Authority| fingerprint(&authority.certificate_pem).unwrap();
    let both = Credentials {
        authority_pem: format!("{}{}", old.certificate_pem, new.certificate_pem),
        certificate_pem,
        key_pem: request.key_pem,
    };
    assert_eq!(both.issuer(), Some(ca_fingerprint(&new)));
    assert_eq!(
        both.trusted(ca_fingerprint(&old)),
        Some(old.certificate_pem.clone())
    );
    let old_only = Credentials {
        authority_pem: old.certificate_pem,
        ..both
    };
    assert_eq!(
        (old_only.issuer(), old_only.trusted(ca_fingerprint(&new))),
        (None, None)
    );
}

/// Members' clocks are checked only against the CA certificate. An issuer with a fast clock must
/// not produce a certificate that the others consider not yet valid.
#[test]
fn a_certificate_is_valid_as_long_as_its_ca() {
    let authority = Authority::create("paper", fixed_time()).unwrap();
    let request = Request::create().unwrap();
    let later = fixed_time() + Duration::from_secs(86_400);
    let pem = authority
        .issue(&request.csr_pem, "paper", 1, &[], later)
        .unwrap();
    let ca = &authority.certificate_pem;
    assert_eq!(validity(&pem).unwrap(), validity(ca).unwrap());
    assert!(is_signed_by(&pem, ca, fixed_time()));
    // The clock was a year fast when the CA was created.
    let corrected = fixed_time() - Duration::from_secs(365 * 86_400);
    assert!(is_signed_by(&pem, ca, corrected));
    let before = SystemTime::UNIX_EPOCH;
    assert_eq!(
        (is_valid_at(ca, before), is_valid_at(ca, later)),
        (false, true)
    );
}

/// Covers an expired CA, a mismatched key and two certificates in one file. With an unusable CA,
/// every member would reject the certificates of all the others.
#[test]
fn import_rejects_an_unusable_ca() {
    let [ca, other] = ["a", "b"].map(|name| Authority::create(name, fixed_time()).unwrap());
    let import = |certificate: &str, key: &str, at| Authority::import(certificate, key, at);
    let (certificate, key) = (&ca.certificate_pem, &ca.key_pem);
    assert!(import(certificate, key, fixed_time()).is_ok());
    let after_expiry = fixed_time() + Duration::from_secs(11 * 365 * 86_400);
    let two_certificates = format!("{certificate}{}", other.certificate_pem);
    for result in [
        import(certificate, key, after_expiry),
        import(certificate, &other.key_pem, fixed_time()),
        import(&two_certificates, key, fixed_time()),
    ] {
        assert!(result.is_err());
    }
}

#[test]
fn expired_ca_reissues_for_the_grace_period_and_cannot_be_imported() {
    let ca = Authority::create("a", fixed_time()).unwrap();
    let now = fixed_time() + AUTHORITY_LIFETIME * 2;
    let csr = Request::create().unwrap().csr_pem;
    let issued = ca.issue(&csr, "a", 1, &[], now).unwrap();
    assert!(!is_signed_by(&issued, &ca.certificate_pem, now));
    let reissued = ca.reissue(&csr, "a", 1, &[], now).unwrap();
    assert!(is_signed_by(&reissued, &ca.certificate_pem, now));
    assert!(!is_valid_at(&reissued, now + GRACE_PERIOD));
    let chain = format!("{reissued}{}{}", ca.key_pem, ca.certificate_pem);
    assert_eq!(earliest_expiry(&chain), expiry(&ca.certificate_pem));
    let refused = Authority::import(&ca.certificate_pem, &ca.key_pem, now).unwrap_err();
    assert!(refused.0.contains("expired on"), "{refused}");
}

#[test]
fn certificate_names_only_its_hosts() {
    let ca = Authority::create("a", fixed_time()).unwrap();
    let csr = Request::create().unwrap().csr_pem;
    let hosts = ["db1", "db2", "10.0.0.1", "10.0.0.2", "fd00::1", "fd00::2"];
    for host in hosts {
        let issued = ca
            .issue(&csr, "a", 1, &[host.to_owned()], fixed_time())
            .unwrap();
        for other in hosts {
            assert_eq!(names_host(&issued, other), host == other, "{host}, {other}");
        }
    }
}

#[test]
fn import_reads_one_file_with_crlf_and_other_blocks() {
    let ca = Authority::create("a", fixed_time()).unwrap();
    let parameters = "-----BEGIN EC PARAMETERS-----\nAAAA\n-----END EC PARAMETERS-----\n";
    let text = format!("# CA\n{parameters}{}\n{}", ca.key_pem, ca.certificate_pem);
    let text = text.replace('\n', " \r\n");
    assert!(Authority::import(&text, &text, fixed_time()).unwrap() == ca);
}

#[test]
fn ca_is_found_in_a_bundle_with_another_layout() {
    let [ca, other] = ["a", "b"].map(|name| Authority::create(name, fixed_time()).unwrap());
    let layout = pem::EncodeConfig::new().set_line_wrap(76);
    let wide = pem::encode_config(&pem::parse(&ca.certificate_pem).unwrap(), layout);
    assert!(ca.is_in(&format!("{}{wide}", other.certificate_pem)));
    assert!(!other.is_in(&wide));
}

#[test]
fn import_explains_an_unusable_key() {
    let ca = Authority::create("a", fixed_time()).unwrap();
    let headers = "Proc-Type: 4,ENCRYPTED\nDEK-Info: AES-256-CBC,00\n\n";
    for (label, headers, cause) in [
        ("ENCRYPTED PRIVATE KEY", "", "is encrypted"),
        ("EC PRIVATE KEY", headers, "is encrypted"),
        ("PRIVATE KEY", "", "expected ECDSA"),
        ("PUBLIC KEY", "", "no valid private key"),
    ] {
        let key = format!("-----BEGIN {label}-----\n{headers}AAAA\n-----END {label}-----\n");
        let error = Authority::import(&ca.certificate_pem, &key, fixed_time()).unwrap_err();
        assert!(error.to_string().contains(cause), "{label}: {error}");
    }
}

#[test]
fn damaged_ca_key_does_not_hide_the_other_ca() {
    let dir = TempDir::new().unwrap();
    let [mut old, new] = ["a", "b"].map(|name| Authority::create(name, fixed_time()).unwrap());
    old.key_pem = old.key_pem.replacen('\n', "\n!", 1);
    Authority::save(&[old, new.clone()], dir.path()).unwrap();
    assert!(Authority::load(dir.path()).unwrap() == [new]);
}
