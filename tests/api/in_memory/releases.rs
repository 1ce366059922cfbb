//! Tests how the API resolves a release from a partial request, and tests uploads and quarantine.
//!
//! The digest may be omitted if a `SHA256SUMS` file is published beside the binary. The URL may be
//! omitted if the cluster already knows one.

use aegis_updates_core::access::principal::Role;
use aegis_updates_core::base::digest::Digest;
use serde_json::{Value, json};

use super::Face;

const URL: &str = "https://ok.example/server-1.2.0";

async fn created(face: &Face, mut body: Value) -> (u16, Value) {
    body["strategy"] = json!({ "allow_downtime": true });
    let told = face.admin("POST", "/plan", &body).await;
    (told.status.as_u16(), told.body)
}

fn digest(url: &str) -> Value {
    json!(Digest::of(url.as_bytes()).to_string())
}

#[tokio::test]
async fn a_url_alone_takes_the_published_digest() {
    let face = Face::new();
    let (status, body) = created(&face, json!({ "version": "1.2.0", "binary_url": URL })).await;
    assert_eq!(
        (status, &body["plan"]["sha256"]),
        (201, &digest(URL)),
        "{body}"
    );

    let nameless = json!({ "version": "1.2.0", "binary_url": "https://ok.example/unsigned" });
    let (status, body) = created(&face, nameless).await;
    assert_eq!(
        (status, &body["code"]),
        (422, &json!("no_digest")),
        "{body}"
    );
    assert!(
        body["remedy"].as_str().unwrap().contains("--sha256"),
        "{body}"
    );
}

#[tokio::test]
async fn a_version_alone_comes_from_the_release_source() {
    let face = Face::new();
    let (status, body) = created(&face, json!({ "version": "1.2.0" })).await;
    assert_eq!((status, &body["code"]), (422, &json!("unknown_release")));

    let sources = [
        ("https://elsewhere.example/{version}", 422),
        ("https://ok.example/server", 422),
        ("https://ok.example/server-{version}", 200),
    ];
    for (source, status) in sources {
        let body = json!({ "release_source": source });
        let told = face.admin("POST", "/cluster/settings", &body).await;
        assert_eq!(told.status, status, "{source}: {}", told.body);
    }
    let (status, body) = created(&face, json!({ "version": "v1.2.0" })).await;
    assert_eq!(
        (status, &body["plan"]["binary_url"]),
        (201, &json!(URL)),
        "{body}"
    );
    assert_eq!(body["plan"]["sha256"], digest(URL));

    // An earlier plan's release takes precedence over the release source, unless the request gives
    // another digest.
    let other = json!({ "version": "1.2.0", "sha256": "0".repeat(64) });
    let (status, body) = created(&face, other).await;
    assert_eq!(
        (status, &body["plan"]["sha256"]),
        (201, &json!("0".repeat(64)))
    );
}

#[tokio::test]
async fn with_a_trusted_repository_only_what_it_signed_is_rolled() {
    let face = Face::new();
    let read = async |path| face.ask(Some(Role::Viewer), "GET", path, "").await;
    let told = read("/releases").await;
    assert_eq!(
        (told.status.as_u16(), &told.body["url"]),
        (200, &json!(null))
    );
    for (url, lax) in [
        ("https://ok.example/signed", false),
        ("https://ok.example/lax", true),
    ] {
        let trust = json!({ "url": url, "root": "{}" });
        assert_eq!(face.admin("POST", "/roots", &trust).await.status, 200);

        let (status, body) = created(&face, json!({ "version": "1.2.0" })).await;
        let from = json!(format!("{url}/targets/1.2.0"));
        assert_eq!(
            (status, &body["plan"]["binary_url"]),
            (201, &from),
            "{body}"
        );
        assert_eq!(body["plan"]["sha256"], digest("1.2.0"));

        let revoked = created(&face, json!({ "version": "1.3.0" })).await.1;
        assert!(
            revoked["error"].as_str().unwrap().contains("loses writes"),
            "{revoked}"
        );
        let absent = created(&face, json!({ "version": "1.4.0" })).await;
        assert_eq!(
            (absent.0, &absent.1["code"]),
            (422, &json!("release_refused"))
        );
        // An unsigned release is accepted only if the host's own configuration allows it.
        let unsigned = json!({ "version": "1.4.0", "binary_url": URL });
        let (status, _) = created(&face, unsigned).await;
        assert_eq!(status, if lax { 201 } else { 422 });
    }
    let listed = read("/releases").await.body;
    assert_eq!(listed["releases"][1]["not_for_us"], json!(null), "{listed}");
}

#[tokio::test]
async fn a_release_is_named_by_version_or_digest_when_it_goes_into_quarantine() {
    let face = Face::new();
    let (_, body) = created(&face, json!({ "version": "1.2.0", "binary_url": URL })).await;
    let sha256 = body["plan"]["sha256"].as_str().unwrap().to_owned();
    let said = async |method: &str, path: &str| {
        let why = Some(("x-reason", "it smells"));
        let role = Some(Role::Operator);
        face.with(role, method, path, "", why).await
    };
    let asked = face.admin("POST", "/quarantine/v1.2.0", &json!({})).await;
    assert_eq!(asked.body["code"], "reason_required");
    let put = said("POST", "/quarantine/v1.2.0").await;
    assert_eq!(put.status, 200, "{}", put.body);
    let listed = face
        .ask(Some(Role::Viewer), "GET", "/quarantine", "")
        .await
        .body;
    assert_eq!(listed["releases"][0]["sha256"], json!(sha256));
    let told = listed["releases"][0]["why"].as_str().unwrap();
    assert!(told.ends_with("it smells"), "{told}");
    let path = format!("/quarantine/{sha256}");
    let lifted = said("DELETE", &path).await;
    assert_eq!(lifted.status, 200, "{}", lifted.body);
    let unknown = said("POST", "/quarantine/9.9.9").await;
    assert_eq!(unknown.body["code"], "unknown_release");
}

#[tokio::test]
async fn a_program_is_taken_as_it_arrives_if_it_is_what_it_is_said_to_be() {
    let face = Face::new();
    let program = "a program".repeat(100_000);
    let put = async |role, digest: Digest| {
        let path = format!("/artifacts/{digest}");
        face.ask(Some(role), "PUT", &path, &program).await
    };
    let digest = Digest::of(program.as_bytes());
    let taken = put(Role::Operator, digest).await;
    assert_eq!(
        (taken.status.as_u16(), &taken.body["binary_url"]),
        (200, &json!("upload://node-1"))
    );
    let other = put(Role::Operator, Digest::of(b"other")).await;
    assert_eq!(
        (other.status.as_u16(), &other.body["code"]),
        (422, &json!("artifact_refused"))
    );
    assert_eq!(put(Role::Viewer, digest).await.status.as_u16(), 403);
}

#[tokio::test]
async fn a_version_means_what_was_uploaded_or_rolled_last() {
    let face = Face::new();
    let upload = async |program: &str| {
        let digest = Digest::of(program.as_bytes());
        let path = format!("/artifacts/{digest}?version=v1.1.0");
        let taken = face.ask(Some(Role::Operator), "PUT", &path, program).await;
        assert_eq!(taken.status, 200, "{}", taken.body);
        json!(digest)
    };
    let meant = async || {
        let body = json!({ "version": "1.1.0", "strategy": { "allow_downtime": true } });
        let made = face.admin("POST", "/plan", &body).await;
        assert_eq!(made.status, 201, "{}", made.body);
        made.body["plan"]["sha256"].clone()
    };
    let first = upload("a program").await;
    assert_eq!(meant().await, first);
    face.admin("POST", "/plan", &super::plan_body()).await;
    assert_eq!(meant().await, super::plan_body()["sha256"]);
    let second = upload("the program, mended").await;
    assert_eq!(meant().await, second);
}
