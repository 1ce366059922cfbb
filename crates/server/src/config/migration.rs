//! Converts a configuration that an earlier release accepted and the current checks would reject.
//!
//! `load` applies it once. The file is never rewritten, a configuration that passes the checks is
//! never changed, and an explicit value is never replaced.

use aegis_updates_model::base::duration::Millis;

use super::defaults::has_valid_timing;
use super::{Config, Profile};

/// The `lan` Raft profile of 0.1.0 was faster. Applies its values if the file's own timing is valid
/// only with them.
pub(super) fn migrate(config: Config) -> Config {
    if config.raft.profile != Profile::Lan || has_valid_timing(&config) {
        return config;
    }
    let mut faster = config.clone();
    faster.raft.heartbeat.get_or_insert(Millis(50));
    faster.raft.election_min.get_or_insert(Millis(150));
    faster.raft.election_max.get_or_insert(Millis(300));
    if has_valid_timing(&faster) {
        faster
    } else {
        config
    }
}

#[cfg(test)]
mod tests {
    use crate::config::check::check;
    use crate::config::load::parse;

    const MINIMAL: &str = r#"
        node.name = "db1"
        database.address = "http://127.0.0.1:9090"
        database.install_path = "/opt/db/server"
    "#;

    #[test]
    fn faster_timing_applies_only_if_it_makes_the_file_valid() {
        for (setting, timing, is_valid) in [
            ("cluster.quorum_loss_grace = '2s'", [50, 150, 300], true),
            ("raft.election_max = '400ms'", [50, 150, 400], true),
            ("raft.election_min = '200ms'", [50, 200, 300], true),
            ("cluster.quorum_loss_grace = '10s'", [200, 500, 1_000], true),
            ("cluster.quorum_loss_grace = '1s'", [200, 500, 1_000], false),
        ] {
            // `parse` reads the file in another way if a variable overrides a key.
            let variable = ("AEGIS_UPDATES_NODE__NAME".to_owned(), "db2".to_owned());
            for variables in [None, Some(variable)] {
                let config = parse(&format!("{MINIMAL}{setting}"), "test", variables).unwrap();
                let (heartbeat, min, max) = config.raft.timing();
                assert_eq!([heartbeat.0, min.0, max.0], timing, "{setting}");
                assert_eq!(check(&config).is_empty(), is_valid, "{setting}");
            }
        }
    }
}
