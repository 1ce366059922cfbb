//! What the integration tests share: waiting, ports, releases, reference nodes, a hostile origin.
//! Nothing here knows the product; a test of a product part brings its own helpers.

pub mod browser;
pub mod http;
pub mod node;
pub mod origin;
pub mod ports;
pub mod release;
pub mod strace;
pub mod wait;

/// Returns `target/PROFILE`, which holds the binaries that were built with the running test.
pub fn profile_directory() -> std::path::PathBuf {
    let test = std::env::current_exe().expect("the test binary has a path");
    test.ancestors()
        .nth(2)
        .expect("it is in target/PROFILE/deps")
        .to_owned()
}
