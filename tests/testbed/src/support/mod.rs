//! Helpers that the integration tests share: polling, ports, HTTP requests, reference nodes and
//! their releases, a faulty download server, a browser and `strace`.
//!
//! Nothing here depends on the product's code. Helpers for a particular component belong with its
//! tests.

pub mod browser;
pub mod daemon;
pub mod http;
pub mod node;
pub mod origin;
pub mod own_process;
pub mod paced_clock;
pub mod ports;
pub mod prerequisites;
pub mod programs;
pub mod release;
pub mod strace;
pub mod wait;

/// Returns `target/PROFILE`, which holds the binaries that were built with the running test.
pub fn profile_directory() -> std::path::PathBuf {
    let test = std::env::current_exe().expect("the test binary has a path");
    test.ancestors()
        .find(|directory| directory.ends_with("build"))
        .and_then(std::path::Path::parent)
        .expect("the test binary is under target/PROFILE/build")
        .to_owned()
}
