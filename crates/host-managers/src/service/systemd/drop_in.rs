//! Adds this tool's drop-in files to a unit, and removes them.
//!
//! Both need a reload, which would also apply an edit that the operator has not loaded and that the
//! drift check has not seen. systemd is therefore not reloaded while the unit has one.

use std::path::{Path, PathBuf};

use aegis_updates_host_os::files::io_context;
use aegis_updates_host_os::{files, shell_quote};

use super::{Properties, Systemd, run, systemctl};
use crate::service::change::ChangeError;

#[derive(Clone, Copy)]
pub(crate) enum DropIn {
    /// Mounts the node's private copy at the shared path.
    Bind,
    /// Repeats `ExecStart=` with the private copy. It may hold an operator's edits, so it is never
    /// written or removed automatically.
    Program,
    /// Exists only during a plan, and does not survive a reboot.
    Stop,
}

impl DropIn {
    /// The name sorts after the usual ones, such as `override.conf`, so it takes precedence.
    pub(crate) fn path(self, unit: &str) -> PathBuf {
        let (root, name) = match self {
            Self::Bind => ("etc", "bind"),
            Self::Program => ("etc", "binary"),
            Self::Stop => ("run", "stop"),
        };
        format!("/{root}/systemd/system/{unit}.d/zz-aegis-updates-{name}.conf").into()
    }

    pub(super) fn is_loaded(self, unit: &str, properties: &Properties) -> bool {
        let path = self.path(unit);
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        properties.get("DropInPaths").contains(&*name)
    }
}

/// Returns a path as the text of a setting, unless it could end the value or the line.
pub(super) fn plain_path(path: &Path) -> Option<&str> {
    let is_special = |it: char| it.is_control() || "\"'\\:%".contains(it);
    path.to_str().filter(|text| !text.contains(is_special))
}

/// Returns a path as one argument of a command in a unit.
pub(super) fn quote_argument(path: &Path) -> Option<String> {
    Some(format!("\"{}\"", plain_path(path)?.replace('$', "$$")))
}

/// Returns a shell command that appends `[Service]` settings, one per line, to the drop-in file
/// `name.conf` of a unit and reloads systemd.
pub fn drop_in_command(unit: &str, name: &str, settings: &str) -> String {
    let directory = shell_quote(&format!("/etc/systemd/system/{unit}.d"));
    let lines: Vec<String> = settings.lines().map(shell_quote).collect();
    format!(
        "mkdir -p {directory} && printf '%s\\n' '[Service]' {} >> {directory}/{name}.conf && systemctl daemon-reload",
        lines.join(" ")
    )
}

/// Writes a file into a unit's drop-in directory. Blocking.
pub(super) fn write(path: &Path, text: &str) -> Result<(), files::Error> {
    let directory = files::parent(path);
    files::create_public_dirs(directory).map_err(io_context("create", directory))?;
    files::sync_parent(directory)?;
    files::write_durably(path, text.as_bytes(), 0o644)
}

/// Whether an operator has edited the unit, and systemd has not loaded that. Blocking.
pub(super) fn has_unloaded_edit(unit: &str, loaded: &Properties) -> bool {
    // An earlier attempt may have been killed before its reload.
    let is_interrupted = |it: &DropIn| it.path(unit).exists() != it.is_loaded(unit, loaded);
    loaded.get("NeedDaemonReload") == "yes"
        && ![DropIn::Bind, DropIn::Stop].iter().any(is_interrupted)
}

impl Systemd {
    pub(crate) async fn check_reloadable(&self) -> Result<(), ChangeError> {
        let loaded = self.show(&self.unit, "NeedDaemonReload,DropInPaths");
        if has_unloaded_edit(&self.unit, &loaded.await?) {
            let unit = self.unit.clone();
            return Err(ChangeError::EditNotLoaded { unit });
        }
        Ok(())
    }

    pub(super) async fn add(&self, drop_in: DropIn, text: &str) -> Result<(), ChangeError> {
        self.check_reloadable().await?;
        write(&drop_in.path(&self.unit), text)?;
        self.reload().await
    }

    pub(crate) async fn remove(&self, drop_in: DropIn) -> Result<(), ChangeError> {
        let path = drop_in.path(&self.unit);
        let loaded = self.show(&self.unit, "DropInPaths").await;
        if !path.exists() && !loaded.is_ok_and(|it| drop_in.is_loaded(&self.unit, &it)) {
            return Ok(());
        }
        self.check_reloadable().await?;
        files::remove_durably(&path)?;
        // This fails if the directory has other files.
        let _ = std::fs::remove_dir(files::parent(&path));
        self.reload().await
    }

    async fn reload(&self) -> Result<(), ChangeError> {
        let mut reload = systemctl();
        reload.arg("daemon-reload");
        Ok(run("systemd", reload).await.map(drop)?)
    }
}
