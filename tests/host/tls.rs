//! Tests which certificates the agent's HTTPS clients trust.

use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use aegis_updates_http_client::{TlsTrust, TrustedCertificates, builder, root_cause};
use aegis_updates_server::testing::Certificate;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;

/// Creates a certificate and its key with `openssl`. It is self-signed unless the extra arguments
/// name a CA.
pub fn create_certificate(
    directory: &Path,
    name: &str,
    extra_arguments: &[&str],
) -> (std::path::PathBuf, std::path::PathBuf) {
    let (pem, key) = (directory.join(format!("{name}.pem")), directory.join(name));
    let output = Command::new("openssl")
        .args([
            "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=db", "-out",
        ])
        .arg(&pem)
        .arg("-keyout")
        .arg(&key)
        .args(extra_arguments)
        .output();
    assert!(output.unwrap().status.success());
    (pem, key)
}

/// Uses a typical self-signed certificate, which has no subject alternative name to match.
#[tokio::test]
async fn only_the_configured_self_signed_certificate_is_trusted() {
    let directory = tempfile::tempdir().unwrap();
    let (pem, key) = create_certificate(directory.path(), "own", &[]);
    let (other, _) = create_certificate(directory.path(), "other", &[]);
    let acceptor = Certificate::read(&pem, &key).unwrap().acceptor().unwrap();
    let listener = Arc::new(TcpListener::bind("127.0.0.1:0").await.unwrap());
    let url = format!("https://{}/", listener.local_addr().unwrap());
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            if let Ok(mut stream) = acceptor.accept(stream).await {
                let _ = stream.read(&mut [0; 1024]).await;
                let _ = stream.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").await;
            }
        }
    });
    let get_trusting = async |path: &Path| {
        let trusted = TrustedCertificates::from_pem(&std::fs::read(path).unwrap(), None).unwrap();
        let client = builder(TlsTrust::Custom(trusted)).build().unwrap();
        client.get(&url).send().await
    };
    assert_eq!(get_trusting(&pem).await.unwrap().status(), 204);
    let error = get_trusting(&other).await.unwrap_err();
    assert!(root_cause(&error).contains("certificate"), "{error:?}");
}
