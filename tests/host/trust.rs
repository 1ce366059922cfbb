//! Tests which certificates the agent's HTTPS clients trust.

use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use aegis_updates_http_client::{Named, Trust, builder, cause};
use aegis_updates_server::http::transport::certificate::Certificate;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;

/// Creates a certificate and its key with `openssl`. It is self-signed unless the extra arguments
/// name a CA.
pub fn make(
    directory: &Path,
    name: &str,
    more: &[&str],
) -> (std::path::PathBuf, std::path::PathBuf) {
    let (pem, key) = (directory.join(format!("{name}.pem")), directory.join(name));
    let made = Command::new("openssl")
        .args([
            "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=db", "-out",
        ])
        .arg(&pem)
        .arg("-keyout")
        .arg(&key)
        .args(more)
        .output();
    assert!(made.unwrap().status.success());
    (pem, key)
}

/// Uses a typical self-signed certificate, which has no subject alternative name to match.
#[tokio::test]
async fn self_signed_a_named_certificate_is_trusted_as_exactly_that_one() {
    let directory = tempfile::tempdir().unwrap();
    let (pem, key) = make(directory.path(), "own", &[]);
    let (other, _) = make(directory.path(), "other", &[]);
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
    let ask = async |path: &Path| {
        let named = Named::read(&std::fs::read(path).unwrap(), None).unwrap();
        let client = builder(Trust::Named(named)).build().unwrap();
        client.get(&url).send().await
    };
    assert_eq!(ask(&pem).await.unwrap().status(), 204);
    let refused = ask(&other).await.unwrap_err();
    assert!(cause(&refused).contains("certificate"), "{refused:?}");
}
