//! Tests how the API resolves a release when a request for an update plan omits its URL or digest.
//! Also tests signed repositories, uploads and quarantine, which blocks a release from being
//! installed. The tests use `TestServer`, the real router on top of an `InMemoryService` that fakes
//! the downloads.
//!
//! The digest may be omitted if a `SHA256SUMS` file is published beside the binary. The URL may be
//! omitted if the cluster already knows one.

use aegis_updates_model::access::principal::Role;
use aegis_updates_model::base::digest::Digest;
use serde_json::{Value, json};

use super::TestServer;

const URL: &str = "https://ok.example/server-1.2.0";

async fn create_plan(server: &TestServer, mut body: Value) -> (u16, Value) {
    body["strategy"] = json!({ "allow_downtime": true });
    let response = server.send_as_admin("POST", "/plan", &body).await;
    (response.status.as_u16(), response.body)
}

/// Returns the digest that `InMemoryService` publishes for a URL or a signed version.
fn digest(url: &str) -> Value {
    json!(Digest::of(url.as_bytes()).to_string())
}

#[tokio::test]
async fn url_without_digest_uses_published_digest() {
    let server = TestServer::new();
    let (status, body) =
        create_plan(&server, json!({ "version": "1.2.0", "binary_url": URL })).await;
    assert_eq!(
        (status, &body["plan"]["sha256"]),
        (201, &digest(URL)),
        "{body}"
    );

    let without_checksum =
        json!({ "version": "1.2.0", "binary_url": "https://ok.example/unsigned" });
    let (status, body) = create_plan(&server, without_checksum).await;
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
async fn version_without_url_uses_release_source() {
    let server = TestServer::new();
    let (status, body) = create_plan(&server, json!({ "version": "1.2.0" })).await;
    assert_eq!((status, &body["code"]), (422, &json!("unknown_release")));

    // The release source is a URL template. It must have an allowed origin and contain `{version}`.
    let sources = [
        ("https://elsewhere.example/{version}", 422),
        ("https://ok.example/server", 422),
        ("https://ok.example/server-{version}", 200),
    ];
    for (source, status) in sources {
        let body = json!({ "release_source": source });
        let response = server
            .send_as_admin("POST", "/cluster/settings", &body)
            .await;
        assert_eq!(response.status, status, "{source}: {}", response.body);
    }
    let (status, body) = create_plan(&server, json!({ "version": "v1.2.0" })).await;
    assert_eq!(
        (status, &body["plan"]["binary_url"]),
        (201, &json!(URL)),
        "{body}"
    );
    assert_eq!(body["plan"]["sha256"], digest(URL));

    // An earlier plan's release takes precedence over the release source, unless the request gives
    // another digest.
    let other = json!({ "version": "1.2.0", "sha256": "0".repeat(64) });
    let (status, body) = create_plan(&server, other).await;
    assert_eq!(
        (status, &body["plan"]["sha256"]),
        (201, &json!("0".repeat(64)))
    );
}

#[tokio::test]
async fn repository_url_may_omit_the_slash_of_its_allowed_origin() {
    let server = TestServer::new();
    let settings = json!({ "url_allow": ["https://ok.example/signed/"] });
    let response = server
        .send_as_admin("POST", "/cluster/settings", &settings)
        .await;
    assert_eq!(response.status, 200, "{}", response.body);
    for (url, is_allowed) in [
        ("https://ok.example/signed", true),
        ("https://ok.example/signed/", true),
        ("https://ok.example/sign", false),
    ] {
        let trust = json!({ "url": url, "root": "{}" });
        let response = server.send_as_admin("POST", "/roots", &trust).await;
        assert_eq!(
            response.status == 200,
            is_allowed,
            "{url}: {}",
            response.body
        );
    }
}

#[tokio::test]
async fn trusted_repository_requires_signed_releases() {
    let server = TestServer::new();
    let read = async |path| server.send(Some(Role::Viewer), "GET", path, "").await;
    let response = read("/releases").await;
    assert_eq!(
        (response.status.as_u16(), &response.body["url"]),
        (200, &json!(null))
    );
    // `InMemoryService` allows unsigned releases only with the second repository.
    for (url, allows_unsigned) in [
        ("https://ok.example/signed", false),
        ("https://ok.example/lax", true),
    ] {
        let trust = json!({ "url": url, "root": "{}" });
        assert_eq!(
            server.send_as_admin("POST", "/roots", &trust).await.status,
            200
        );

        let (status, body) = create_plan(&server, json!({ "version": "1.2.0" })).await;
        let expected_url = json!(format!("{url}/targets/1.2.0"));
        assert_eq!(
            (status, &body["plan"]["binary_url"]),
            (201, &expected_url),
            "{body}"
        );
        assert_eq!(body["plan"]["sha256"], digest("1.2.0"));

        // The fake repository has revoked 1.3.0 and does not contain 1.4.0.
        let revoked = create_plan(&server, json!({ "version": "1.3.0" })).await.1;
        assert!(
            revoked["error"].as_str().unwrap().contains("loses writes"),
            "{revoked}"
        );
        assert!(!revoked.to_string().contains("allow_unsigned"), "{revoked}");
        let absent = create_plan(&server, json!({ "version": "1.4.0" })).await;
        assert_eq!(
            (absent.0, &absent.1["code"]),
            (422, &json!("release_refused"))
        );
        // An unsigned release is accepted only if the host's own configuration allows it.
        let unsigned = json!({ "version": "1.4.0", "binary_url": URL });
        let (status, _) = create_plan(&server, unsigned).await;
        assert_eq!(status, if allows_unsigned { 201 } else { 422 });
    }
    // `not_for_us` would hold the reason why this cluster cannot use the release.
    let listed = read("/releases").await.body;
    assert_eq!(listed["releases"][1]["not_for_us"], json!(null), "{listed}");
}

#[tokio::test]
async fn quarantine_accepts_version_or_digest() {
    let server = TestServer::new();
    let (_, body) = create_plan(&server, json!({ "version": "1.2.0", "binary_url": URL })).await;
    let sha256 = body["plan"]["sha256"].as_str().unwrap().to_owned();
    let send_with_reason = async |method: &str, path: &str| {
        let reason_header = Some(("x-reason", "suspected data loss"));
        let role = Some(Role::Operator);
        server
            .send_with_header(role, method, path, "", reason_header)
            .await
    };
    let without_reason = server
        .send_as_admin("POST", "/quarantine/v1.2.0", &json!({}))
        .await;
    assert_eq!(without_reason.body["code"], "reason_required");
    let quarantined = send_with_reason("POST", "/quarantine/v1.2.0").await;
    assert_eq!(quarantined.status, 200, "{}", quarantined.body);
    let listed = server
        .send(Some(Role::Viewer), "GET", "/quarantine", "")
        .await
        .body;
    assert_eq!(listed["releases"][0]["sha256"], json!(sha256));
    let reason = listed["releases"][0]["why"].as_str().unwrap();
    assert!(reason.ends_with("suspected data loss"), "{reason}");
    let path = format!("/quarantine/{sha256}");
    let lifted = send_with_reason("DELETE", &path).await;
    assert_eq!(lifted.status, 200, "{}", lifted.body);
    let unknown = send_with_reason("POST", "/quarantine/9.9.9").await;
    assert_eq!(unknown.body["code"], "unknown_release");
}

#[tokio::test]
async fn upload_checks_digest_and_role() {
    let server = TestServer::new();
    let binary = "a program".repeat(100_000);
    let put = async |role, digest: Digest| {
        let path = format!("/artifacts/{digest}");
        server.send(Some(role), "PUT", &path, &binary).await
    };
    let digest = Digest::of(binary.as_bytes());
    let uploaded = put(Role::Operator, digest).await;
    assert_eq!(
        (uploaded.status.as_u16(), &uploaded.body["binary_url"]),
        (200, &json!("upload://node-1"))
    );
    let wrong_digest = put(Role::Operator, Digest::of(b"other")).await;
    assert_eq!(
        (wrong_digest.status.as_u16(), &wrong_digest.body["code"]),
        (422, &json!("artifact_refused"))
    );
    assert_eq!(put(Role::Viewer, digest).await.status.as_u16(), 403);
}

#[tokio::test]
async fn version_resolves_to_latest_upload_or_plan() {
    let server = TestServer::new();
    let upload = async |binary: &str| {
        let digest = Digest::of(binary.as_bytes());
        let path = format!("/artifacts/{digest}?version=v1.1.0");
        let uploaded = server
            .send(Some(Role::Operator), "PUT", &path, binary)
            .await;
        assert_eq!(uploaded.status, 200, "{}", uploaded.body);
        json!(digest)
    };
    let resolved_digest = async || {
        let body = json!({ "version": "1.1.0", "strategy": { "allow_downtime": true } });
        let created_plan = server.send_as_admin("POST", "/plan", &body).await;
        assert_eq!(created_plan.status, 201, "{}", created_plan.body);
        created_plan.body["plan"]["sha256"].clone()
    };
    let first = upload("a program").await;
    assert_eq!(resolved_digest().await, first);
    server
        .send_as_admin("POST", "/plan", &super::plan_body())
        .await;
    assert_eq!(resolved_digest().await, super::plan_body()["sha256"]);
    let second = upload("a rebuilt binary").await;
    assert_eq!(resolved_digest().await, second);
}
