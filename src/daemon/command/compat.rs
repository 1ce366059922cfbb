//! Compatibility with earlier releases: library entry points whose commands have since gained
//! options, and old log targets in `log.filter`.

use std::path::Path;

use aegis_updates_cli::{Exit, Globals};

/// Runs `cluster init` with a newly generated CA.
pub fn init(path: &Path, globals: &Globals) -> Exit {
    super::bootstrap::init(path, None, None, globals)
}

/// Runs `run-database` without `--detach` or `--foreground`.
pub async fn run_database(path: &Path) -> Exit {
    super::run_supervisor(path, false, false).await
}

/// Log targets of earlier releases, and the modules that now hold that code. Applied in order.
const LOG_TARGETS: [(&str, &str); 20] = [
    (
        "aegis_updates::agent::machine",
        "aegis_updates_node::host_machine",
    ),
    ("aegis_updates::agent", "aegis_updates_host"),
    ("aegis_updates::client", "aegis_updates_api::client"),
    ("aegis_updates::config", "aegis_updates_server::config"),
    ("aegis_updates::control", "aegis_updates_server::control"),
    ("aegis_updates::daemon", "aegis_updates_server::daemon"),
    ("aegis_updates::http", "aegis_updates_server::http"),
    (
        "aegis_updates_host::background",
        "aegis_updates_host::system::background",
    ),
    (
        "aegis_updates_host::driver",
        "aegis_updates_host::agent::driver",
    ),
    (
        "aegis_updates_host::mirrored",
        "aegis_updates_host::storage::mirrored",
    ),
    (
        "aegis_updates_host::readiness",
        "aegis_updates_host::availability::readiness",
    ),
    (
        "aegis_updates_host::adapter",
        "aegis_updates_host_database::adapter",
    ),
    (
        "aegis_updates_host::binary",
        "aegis_updates_host_release::binary",
    ),
    (
        "aegis_updates_host::copies",
        "aegis_updates_host_database::copies",
    ),
    (
        "aegis_updates_host::installation",
        "aegis_updates_host_os::installation",
    ),
    ("aegis_updates_host::process", "aegis_updates_host_managers"),
    (
        "aegis_updates_host::storage",
        "aegis_updates_host_os::storage",
    ),
    (
        "aegis_updates_host::system",
        "aegis_updates_host_os::system",
    ),
    (
        "aegis_updates_host::trust",
        "aegis_updates_host_release::trust",
    ),
    (
        "aegis_updates_raft::member::pulse",
        "aegis_updates_raft::member::election_driver",
    ),
];

/// Translates the old targets in a `log.filter`, so that an existing configuration still selects the same logs.
pub(super) fn log_filter(filter: &str) -> String {
    let translate = |filter: String, (old, new): &(&str, &str)| filter.replace(old, new);
    LOG_TARGETS.iter().fold(filter.to_owned(), translate)
}

#[cfg(test)]
mod tests {
    use super::log_filter;

    #[test]
    fn old_log_targets_select_the_new_crates() {
        assert_eq!(
            log_filter("info,aegis_updates::agent::driver=debug,aegis_updates=warn"),
            "info,aegis_updates_host::agent::driver=debug,aegis_updates=warn"
        );
        assert_eq!(
            log_filter(
                "aegis_updates::agent::mirrored=debug,aegis_updates_host::process::external=off"
            ),
            "aegis_updates_host_os::storage::mirrored=debug,aegis_updates_host_managers::external=off"
        );
    }
}
