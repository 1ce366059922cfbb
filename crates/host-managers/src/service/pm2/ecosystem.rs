//! Finds and evaluates an application's ecosystem file.
//!
//! The file is code, even if it is named `.json`. It is evaluated as PM2's user and with a time
//! limit, and never periodically.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use aegis_updates_host_os::{Launch, capture_output, files, guarded, json_file};
use aegis_updates_model::settings::LaunchSettings;
use rustix::fs::Mode;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::{App, pm2_daemon};

/// In the helper's directory, the evaluation with which later ones are compared.
pub const BASELINE_FILE: &str = "ecosystem.json";
const TIME_LIMIT: Duration = Duration::from_secs(10);
/// PM2 does not record an application's file, so `find` tries these names.
const USUAL_NAMES: [&str; 12] = [
    "ecosystem.config.js",
    "ecosystem.config.cjs",
    "ecosystem.config.mjs",
    "ecosystem.config.json",
    "ecosystem.config.yml",
    "ecosystem.config.yaml",
    "ecosystem.json",
    "ecosystem.yml",
    "ecosystem.yaml",
    "pm2.config.js",
    "process.json",
    "process.yml",
];

#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct EcosystemFile {
    pub path: PathBuf,
    /// Where `adopt` stores its evaluation.
    pub adopted: PathBuf,
    /// Where the daemon stores the evaluation with which later ones are compared.
    recorded: Option<PathBuf>,
    /// The `NAME` of `pm2 start --env NAME`, if it is configured. Empty for no section.
    pub env: Option<String>,
}

/// What the file declares for one application. It has no `Debug`, because it holds secrets.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Evaluation {
    pub settings: LaunchSettings,
    /// The variables of each `env_NAME`, which `pm2 start --env NAME` adds.
    pub profiles: BTreeMap<String, BTreeMap<String, String>>,
    /// Every key except `args` and `env`.
    pub other: BTreeMap<String, String>,
    /// The variables, and `args`, whose value depends on the shell or differs in each evaluation.
    pub computed: BTreeSet<String>,
    /// The variables that the file reads from the shell, and that had no value.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub missing: BTreeSet<String>,
    /// The result with the application's stored variables in the environment, if that differs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub with_stored: Option<Box<Self>>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum EvaluationError {
    #[error("PM2 is not running, or `pm2` is not on its PATH")]
    NoPm2,
    #[error("it does not exist")]
    Missing,
    #[error("PM2 runs as root, and another user can change the file or a directory above it")]
    Untrusted,
    #[error("it did not finish within {TIME_LIMIT:?}")]
    TimedOut,
    #[error("Node.js ended without a result")]
    NoResult,
    /// The name of a JavaScript error.
    #[error("it fails with {0}")]
    Throws(String),
    #[error("it has no application with the name in `database.unit`")]
    NoSuchApp,
}

impl EcosystemFile {
    /// `config` is the path of the node's configuration file.
    pub fn new(path: PathBuf, env: Option<String>, config: &Path) -> Self {
        Self {
            env,
            path,
            adopted: config.with_extension("ecosystem"),
            recorded: None,
        }
    }

    /// Sets the directory of the data checks, which has the daemon's own baseline.
    pub fn recorded_in(self, directory: &Path) -> Self {
        Self {
            recorded: Some(directory.join(BASELINE_FILE)),
            ..self
        }
    }

    /// Returns the daemon's own baseline, or the one from `adopt` if the daemon has recorded none.
    /// Blocking.
    ///
    /// An unreadable baseline is an error. Comparing with an older one, or with none, would miss edits
    /// and then record the edited file as the baseline.
    pub fn baseline(&self) -> Result<Option<Evaluation>, files::Error> {
        for path in self.recorded.iter().chain([&self.adopted]) {
            if let Some(baseline) = json_file::read(path)? {
                return Ok(Some(baseline));
            }
        }
        Ok(None)
    }
}

/// Looks in the directory from which the application was started, in its working directory and above
/// its binary.
pub(crate) async fn find(
    app: &App,
    launch: &Launch,
    binary: &Path,
) -> Option<(PathBuf, Evaluation)> {
    let user = pm2_daemon(&app.home)?.owner.user;
    let started_in = launch
        .environment
        .get("PWD")
        .map(Path::new)
        .filter(|it| it.is_absolute());
    let directories = started_in
        .into_iter()
        .chain([launch.working_dir.as_path()])
        .chain(binary.ancestors());
    let mut tried = BTreeSet::new();
    for path in directories.flat_map(|it| USUAL_NAMES.map(|name| it.join(name))) {
        // No operator has named this file, so it must not be another user's.
        if tried.insert(path.clone())
            && guarded::is_controlled_by(&path, user)
            && let Ok(evaluation) = evaluate(app, &path, &launch.environment).await
        {
            return Some((path, evaluation));
        }
    }
    None
}

/// Evaluates the file without and with the `stored` variables, because the operator's shell may have
/// had any of them. The daemon calls it in its root helper, because its sandbox may hide the file.
pub async fn evaluate(
    app: &App,
    path: &Path,
    stored: &BTreeMap<String, String>,
) -> Result<Evaluation, EvaluationError> {
    let none = BTreeMap::new();
    let both = async |directory| {
        tokio::try_join!(
            run(app, path, directory, &none),
            run(app, path, directory, stored)
        )
    };
    let (mut plain, mut with_stored) = both(files::parent(path)).await?;
    // Without `cwd`, PM2 has stored where `pm2 start` ran, which is where dotenv looks.
    if let Some(directory) = stored.get("pm_cwd").map(Path::new)
        && directory != files::parent(path)
        && !plain.other.contains_key("cwd")
        && pm2_daemon(&app.home)
            .is_some_and(|it| guarded::is_controlled_by(directory, it.owner.user))
    {
        (plain, with_stored) = both(directory).await?;
    }
    // dotenv leaves a variable that already has a value as it is.
    for (name, value) in stored
        .iter()
        .filter(|(name, _)| plain.settings.variables.contains_key(*name))
    {
        with_stored
            .settings
            .variables
            .entry(name.clone())
            .or_insert_with(|| value.clone());
    }
    plain.with_stored = (with_stored != plain).then(|| with_stored.into());
    Ok(plain)
}

/// Blocks briefly.
async fn run(
    app: &App,
    path: &Path,
    directory: &Path,
    variables: &BTreeMap<String, String>,
) -> Result<Evaluation, EvaluationError> {
    let daemon = pm2_daemon(&app.home).ok_or(EvaluationError::NoPm2)?;
    let pm2 = daemon.find_cli().ok_or(EvaluationError::NoPm2)?;
    if !path.is_file() {
        return Err(EvaluationError::Missing);
    }
    if daemon.owner.user == 0 && !only_root_can_change(path) {
        return Err(EvaluationError::Untrusted);
    }
    let mut command = daemon.command(Path::new("node"), &app.home);
    command
        .env("STORED_VARIABLES", serde_json::json!(variables).to_string())
        .args(["-e", include_str!("ecosystem.js"), "--"])
        .arg(pm2)
        .arg(path)
        .arg(&app.name);
    let output = timeout(TIME_LIMIT, capture_output(command.current_dir(directory))).await;
    let output = output
        .map_err(|_| EvaluationError::TimedOut)?
        .map_err(|_| EvaluationError::NoResult)?;
    // The file can print lines of its own.
    let text = String::from_utf8_lossy(&output.stdout);
    let result = text
        .lines()
        .rev()
        .find_map(|line| serde_json::from_str(line).ok());
    result.unwrap_or(Err(EvaluationError::NoResult))
}

fn only_root_can_change(path: &Path) -> bool {
    let is_closed = |part: &Path| {
        part.metadata().is_ok_and(|it| {
            let mode = Mode::from_raw_mode(it.mode());
            let is_shared = mode.contains(Mode::WOTH) || mode.contains(Mode::WGRP) && it.gid() != 0;
            it.uid() == 0 && (!is_shared || it.is_dir() && mode.contains(Mode::SVTX))
        })
    };
    guarded::is_controlled_by(path, 0)
        && path
            .canonicalize()
            .is_ok_and(|resolved| path.ancestors().chain(resolved.ancestors()).all(is_closed))
}
