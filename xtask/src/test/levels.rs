//! Selects the tests of a level. All levels use the same build.

/// Which of the tests without `#[ignore]` run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Level {
    /// Those that any user can run on a standard Debian installation.
    Basic,
    /// All of them.
    Real,
}

/// The tests that only `--real` runs, as (binary, regular expression for the test's name).
const REAL_TESTS: &[(&str, &str)] = &[
    // Databases, balancers and process managers.
    ("e2e", "^(real_aegis|etcd|balancers)::"),
    ("e2e", "^rounds::data::fixed_seeds"),
    ("host", "^managers::(pm2|systemd)_"),
    ("host", "^managers::shipped_(configurations|systemd_unit)"),
    // Prometheus, Alertmanager and the browser.
    ("docs", "^alerts::alerts_fire"),
    ("e2e", "^(monitoring|web_console|web_page)::"),
    ("e2e", "^notification_receivers::alertmanager"),
    // Root, for mounts, namespaces and other users' files.
    ("aegis_updates_host", "in_other_mount_namespaces$"),
    ("crash", "^(full_disk|member_disk)::"),
    ("e2e", "^failure_classes::each_failure_class"),
    ("e2e", "^namespaces::(cuts$|reachability::)"),
    ("host", "^builtin_supervisor::.*_on_full_disk$"),
    ("host", "^copies::files_that_the_user_cannot_read"),
    ("host", "^host_changes::database_gets_file_limit"),
    ("host", "^host_changes::read_only_directory"),
    ("host", "^swap::swap_preserves_owner"),
    // Root and nftables, to refuse clients during a restart.
    ("aegis_updates_host", "^protection::listener::tests::"),
    ("e2e", "^(data_loss|data_rollback|findings)::"),
    // A file system that counts inodes.
    ("aegis_updates_host", "::inodes_are_checked"),
    // strace and libfaketime.
    ("compat", "^(open|interrupted_migration)::"),
    ("compat", "^newer_format::(daemon_rejects|marker_and_store)"),
    ("crash", "^(syscalls::|swap_order::swap_is_durable)"),
    ("e2e", "^membership::cluster_restarts_after_400_days"),
    // Python packages, age and compressors.
    ("e2e", "^administration::backup_restores_state"),
    ("fuzz", "^schema::"),
    ("host", "^interop::|_with_securesystemslib$"),
    ("host", "^repository_lifetime::plain_and_delegated_targets"),
    ("host", "^release_formats::every_archive_form"),
];

impl Level {
    /// Returns the nextest filter. Nextest intersects it with the profile's default filter.
    pub fn filter(self) -> String {
        match self {
            Self::Real => "all()".to_owned(),
            Self::Basic => {
                let sets: Vec<_> = REAL_TESTS
                    .iter()
                    .map(|(binary, name)| format!("(binary({binary}) & test(/{name}/))"))
                    .collect();
                format!("not ({})", sets.join(" | "))
            }
        }
    }
}
