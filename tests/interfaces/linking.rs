//! Checks what the binary needs from a host's shared libraries.

use std::process::Command;

use aegis_updates_testbed::stage::updater;

#[test]
#[ignore = "needs the toolchain of Debian 12: cargo xtask test --real"]
fn binary_needs_glibc_2_34_and_no_libstdcxx() {
    let output = Command::new("objdump")
        .arg("--private-headers")
        .arg(updater())
        .output()
        .unwrap();
    let headers = String::from_utf8_lossy(&output.stdout);
    assert!(!headers.contains("libstdc++"), "{headers}");
    let minor_versions = headers
        .split_whitespace()
        .filter_map(|word| word.strip_prefix("GLIBC_2.")?.parse::<u32>().ok());
    assert_eq!(minor_versions.max(), Some(34), "{headers}");
}
