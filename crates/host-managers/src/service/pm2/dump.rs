//! Edits the saved process list, from which `pm2 resurrect` starts the database after a reboot.
//!
//! `pm2 save` is unsuitable: it is neither atomic nor synced, and it would also save the current
//! state of every other application, such as a node that is stopped for its update.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use aegis_updates_host_os::files::io_context;
use aegis_updates_host_os::{Install, Owner, as_user, files, proc};
use aegis_updates_model::settings::Edit;
use rustix::fs::{Access, AtFlags, FlockOperation, Mode, OFlags, flock};
use rustix::io::Errno;
use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::program::{binary_of, set_binary};
use super::{App, pm2_daemon, pm2_shell_command, stored};
use crate::service::change::ChangeError;

/// PM2 reads the second file if the first is missing or damaged.
const FILES: [&str; 2] = ["dump.pm2", "dump.pm2.bak"];
const FILE_BYTES_MAX: u64 = 64 << 20;
const LOCK_TIMEOUT: Duration = Duration::from_secs(20);
const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// PM2's user controls the files in its home, so they are accessed with that user's rights.
fn other_user(owner: &Owner) -> Option<&Owner> {
    Some(owner).filter(|it| it.user != rustix::process::geteuid().as_raw())
}

/// Returns the saved entries of application `name`, if they can be read. Blocking.
pub(super) fn saved_entries(home: &Path, name: &str) -> Option<Vec<Value>> {
    let daemon = pm2_daemon(home)?;
    let mut saved = Vec::new();
    for file in FILES {
        let entries = as_user(other_user(&daemon.owner), || read(&home.join(file))).ok()?;
        saved.extend(
            entries
                .into_iter()
                .flatten()
                .filter(|entry| entry["name"] == name),
        );
    }
    Some(saved)
}

/// Returns when each file was last written. Blocking.
pub(super) fn modified(home: &Path) -> [Option<SystemTime>; 2] {
    FILES.map(|file| home.join(file).metadata().ok()?.modified().ok())
}

/// Returns the programs in the saved entries of application `name`, if they can be read. Blocking.
fn saved_programs(home: &Path, name: &str) -> Option<Vec<PathBuf>> {
    Some(saved_entries(home, name)?.iter().map(binary_of).collect())
}

/// Whether either file is known to list the application as stopped. Blocking.
pub(crate) fn is_saved_as_stopped(app: &App) -> bool {
    saved_entries(&app.home, &app.name).is_some_and(|entries| entries.iter().any(is_stopped))
}

/// `pm2 resurrect` starts an entry with any other status.
fn is_stopped(entry: &Value) -> bool {
    entry["status"] == "stopped"
}

/// Why `pm2 resurrect` may leave an application down.
#[derive(Debug, thiserror::Error)]
enum BootRisk {
    #[error("PM2's saved list has the database as stopped, so `pm2 resurrect` will not start it")]
    Stopped,
    #[error("PM2's saved list omits the database, so `pm2 resurrect` will not start it")]
    Omitted,
    #[error("PM2's saved list is unreadable, so `pm2 resurrect` may not start the database: {0}: {cause}", cause = .0.source)]
    Unreadable(files::Error),
}

/// Checks the list that `pm2 resurrect` would use, and returns a warning with its remedy. Blocking.
pub(crate) fn boot_warning(app: &App) -> Option<String> {
    let risk = find_boot_risk(app, other_user(&pm2_daemon(&app.home)?.owner))?;
    Some(match risk {
        // A save would overwrite PM2's intact backup with this file.
        BootRisk::Unreadable(_) => format!("{risk}. Correct that file's owner, mode or content"),
        _ => format!(
            "{risk}. Once everything that should start at boot is online in PM2, run `{} save`",
            pm2_shell_command(&app.home)
        ),
    })
}

fn find_boot_risk(app: &App, owner: Option<&Owner>) -> Option<BootRisk> {
    for path in FILES.map(|file| app.home.join(file)) {
        let entries = match as_user(owner, || read(&path)) {
            Ok(Some(entries)) => entries,
            Ok(None) => continue,
            Err(error) => return Some(BootRisk::Unreadable(io_context("read", &path)(error))),
        };
        return match entries.iter().find(|entry| entry["name"] == app.name) {
            Some(entry) => is_stopped(entry).then_some(BootRisk::Stopped),
            None => Some(BootRisk::Omitted),
        };
    }
    Some(BootRisk::Omitted)
}

/// Marks the application's saved entries as running, so that a reboot starts it.
pub(crate) async fn save_start(app: &App) -> Result<(), ChangeError> {
    let start = |entry: &mut Value| {
        if is_stopped(entry) {
            entry["status"] = "online".into();
        }
    };
    edit_files(&app.home, &app.name, start).await
}

/// Whether a reboot is known not to start application `name` from the shared binary. Blocking.
pub(crate) fn has_left_shared(home: &Path, name: &str, install: &Install) -> bool {
    saved_programs(home, name).is_some_and(|all| !all.iter().any(|it| install.is_shared(it)))
}

/// Fails unless the application's user can execute the install path, as PM2 sees it. Blocking.
pub(crate) fn check_executable(
    home: &Path,
    name: &str,
    install: &Install,
) -> Result<(), ChangeError> {
    let daemon = pm2_daemon(home).ok_or_else(|| ChangeError::NoPm2 { home: home.into() })?;
    // Root's PM2 can start an application as another user.
    let is_application = |pid: &u32| {
        proc::parent(*pid) == Some(daemon.pid)
            && proc::environment(*pid).is_some_and(|it| it.get("name").is_some_and(|it| it == name))
    };
    let application = proc::processes().into_iter().flatten().find(is_application);
    let owner = application.and_then(proc::owner_and_file_limit);
    let owner = owner.map_or(daemon.owner, |(owner, _)| owner);
    let root = PathBuf::from(format!("/proc/{}/root", daemon.pid));
    let root = File::open(&root).map_err(io_context("open", &root))?;
    let path = install.program();
    let access = || {
        let relative = path.strip_prefix("/").unwrap_or(path);
        Ok(rustix::fs::accessat(
            &root,
            relative,
            Access::EXEC_OK,
            AtFlags::EACCESS,
        )?)
    };
    as_user(other_user(&owner), access).map_err(|_| ChangeError::NotExecutable {
        user: owner.user,
        path: path.into(),
    })
}

/// Replaces the shared path with the install path in the saved entries of application `name`.
pub(crate) async fn set_program(
    home: &Path,
    name: &str,
    install: &Install,
) -> Result<(), ChangeError> {
    edit_files(home, name, |entry| relocate(entry, install)).await
}

fn relocate(entry: &mut Value, install: &Install) {
    if install.is_shared(&binary_of(entry)) {
        set_binary(entry, install.program());
    }
}

/// Applies an edit to the application's saved entries, so that a reboot does not undo it.
pub(crate) async fn save_edit(app: &App, edit: &Edit) -> Result<(), ChangeError> {
    edit_files(&app.home, &app.name, |entry| stored::apply(entry, edit)).await
}

pub(super) async fn edit_files(
    home: &Path,
    name: &str,
    change: impl Fn(&mut Value),
) -> Result<(), ChangeError> {
    let failed = |error| io_context("edit the process list in", home)(error);
    let daemon = pm2_daemon(home).ok_or_else(|| ChangeError::NoPm2 { home: home.into() })?;
    let owner = other_user(&daemon.owner);
    // The dot makes a pipe fail instead of blocking.
    let directory = as_user(owner, || File::open(home.join("."))).map_err(failed)?;
    // The other nodes' daemons edit the same files.
    let deadline = Instant::now() + LOCK_TIMEOUT;
    while let Err(errno) = flock(&directory, FlockOperation::NonBlockingLockExclusive) {
        if errno != Errno::WOULDBLOCK || Instant::now() > deadline {
            return Err(files::errno_context("lock", home)(errno).into());
        }
        sleep(LOCK_POLL_INTERVAL).await;
    }
    for file in FILES {
        let edited = as_user(owner, || Ok(edit(&home.join(file), name, &change)));
        edited.map_err(failed)??;
    }
    // An earlier attempt may have been killed between its rename and its sync.
    Ok(directory.sync_all().map_err(failed)?)
}

/// Returns the saved entries, or `None` for a missing or truncated file, which PM2 skips.
fn read(path: &Path) -> io::Result<Option<Vec<Value>>> {
    let file = match rustix::fs::open(path, OFlags::NONBLOCK | OFlags::CLOEXEC, Mode::empty()) {
        Err(Errno::NOENT) => return Ok(None),
        opened => File::from(opened?),
    };
    if file.metadata()?.len() > FILE_BYTES_MAX {
        return Err(io::ErrorKind::FileTooLarge.into());
    }
    match serde_json::from_str(&io::read_to_string(file.take(FILE_BYTES_MAX))?) {
        Err(error) if error.is_eof() => Ok(None),
        entries => Ok(Some(entries?)),
    }
}

fn edit(path: &Path, name: &str, change: impl Fn(&mut Value)) -> Result<(), files::Error> {
    let Some(saved) = read(path).map_err(io_context("read", path))? else {
        return Ok(());
    };
    let mut entries = saved.clone();
    entries
        .iter_mut()
        .filter(|entry| entry["name"] == name)
        .for_each(change);
    if entries == saved {
        return Ok(());
    }
    let metadata = fs::metadata(path).map_err(files::io_context("stat", path))?;
    let text = format!("{:#}", Value::Array(entries));
    files::write_durably(path, text.as_bytes(), metadata.mode() & 0o777)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn boot_risk_comes_from_the_first_usable_list() {
        let directory = tempfile::tempdir().unwrap();
        let app = App {
            name: "db".to_owned(),
            home: directory.path().into(),
        };
        let online =
            r#"[{"name": "web", "status": "stopped"}, {"name": "db", "status": "online"}]"#;
        let stopped = r#"[{"name": "db", "status": "stopped"}]"#;
        let risk = |list: &str, backup: &str| {
            fs::write(app.home.join(FILES[0]), list).unwrap();
            fs::write(app.home.join(FILES[1]), backup).unwrap();
            find_boot_risk(&app, None)
        };
        assert!(matches!(
            find_boot_risk(&app, None),
            Some(BootRisk::Omitted)
        ));
        assert!(risk(online, stopped).is_none());
        assert!(risk("[{", online).is_none());
        assert!(matches!(risk(stopped, online), Some(BootRisk::Stopped)));
        assert!(matches!(risk("[{", stopped), Some(BootRisk::Stopped)));
        assert!(matches!(risk("[]", online), Some(BootRisk::Omitted)));
        assert!(matches!(risk("{}", online), Some(BootRisk::Unreadable(_))));
    }

    #[test]
    fn only_the_named_entry_changes() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("dump.pm2");
        let install = Install::from(Path::new("/own/db")).with_shared(Some("/all/db".into()));
        edit(&path, "a", |it| relocate(it, &install)).unwrap();
        assert!(!path.exists());

        let entry = |name| json!({"name": name, "pm_exec_path": "/all/db", "env": {"A": "1"}});
        fs::write(&path, json!([entry("a"), entry("b")]).to_string()).unwrap();
        edit(&path, "a", |it| relocate(it, &install)).unwrap();
        let saved: Value = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
        let moved = json!({
            "name": "a", "pm_exec_path": "/own/db",
            "env": {"A": "1", "pm_exec_path": "/own/db"},
        });
        assert_eq!(saved, json!([moved, entry("b")]));

        // PM2 evaluates the file as JavaScript, so it could start this entry.
        fs::write(&path, "[{name: 'a'}]").unwrap();
        edit(&path, "a", |it| relocate(it, &install)).unwrap_err();
    }
}
