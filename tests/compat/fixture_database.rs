//! A minimal stand-in for a database, used in the compatibility fixtures.
//!
//! Stored state names binaries by digest, so a fixture must contain the binaries that it was
//! recorded with. The database that the other tests use is too large for that. This program only
//! serves a health endpoint at the address in its first argument.
//!
//! A release is this executable followed by a line with its version. A version that ends in `-bad`
//! never becomes healthy.

use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::{TcpListener, TcpStream};

fn main() -> io::Result<()> {
    let address = std::env::args().nth(1).unwrap_or_default();
    // The daemon runs a new binary with `--help` to check that it is executable.
    if address == "--help" {
        return Ok(());
    }
    let executable = std::fs::read("/proc/self/exe")?;
    let last_line = executable.rsplit(|byte| *byte == b'\n').next();
    let version = String::from_utf8_lossy(last_line.unwrap_or_default()).into_owned();
    for stream in TcpListener::bind(address)?.incoming().flatten() {
        let version = version.clone();
        std::thread::spawn(move || respond(&stream, &version));
    }
    Ok(())
}

fn respond(mut stream: &TcpStream, version: &str) -> io::Result<()> {
    // Skip the request's headers. Every request gets the health response.
    for header in BufReader::new(stream).lines() {
        if header?.is_empty() {
            break;
        }
    }
    let status = if version.ends_with("-bad") { 503 } else { 200 };
    let body = format!(r#"{{"version":"{version}"}}"#);
    let length = body.len();
    let response = format!(
        "HTTP/1.1 {status} -\r\nconnection: close\r\ncontent-length: {length}\r\n\r\n{body}"
    );
    stream.write_all(response.as_bytes())
}
