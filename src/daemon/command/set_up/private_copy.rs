//! Gives an adopted node its own copy of a binary that another node has begun to share. Only the
//! node's daemon is restarted.

use aegis_updates_api::summary::Verdict;
use aegis_updates_cli::Exit;
use aegis_updates_cli::output::term::note;
use aegis_updates_host_os::files;
use aegis_updates_host_os::installation::marker;
use aegis_updates_server::adopt;
use aegis_updates_server::adopt::GeneratedConfig;
use aegis_updates_server::doctor::is_daemon_running;

use super::cluster;
use crate::daemon::command::local_daemon::Daemon;
use crate::daemon::command::{fail, fail_storage};

/// Returns whether the node needed a copy. The configuration changes last, so a repeated run
/// continues an interrupted one.
pub(crate) async fn provide(generated: &GeneratedConfig) -> Result<bool, Exit> {
    let node = &generated.node;
    let Some(own) = node.moves_to.as_ref().filter(|_| generated.is_adopted) else {
        return Ok(false);
    };
    let daemon = Daemon::load(&generated.path)?;
    if daemon.config.database.shared_path.is_some() {
        return Ok(false);
    }
    let mut config = daemon.config.clone();
    // The default working directory would follow the binary.
    let directory = files::parent(&config.database.install_path).to_owned();
    config.database.working_dir.get_or_insert(directory);
    config.database.install_path = own.clone();
    config.database.shared_path = Some(node.binary.clone());
    require_idle(&daemon).await?;
    let copied = node.copy_binary(&config).await;
    copied.map_err(|message| fail(Exit::Storage, message))?;
    let write = || adopt::write_binary_paths(&daemon.path, &config).map_err(fail_storage);
    if let Some(cluster) = &daemon.cluster {
        // A plan can have started during the copy.
        require_idle(&daemon).await?;
        if !daemon.unit.stop() || is_daemon_running(&config) {
            let message = format!(
                "failed to stop the daemon of {} through {}. Stop it, and repeat the command",
                node.name,
                daemon.unit.name()
            );
            return Err(fail(Exit::Refused, message));
        }
        let written = marker::release(&daemon.config.database.install_path, cluster)
            .map_err(|error| fail(Exit::Storage, error))
            .and_then(|()| write());
        daemon.start().and(written)?;
    } else {
        write()?;
    }
    note!(
        "Changed {}, because {} now shares its binary.",
        daemon.path.display(),
        node.name
    );
    Ok(true)
}

/// Fails unless the daemon's cluster is known to have no active plan, which would use the old path.
async fn require_idle(daemon: &Daemon) -> Result<(), Exit> {
    if daemon.cluster.is_none() {
        return Ok(());
    }
    daemon.start()?;
    let summary = cluster::wait_for_cluster(&cluster::connect([daemon])?).await?;
    let condition = match summary.progress {
        Some(progress) => format!("plan {} has ended", progress.plan),
        None if summary.verdict == Verdict::NoQuorum => "the cluster has a quorum".to_owned(),
        None => return Ok(()),
    };
    let name = &daemon.config.node.name;
    let message = format!(
        "{name} now shares its binary, and needs its own copy. Repeat the command once {condition}"
    );
    Err(fail(Exit::Refused, message))
}
