//! Builds the `pm2` commands that messages suggest.

use std::io::{BufReader, Read as _};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use aegis_updates_host_os::{files, guarded, shell_quote};
use serde::Deserialize;

use super::pm2_daemon;

/// Follows every suggestion that restarts a running database.
pub(crate) const DRAIN_FIRST: &str = "That restarts the database, so first drain the node, which keeps Aegis's \
    secrets: `aegis-updates node drain NODE --reason TEXT`";

const DUMP_BYTES_MAX: u64 = 16 << 20;

/// Returns what root types in place of `pm2` to reach the PM2 in `home`. A bare `pm2` would start
/// a second PM2 for root.
pub(crate) fn pm2_shell_command(home: &Path) -> String {
    format!("{} pm2", shell_prefix(home, None))
}

/// Returns the words that run a command as PM2's user, with its variables, in `directory`.
pub(super) fn shell_prefix(home: &Path, directory: Option<&Path>) -> String {
    let quote = |path: &Path| shell_quote(&path.to_string_lossy());
    let mut command = format!("PM2_HOME={}", quote(home));
    // A version manager such as nvm installs `pm2` and `node` outside root's PATH.
    let user = controlling_user(home);
    let program = pm2_daemon(home).and_then(|daemon| daemon.find_cli());
    let is_special = |character: char| character.is_control() || character == '`';
    let program = program
        .or_else(|| find_saved_cli(home, user))
        .filter(|it| it.is_absolute() && !it.to_string_lossy().contains(is_special));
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
    if user != 0 || directory.is_some() {
        command = format!(
            "env -C {} {command}",
            quote(directory.unwrap_or(Path::new("/")))
        );
    }
    if user == 0 {
        return command;
    }
    let users = std::fs::read_to_string("/etc/passwd").unwrap_or_default();
    let entry = users
        .lines()
        .find(|line| line.split(':').nth(2) == Some(user.to_string().as_str()));
    let name = entry.and_then(|line| line.split(':').next());
    let name = name.map_or_else(|| format!("\"$(id -nu {user})\""), shell_quote);
    format!("runuser -u {name} -- {command}")
}

/// Returns root only if no other user owns a directory or link on the way to `home`, because `pm2`
/// runs what it finds there.
fn controlling_user(home: &Path) -> u32 {
    let resolved = home.canonicalize().unwrap_or_default();
    let parts = home.ancestors().chain(resolved.ancestors());
    let mut owners = parts.filter_map(|part| Some(part.symlink_metadata().ok()?.uid()));
    owners.find(|user| *user != 0).unwrap_or(0)
}

/// Finds `pm2` while PM2 is not running, on the `PATH` of a process that `user` has saved.
fn find_saved_cli(home: &Path, user: u32) -> Option<PathBuf> {
    #[derive(Deserialize)]
    struct Saved {
        #[serde(default, rename = "PATH")]
        path: String,
    }
    let file = guarded::open(&home.join("dump.pm2")).ok()?;
    file.metadata()
        .ok()
        .filter(|it| it.is_file() && it.uid() == user)?;
    let saved: Vec<Saved> =
        serde_json::from_reader(BufReader::new(file.take(DUMP_BYTES_MAX))).ok()?;
    let directories = saved.iter().flat_map(|it| it.path.split(':'));
    directories
        .map(|it| Path::new(it).join("pm2"))
        .find(|it| it.is_file())
}
