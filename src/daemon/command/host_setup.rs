//! Runs `adopt` without `--set-up`, which prepares a host before it joins a cluster.

use std::path::{Path, PathBuf};

use aegis_updates_cli::output::term;
use aegis_updates_cli::output::term::note;
use aegis_updates_cli::{Exit, Globals, output};
use aegis_updates_server::adopt::{AdoptOptions, GeneratedConfig};
use aegis_updates_server::config::{Config, DEFAULT_PATH};
use aegis_updates_server::{DaemonUnit, adopt, config_flag};
use serde_json::json;

use super::login::{self, Mode};
use super::{fail, fail_storage, read};

/// Runs `adopt`, which writes a configuration for each database that is running on this host, and
/// sets up its login.
pub(crate) async fn adopt(options: &AdoptOptions, globals: &Globals) -> Exit {
    let configs = match adopt::adopt(options) {
        Ok(adoption) => adoption.configs,
        Err(message) => return fail(Exit::Refused, message),
    };
    let paths: Vec<_> = configs.iter().map(|config| config.path.clone()).collect();
    let print_result = |changed: bool| {
        output::print_for_programs(
            globals.output,
            &json!({ "changed": changed, "configs": paths }),
        )
    };
    let (adopted, configs): (Vec<_>, Vec<_>) =
        configs.into_iter().partition(|config| config.is_adopted);
    let summaries = configs.iter().flat_map(|config| &config.summary);
    summaries.for_each(|line| note!("{line}"));
    if let Err(exit) = refuse_overwrite(&configs).and_then(|()| configs.iter().try_for_each(write))
    {
        return exit;
    }
    let mut changed = !configs.is_empty();
    for (group, is_new) in [(&configs, true), (&adopted, false)] {
        for config in group {
            changed |= login::set_up(config, Mode::select(globals, is_new), false).await;
        }
    }
    if !changed {
        note!("no change: already adopted");
    }
    print_result(changed);
    if configs.is_empty() {
        return Exit::Reached;
    }
    note!("The database was not changed and is still running.");
    if let Some(config) = configs.first().and_then(|it| read(&it.path).ok()) {
        note!(
            "Once the daemon is running, its web page is at {}",
            web_page(&config)
        );
    }
    let can_set_up = |config: &GeneratedConfig| {
        config.node.is_aegis && DaemonUnit::for_config(&config.path).is_some()
    };
    if configs.iter().all(can_set_up) {
        note!(
            "Next, run `aegis-updates adopt --set-up`, which does the remaining steps. Add `--join` on every host but the first."
        );
        return Exit::Reached;
    }
    match &configs[..] {
        [only] => {
            let config_flag = config_flag(&only.path);
            note!(
                "Next, run `aegis-updates doctor{config_flag}`. Then run `aegis-updates cluster init{config_flag}` on the \
                 first host, or `aegis-updates cluster join{config_flag} --join-token-file FILE` on the others."
            );
        }
        several => note!(
            "Next, to form a cluster of these nodes, run:\n\n  {}",
            cluster_commands(several).join("\n  ")
        ),
    }
    Exit::Reached
}

/// Returns the address of a daemon's web page.
pub(crate) fn web_page(config: &Config) -> String {
    config.listen.api_address(config.tls.is_some())
}

/// Fails if the file of a new configuration exists and describes another database.
pub(crate) fn refuse_overwrite(configs: &[GeneratedConfig]) -> Result<(), Exit> {
    let Some(existing) = configs.iter().find(|it| !it.is_adopted && it.path.exists()) else {
        return Ok(());
    };
    term::verbatim(existing.config.trim_end());
    let message = format!(
        "{} already exists and was not overwritten; the generated configuration is printed above",
        existing.path.display()
    );
    Err(fail(Exit::Refused, message))
}

fn write(generated: &GeneratedConfig) -> Result<(), Exit> {
    generated.write().map_err(fail_storage)?;
    note!("Wrote {}.", generated.path.display());
    if let Some(drop_in) = write_drop_in(&generated.path)? {
        note!(
            "Wrote {}, which gives the daemon access to this database.",
            drop_in.display()
        );
    }
    Ok(())
}

/// Writes the drop-in that lets the daemon's unit manage this database, if it needs one.
pub(crate) fn write_drop_in(config_path: &Path) -> Result<Option<PathBuf>, Exit> {
    let Some(unit) = DaemonUnit::for_config(config_path) else {
        return Ok(None);
    };
    let config = read(config_path).map_err(|()| Exit::Configuration)?;
    unit.write_drop_in(&config).map_err(fail_storage)
}

/// Returns the shell commands that check the nodes of this host and form a cluster of them.
fn cluster_commands(configs: &[GeneratedConfig]) -> Vec<String> {
    let checks = configs
        .iter()
        .map(|config| format!("aegis-updates doctor{}", config_flag(&config.path)));
    let mut commands: Vec<String> = checks.collect();
    commands.push("umask 077".to_owned());
    for (index, config) in configs.iter().enumerate() {
        let config_flag = config_flag(&config.path);
        if index == 0 {
            commands.push(format!(
                "aegis-updates cluster init{config_flag} --save-token admin.token"
            ));
        } else {
            commands.push(
                "until (umask 077; aegis-updates cluster join-token > join.token); do sleep 1; done".to_owned(),
            );
            commands.push(format!(
                "aegis-updates cluster join{config_flag} --join-token-file join.token"
            ));
        }
        let background = if DaemonUnit::for_config(&config.path).is_some() {
            ""
        } else {
            " &"
        };
        commands.push(start_command(&config.path, "enable --now") + background);
    }
    commands.push("aegis-updates status".to_owned());
    commands
}

/// Returns the command to suggest for starting the daemon: `systemctl` for a packaged installation,
/// and otherwise `serve`.
pub(crate) fn start_command(config: &Path, systemctl_verb: &str) -> String {
    match DaemonUnit::for_config(config) {
        Some(unit) => format!("systemctl {systemctl_verb} {}", unit.name()),
        None => format!("aegis-updates serve{}", config_flag(config)),
    }
}

/// Returns the command with which another node rejoins the one that `config` describes.
/// `installed_count` is the number of configurations on this host.
pub(crate) fn rejoin_command(config: &Path, installed_count: usize) -> String {
    let mut command = "aegis-updates cluster join --join-token-file FILE".to_owned();
    if installed_count > 1 {
        command += &config_flag(&Path::new(DEFAULT_PATH).with_file_name("NODE.toml"));
    } else if config != Path::new(DEFAULT_PATH) {
        command += " --config CONFIG";
    }
    command
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejoin_command_selects_a_node_on_a_shared_host() {
        let (default, other) = (Path::new(DEFAULT_PATH), Path::new("db1.toml"));
        assert!(rejoin_command(default, 1).ends_with("FILE"));
        assert!(rejoin_command(default, 4).ends_with(" --config /etc/aegis-updates/NODE.toml"));
        assert!(rejoin_command(other, 0).ends_with(" --config CONFIG"));
    }
}
