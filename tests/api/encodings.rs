//! Tests that files and request bodies give the same result as Windows tools save them.

use aegis_updates_model::access::principal::Role;
use aegis_updates_testbed::in_process::fixtures::secret_of;
use aegis_updates_testbed::in_process::rig::Rig;
use aegis_updates_testbed::support::programs::assert_contains;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::cli::Operator;

const WRONG_ENCODING: &str = "line 1 is not UTF-8";

fn utf16(text: &str, to_bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
    text.encode_utf16().flat_map(to_bytes).collect()
}

/// Returns `text` with CRLF line endings in each supported encoding, and with blank lines.
fn saved_forms(text: &str) -> [Vec<u8>; 5] {
    let crlf = text.replace('\n', "\r\n");
    let marked = format!("\u{feff}{crlf}");
    [
        format!("\r\n{crlf}\r\n").into_bytes(),
        crlf.into_bytes(),
        utf16(&marked, u16::to_le_bytes),
        utf16(&marked, u16::to_be_bytes),
        marked.into_bytes(),
    ]
}

/// Creates a token with a raw body, and returns the whole response.
async fn post_token(rig: &Rig, body: &[u8]) -> String {
    let head = format!(
        "POST {}/tokens HTTP/1.1\r\nhost: localhost\r\nauthorization: Bearer {}\r\n\
         content-type: application/json\r\ncontent-length: {}\r\nconnection: close\r\n\r\n",
        aegis_updates_api::PREFIX,
        secret_of(Role::Admin),
        body.len()
    );
    let mut stream = TcpStream::connect(&rig.api).await.unwrap();
    let request = [head.as_bytes(), body].concat();
    stream.write_all(&request).await.unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    response
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn json_body_is_read_in_every_encoding() {
    let rig = Rig::with_nodes(1).await;
    let body = "{\n\"role\": \"viewer\"\n}\n";
    for bytes in saved_forms(body) {
        assert_contains(&post_token(&rig, &bytes).await, &["HTTP/1.1 201"]);
    }
    let unmarked = utf16(body, u16::to_le_bytes);
    assert_contains(&post_token(&rig, &unmarked).await, &[WRONG_ENCODING]);

    // This body is within the limit as UTF-16, and exceeds it as UTF-8.
    let growing = format!("\u{feff}{{\"id\": \"{}\"}}", "\u{20ac}".repeat(400_000));
    let growing = utf16(&growing, u16::to_le_bytes);
    assert_contains(&post_token(&rig, &growing).await, &["HTTP/1.1 413"]);
    rig.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn token_and_contexts_are_read_in_every_encoding() {
    let rig = Rig::with_nodes(1).await;
    let operator = Operator::new(&rig);
    let whoami = ["token", "whoami", "-o", "name"];
    let secret = secret_of(Role::Viewer);
    let marked = format!("\u{feff}{secret}\r");
    let variable = [("AEGIS_UPDATES_TOKEN", marked.as_str())];
    let output = operator.run(&whoami, &variable).await;
    assert_eq!(output.stdout, "token viewer-1\n", "{}", output.stderr);

    let file = operator.write_file("token", "");
    let contexts = format!("current = 'a'\n[contexts.a]\nendpoints = []\ntoken_file = '{file}'\n");
    let tokens = saved_forms(&format!("{secret}\n"));
    for (token, contexts) in tokens.iter().zip(saved_forms(&contexts)) {
        operator.write_file("token", token);
        operator.write_file(".config/aegis-updates/cli.toml", contexts);
        let output = operator.run(&whoami, &[]).await;
        assert_eq!(output.stdout, "token viewer-1\n", "{}", output.stderr);
    }
    operator.write_file("token", utf16(&secret, u16::to_le_bytes));
    assert_contains(&operator.run(&whoami, &[]).await.stderr, &[WRONG_ENCODING]);
    rig.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn journal_export_is_read_in_every_encoding() {
    let rig = Rig::with_nodes(1).await;
    let operator = Operator::new(&rig);
    let secret = secret_of(Role::Viewer);
    let viewer = [("AEGIS_UPDATES_TOKEN", secret.as_str())];
    let export = operator.run(&["journal", "export"], &viewer).await.stdout;
    let file = operator.write_file("export", &export);
    let verify = ["journal", "verify", file.as_str()];
    let clean = operator.run(&verify, &viewer).await;
    assert_eq!(clean.status, 0, "{}", clean.stderr);
    for bytes in saved_forms(&export) {
        operator.write_file("export", bytes);
        let output = operator.run(&verify, &viewer).await;
        assert_eq!(output.status, 0, "{}", output.stderr);
        assert_eq!(output.stdout, clean.stdout);
    }
    operator.write_file("export", utf16(&export, u16::to_le_bytes));
    assert_contains(
        &operator.run(&verify, &viewer).await.stderr,
        &["invalid journal record on line 1"],
    );
    rig.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pasted_signature_reaches_the_cluster() {
    let rig = Rig::with_nodes(1).await;
    let operator = Operator::new(&rig);
    let secret = secret_of(Role::Admin);
    let admin = [("AEGIS_UPDATES_TOKEN", secret.as_str())];
    let replace = async |signature: &str| {
        let command = ["admin", "replace", "admin-1", "--with", "viewer-1"];
        let arguments = [&command[..], &["--yes", "--signature", signature]].concat();
        operator.run(&arguments, &admin).await.stderr
    };
    let clean = replace("AAAABBBB").await;
    for signature in ["AAAABBBB\r", "\u{feff}AAAABBBB", "AAAA\r\nBBBB"] {
        assert_eq!(replace(signature).await, clean);
    }
    assert_contains(&replace("AAAA!").await, &["not valid base64"]);
    rig.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn truncated_file_is_rejected_with_the_cause() {
    let rig = Rig::with_nodes(1).await;
    let operator = Operator::new(&rig);
    for (command, text, cause) in [
        ("token whoami --token-file", "\r\n", "is empty"),
        ("cluster restore", "\u{feff}{\"backup\":{", "EOF while"),
        ("release trust --at file:///r", "{\"signed\":", "EOF while"),
    ] {
        let file = operator.write_file("input", text);
        let arguments: Vec<_> = command.split(' ').chain([file.as_str()]).collect();
        let output = operator.run(&arguments, &[]).await;
        assert_ne!(output.status, 0, "{command}");
        assert_contains(&output.stderr, &[cause]);
    }
    rig.shutdown().await;
}
