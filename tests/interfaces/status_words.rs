//! Records the first word that the `status` command prints for each verdict, the API's one-word
//! summary of the cluster's condition. Scripts may depend on that word. The result is a `Manifest`,
//! a list of interface items that is compared between releases.
//!
//! A real cluster is slow to bring into each state, so a stub server returns a real summary with
//! the verdict replaced.

use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::net::UnixListener;

use serde_json::Value;

use crate::host::Host;
use crate::manifest::Manifest;
use crate::openapi;

pub fn observe(host: &Host) -> Manifest {
    let mut manifest = Manifest::default();
    let (_, summary) = host.request("GET", "/api/v1/updates/summary", "");
    let mut summary: Value = serde_json::from_str(&summary).unwrap();
    let mut routes = openapi::routes(&crate::openapi_document(host));
    let properties = routes.item("GET summary response.verdict").iter();
    // A manifest lists each allowed value of an enum as `=VALUE`.
    for verdict in properties.filter_map(|property| property.strip_prefix('=')) {
        summary["verdict"] = verdict.into();
        let listener = UnixListener::bind(host.path(verdict)).unwrap();
        let body = summary.to_string();
        std::thread::spawn(move || respond_once(&listener, &body));
        let output = host.run(&format!(
            "status --endpoint unix:{}",
            host.path(verdict).display()
        ));
        let text = String::from_utf8_lossy(&output.stdout);
        let word = text.split_whitespace().next().map(str::to_owned);
        manifest.item(verdict).extend(word);
    }
    manifest
}

fn respond_once(listener: &UnixListener, body: &str) {
    let (mut stream, _) = listener.accept().unwrap();
    let head = BufReader::new(&stream).lines().map_while(Result::ok);
    head.take_while(|line| !line.is_empty()).for_each(drop);
    let length = body.len();
    write!(
        stream,
        "HTTP/1.1 200 OK\r\nContent-Length: {length}\r\n\r\n{body}"
    )
    .unwrap();
}
