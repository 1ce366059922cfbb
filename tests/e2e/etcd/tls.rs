//! Tests the etcd profile against a member that requires TLS and a client certificate.

use std::fs;
use std::process::Stdio;
use std::time::Duration;

use aegis_updates_host_database::http::{Connection, Http};
use aegis_updates_server::config::Config;
use aegis_updates_testbed::ports::Port;
use aegis_updates_testbed::stage::WAIT_TIMEOUT;
use aegis_updates_testbed::support::wait::wait_for;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};

use super::{PROFILE, releases};

pub fn authority() -> CertifiedIssuer<'static, KeyPair> {
    let mut authority = CertificateParams::default();
    authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    authority
        .distinguished_name
        .push(DnType::CommonName, "authority");
    CertifiedIssuer::self_signed(authority, KeyPair::generate().unwrap()).unwrap()
}

/// Returns a certificate for `host` and its key, as PEM.
pub fn issue(authority: &CertifiedIssuer<'_, KeyPair>, host: &str) -> String {
    let key = KeyPair::generate().unwrap();
    let certificate = CertificateParams::new([host.to_owned()])
        .unwrap()
        .signed_by(&key, authority)
        .unwrap();
    certificate.pem() + &key.serialize_pem()
}

#[tokio::test]
#[ignore = "needs two versions of etcd: cargo xtask test --real"]
async fn probes_work_with_the_ca_and_a_client_certificate_and_fail_without() {
    let [_, new] = releases();
    let directory = tempfile::tempdir().unwrap();
    let [ca_file, identity] = ["ca.pem", "identity.pem"].map(|name| directory.path().join(name));
    let authority = authority();
    fs::write(&ca_file, authority.pem()).unwrap();
    fs::write(&identity, issue(&authority, "127.0.0.1")).unwrap();

    let [client, peer] = [(); 2].map(|()| Port::lease().unwrap());
    let url = format!("https://{}", client.address());
    let arguments = format!(
        "--listen-client-urls {url} --advertise-client-urls {url} --listen-peer-urls http://{} --client-cert-auth \
         --trusted-ca-file ca.pem --cert-file identity.pem --key-file identity.pem",
        peer.address()
    );
    let mut command = tokio::process::Command::new(&new.path);
    command
        .args(arguments.split(' '))
        .current_dir(&directory)
        .stderr(Stdio::null());
    let _etcd = command.kill_on_drop(true).spawn().unwrap();

    let config: Config = toml::from_str(&PROFILE.replace("http://192.0.2.1:2379", &url)).unwrap();
    let adapter = |ca_file, client_certificate| {
        let mut settings = config.database.http.clone().unwrap();
        settings.client_certificate = client_certificate;
        Http::new(
            settings,
            Connection {
                timeout: Duration::from_secs(5),
                ca_file,
                address: client.address(),
                ..Default::default()
            },
        )
    };
    let trusted = adapter(Some(ca_file.clone()), Some(identity.clone())).unwrap();
    wait_for(WAIT_TIMEOUT, "the member leads", async || {
        let replication = trusted.probe(&[], WAIT_TIMEOUT).await.replication?;
        (replication.is_leader && replication.caught_up.is_ok()).then_some(())
    })
    .await;
    let health = trusted.health().await;
    assert_eq!((health.healthy, health.version), (true, Some(new.version)));

    // Neither a half-written file nor one that the member does not know yet replaces a working one.
    let stranger = self::authority();
    let own = directory.path().join("client.pem");
    let trust = directory.path().join("trust.pem");
    fs::copy(&identity, &own).unwrap();
    fs::write(&trust, authority.pem()).unwrap();
    let connect = || adapter(Some(trust.clone()), Some(own.clone())).unwrap();
    for (file, wrong, right) in [
        (
            &own,
            issue(&stranger, "127.0.0.1"),
            issue(&authority, "127.0.0.1"),
        ),
        (&trust, stranger.pem(), authority.pem()),
    ] {
        let running = connect();
        for content in [&wrong[..100], &wrong] {
            fs::write(file, content).unwrap();
            assert_eq!(running.health().await.detail, "healthy");
        }
        let restarted = connect();
        // The member's alert races with its reset of the connection.
        for _ in 0..30 {
            let probe = restarted.probe(&[], WAIT_TIMEOUT).await;
            let names_file = probe.health.detail.contains(file.to_str().unwrap());
            assert!(probe.is_access_refused && names_file, "{probe:?}");
        }
        fs::write(file, right).unwrap();
        assert_eq!(restarted.health().await.detail, "healthy");
    }

    let anonymous = adapter(Some(ca_file.clone()), None).unwrap();
    assert!(!anonymous.health().await.healthy);
    let probe = anonymous.probe(&[], WAIT_TIMEOUT).await;
    assert!(probe.replication.unwrap().caught_up.is_err());
    let error = adapter(Some(ca_file.clone()), Some(ca_file)).unwrap_err();
    assert!(error.to_string().contains("no PEM private key"), "{error}");
}
