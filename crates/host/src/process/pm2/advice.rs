//! Builds the `pm2` commands that messages suggest.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use super::pm2_daemon;
use crate::process::systemd::shell_quote;
use crate::storage::files;

/// Follows every suggestion that restarts a running database.
pub(super) const DRAIN_FIRST: &str = "That restarts the database, so first drain the node, which keeps Aegis's \
    secrets: `aegis-updates node drain NODE --reason TEXT`";

/// Returns what root types in place of `pm2` to reach the PM2 in `home`. A bare `pm2` would start
/// a second PM2 for root.
pub fn pm2_shell_command(home: &Path) -> String {
    let quote = |path: &Path| shell_quote(&path.to_string_lossy());
    let mut command = format!("PM2_HOME={} pm2", quote(home));
    // A version manager such as nvm installs `pm2` and `node` outside root's PATH.
    let program = pm2_daemon(home).and_then(|daemon| daemon.find_cli());
    let is_usual = |program: &PathBuf| {
        ["/bin", "/usr/bin", "/usr/local/bin"]
            .map(Path::new)
            .contains(&files::parent(program))
    };
    if let Some(program) = program.filter(|program| !is_usual(program)) {
        command = format!(
            "PATH={}:\"$PATH\" {command}",
            quote(files::parent(&program))
        );
    }
    let user = home.metadata().map_or(0, |home| home.uid());
    if user == 0 {
        return command;
    }
    let users = std::fs::read_to_string("/etc/passwd").unwrap_or_default();
    let entry = users
        .lines()
        .find(|line| line.split(':').nth(2) == Some(user.to_string().as_str()));
    let name = entry.and_then(|line| line.split(':').next());
    let name = name.map_or_else(|| format!("\"$(id -nu {user})\""), shell_quote);
    format!("runuser -u {name} -- env -C / {command}")
}
