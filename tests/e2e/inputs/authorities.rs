//! Tests rotations to certificate authorities (CAs) that OpenSSL created.

use aegis_updates_testbed::stage;
use aegis_updates_testbed::support::prerequisites::require_program;

use super::run_cases;

/// `rotate SUBJECT DAYS` creates a CA for `ca.key` and waits until the cluster uses it. OpenSSL
/// then verifies the member's certificate, which must expire together with the CA.
const ROTATE: &str = r#"
tls=$(dirname "$(find "$(dirname "$CONFIG")" -name member.pem)")
is_rotated() { cmp ca.crt $tls/ca.pem && au cluster show > shown && ! grep -i rotation shown; }
expiry() { openssl x509 -noout -enddate -in "$1"; }
rotate() {
    openssl req -x509 -new -key ca.key -multivalue-rdn -subj "$1" -days $2 -out ca.crt
    cat ca.crt ca.key > both.pem
    au cluster rotate-ca --ca-certificate ${3:-ca.crt} --ca-key ${3:-ca.key}
    within 60 is_rotated
    openssl verify -CAfile ca.crt $tls/member.pem
    [ "$(expiry ca.crt)" = "$(expiry $tls/member.pem)" ]
}
"#;

#[tokio::test(flavor = "multi_thread")]
async fn cluster_rotates_to_openssl_authorities() {
    require_program("openssl");
    let cases = [
        (
            "EC parameters and repeated attributes",
            "openssl ecparam -genkey -name prime256v1 -out ca.key
            rotate /DC=com/DC=example/OU=a+OU=b/CN=company 20",
        ),
        (
            "renewal with the same name and key, from one file",
            "rotate /DC=com/DC=example/OU=a+OU=b/CN=company 365 both.pem",
        ),
        (
            "encrypted key",
            "openssl pkey -in ca.key -aes256 -passout pass:secret -out locked.key
            says 'is encrypted' au cluster rotate-ca --ca-certificate ca.crt --ca-key locked.key",
        ),
    ];
    let cluster = stage::cluster().await;
    stage::observe(&cluster).await;
    for (name, script) in cases {
        run_cases(&cluster, &[(name, &format!("{ROTATE}{script}"))]).await;
    }
}
