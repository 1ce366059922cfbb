//! The current build must keep every command, configuration key, HTTP route, output field, exit code
//! and metric of the previous release, unless the changelog names it.
//! See `docs/internals/released-builds.md`.
//!
//! Each test lists one kind of interface as a `Manifest`, from the source or from a real daemon
//! (`Host`). It compares that with the manifests recorded in `released/`. The ignored test `record`
//! replaces those.

#![expect(
    clippy::disallowed_methods,
    reason = "these tests are synchronous and drive real processes"
)]

mod changelog;
mod cli;
mod comparison;
mod config;
mod defaults;
mod doctor;
mod failures;
mod host;
mod linking;
mod manifest;
mod name_output;
mod names;
mod openapi;
mod ownership;
mod scenario;
mod status_words;

use aegis_updates_cli::Cli;
use clap::CommandFactory as _;
use comparison::assert_compatible;
use host::Host;
use manifest::Manifest;
use serde_json::Value;

#[test]
fn commands_flags_and_names_are_kept() {
    assert_compatible(&source_manifests());
}

#[test]
fn short_version_flag_prints_one_line() {
    let output = host::command().arg("-V").output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let line = concat!("aegis-updates ", env!("CARGO_PKG_VERSION"), "\n");
    assert_eq!(String::from_utf8_lossy(&output.stdout), line);
}

#[test]
fn version_flag_prints_version_first_and_stored_format_last() {
    let output = std::process::Command::new(env!("CARGO_BIN_EXE_aegis-updates"))
        .arg("--version")
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    let text = String::from_utf8(output.stdout).unwrap();
    let first = concat!("aegis-updates ", env!("CARGO_PKG_VERSION"), "\n");
    assert!(text.starts_with(first), "{text}");
    let format = aegis_updates_model::base::format::CURRENT;
    let last = format!("\nstored format {format}\n");
    assert!(text.ends_with(&last), "{text}");
}

#[test]
fn configuration_keys_are_kept() {
    assert_compatible(&[("config", config::manifest())]);
}

#[test]
fn daemon_starts_if_the_log_filter_names_a_missing_module() {
    let mut host = Host::new("db1");
    let filter = r#"log.filter = "info,aegis_updates::agent::driver=debug""#;
    let config = host.read("config.toml");
    host.write("config.toml", &format!("{filter}\n{config}"));
    host.start();
}

#[test]
fn configuration_defaults_are_kept() {
    assert_compatible(&[("defaults", defaults::manifest())]);
}

#[test]
fn doctor_keeps_its_exit_codes() {
    assert_compatible(&[("doctor", doctor::manifest())]);
}

#[test]
fn routes_fields_and_error_codes_are_kept() {
    assert_compatible(&api_manifests());
}

#[test]
fn output_exit_codes_and_metrics_are_kept() {
    assert_compatible(&scenario::observe());
}

/// A lower count fails a node only if its clients were shut out, which takes a firewall rule.
#[test]
#[ignore = "needs root and nft: cargo xtask test --real"]
fn failed_rolls_keep_their_exit_codes_and_classes() {
    assert_compatible(&[("failures", failures::manifest())]);
}

#[test]
#[ignore = "with RECORD=1, replaces the released manifests"]
fn record() {
    std::env::var_os("RECORD").expect("set RECORD=1 to record this build as a release");
    let mut manifests = scenario::observe();
    manifests.extend(api_manifests());
    manifests.push(("config", config::manifest()));
    manifests.push(("defaults", defaults::manifest()));
    manifests.push(("doctor", doctor::manifest()));
    manifests.push(("failures", failures::manifest()));
    manifests.extend(source_manifests());
    // Once the manifests are replaced, no test can find a break that the changelog omits.
    assert_compatible(&manifests);
    manifest::record(&manifests);
}

/// Returns the manifests that come from this checkout, not from the binary.
fn source_manifests() -> [(&'static str, Manifest); 3] {
    [
        ("cli", cli::manifest(&Cli::command())),
        ("facts", names::journal_facts()),
        ("names", names::literals()),
    ]
}

/// Returns the manifests of the HTTP API, from the OpenAPI document of a running daemon.
fn api_manifests() -> [(&'static str, Manifest); 2] {
    let mut host = Host::new("db1");
    host.start();
    let document = openapi_document(&host);
    [
        ("http", openapi::routes(&document)),
        ("errors", openapi::error_codes(&document)),
    ]
}

fn openapi_document(host: &Host) -> Value {
    serde_json::from_str(&host.request("GET", "/openapi.json", "").1).unwrap()
}
