//! The command with which an operator deletes an application and starts it from its ecosystem file.
//!
//! PM2 resolves relative paths from the caller's directory, and cannot undo `pm2 delete`. The command
//! therefore runs where the application was started, and makes its checks first.

use std::fmt;
use std::path::{Path, PathBuf};

use aegis_updates_host_os::{Install, files, resolve_install_path, shell_quote};

use super::advice::shell_prefix;
use super::ecosystem::{self, EcosystemFile, Evaluation};
use super::edits::Comparison;
use super::program::first_word;
use super::{App, Pm2, StoredApp, kill_timeout};

/// Fails unless PM2's parser finds the application in the file, and its program exists.
const FILE_CHECK: &str = r#"node -e "const [,pm2,file,name]=process.argv,all=require(path.join(fs.realpathSync(pm2),\"../../lib/Common\")).parseConfig(fs.readFileSync(file),file),app=[all.apps||all].flat().find(it=>it.name==name);/ /.test(app.script)||fs.accessSync(path.resolve(app.cwd||\".\",app.script))" "$(command -v pm2)" "$0""#;
/// Fails if the file has sections, and the operator has not chosen one.
const ENV_CHECK: &str =
    r#"{ ! grep -q env_ "$0" || : "${APP_ENV?export your usual --env, or an empty value}"; }"#;

#[derive(Debug, Clone)]
pub struct Recreation {
    app: App,
    file: Option<PathBuf>,
    directory: Option<PathBuf>,
    /// The value of `--env`, if it is certain.
    env: Option<String>,
    /// The program that the file names.
    script: Option<PathBuf>,
    /// The binary that `script` must equal, because another version would start without data checks.
    binary: Option<PathBuf>,
    /// The stored variables that the file takes from the shell.
    inherited: Vec<String>,
    /// With `filter_env: true`, PM2 7.1.2 and later pass a new application only the variables in `env`.
    drops_shell_variables: bool,
    /// PM2 lets the database save its data at a stop.
    stops_safely: bool,
}

impl Recreation {
    pub fn new(stored: &StoredApp, file: Option<&Evaluation>, env: Option<&str>) -> Self {
        let stored_path = |key: &str| stored.settings.variables.get(key).map(PathBuf::from);
        let path = stored.ecosystem.as_ref().map(|it| it.path.clone());
        let declared = |key: &str| file?.other.get(key).map(Path::new);
        let (working_dir, beside_file) =
            (stored_path("pm_cwd"), path.as_deref().map(files::parent));
        let directory = match (declared("cwd"), working_dir.as_deref()) {
            (Some(cwd), Some(now)) => {
                let mut candidates = beside_file.into_iter().chain(now.ancestors());
                candidates
                    .find(|it| resolve_install_path(&it.join(cwd)) == resolve_install_path(now))
                    .or(beside_file)
            }
            (_, now) => now,
        };
        let base = directory.map(|it| it.join(declared("cwd").unwrap_or(Path::new(""))));
        // A wrapper can be a command on the PATH, and so can the first word of a whole command.
        let command = file
            .and_then(|it| it.other.get("script"))
            .filter(|it| it.contains(' '));
        let program = match command {
            Some(command) => first_word(command)
                .map(|it| &command[it])
                .filter(|it| it.contains('/'))
                .map(Path::new),
            None => declared("script").filter(|_| stored.is_direct),
        };
        let script = base
            .zip(program)
            .map(|(base, it)| base.join(it).components().collect());
        let is_inherited = |name: &&String| {
            stored.settings.variables.contains_key(*name)
                && name
                    .chars()
                    .all(|it| it.is_ascii_alphanumeric() || it == '_')
        };
        Self {
            inherited: file
                .iter()
                .flat_map(|it| &it.missing)
                .filter(is_inherited)
                .cloned()
                .collect(),
            drops_shell_variables: file
                .and_then(|it| it.other.get("filter_env"))
                .is_some_and(|it| it == "true"),
            stops_safely: stored
                .settings
                .variables
                .get(kill_timeout::KEY)
                .and_then(|it| it.parse().ok())
                >= Some(kill_timeout::SAFE_MS),
            app: stored.app.clone(),
            directory: directory.map(Path::to_owned),
            env: env.map(str::to_owned),
            script,
            binary: stored_path("pm_exec_path").filter(|_| stored.is_direct),
            file: path,
        }
    }

    /// Returns the command for an upgrade by hand. What PM2 does not report is left to the operator.
    pub(crate) async fn for_upgrade(
        app: App,
        file: Option<EcosystemFile>,
        install: &Install,
    ) -> Self {
        let pm2 = Pm2::new(app.name.clone(), app.home.clone()).with_ecosystem(file.clone());
        let Ok(stored) = pm2.stored_app(install).await else {
            let file = file.map(|it| it.path);
            return Self {
                app,
                file,
                directory: None,
                env: None,
                script: None,
                inherited: Vec::new(),
                drops_shell_variables: false,
                stops_safely: false,
                binary: None,
            };
        };
        let evaluation = match &file {
            Some(file) => ecosystem::evaluate(&app, &file.path, &stored.settings.variables)
                .await
                .ok(),
            None => None,
        };
        let comparison = evaluation.as_ref().map(|it| Comparison {
            earlier: it,
            current: it,
            stored: &stored.settings,
        });
        let env = comparison.and_then(|it| it.certain_env(file.as_ref()?.env.as_deref()));
        Self {
            binary: None,
            ..Self::new(&stored, evaluation.as_ref(), env)
        }
    }

    /// Returns the absolute path of the program that the file names, if it is known.
    pub(crate) fn script(&self) -> Option<&Path> {
        self.script.as_deref().filter(|it| it.is_absolute())
    }

    /// Returns what the operator must supply, as words that follow "run".
    pub fn conditions(&self) -> String {
        let condition = match (&self.directory, self.inherited.join(", ").as_str()) {
            (None, _) => ", in your usual directory,".to_owned(),
            (_, "") => String::new(),
            (_, names) => format!(", with your usual {names} exported,"),
        };
        if !self.drops_shell_variables {
            return condition;
        }
        let earlier = condition.trim_end_matches(',');
        format!("{earlier}, after declaring every variable of the database in the file's `env`,")
    }
}

impl fmt::Display for Recreation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let quote = |path: &Path| shell_quote(&path.to_string_lossy());
        let name = shell_quote(&self.app.name);
        let mut check = match (&self.script, &self.binary) {
            (Some(script), Some(binary)) if script != binary => {
                format!(" && cmp {} {}", quote(script), quote(binary))
            }
            (Some(script), _) => format!(" && test -x {}", quote(script)),
            (None, _) => format!(" && {FILE_CHECK} {name}"),
        };
        for name in &self.inherited {
            // The trace must not show the value.
            check += &format!(" && printenv {name} >/dev/null");
        }
        let env = match self.env.as_deref() {
            Some("") => String::new(),
            Some(env) => format!(" --env {}", shell_quote(env)),
            None => {
                check += &format!(" && {ENV_CHECK}");
                r#" ${APP_ENV:+--env "$APP_ENV"}"#.to_owned()
            }
        };
        if !self.stops_safely {
            check += &format!(
                " && pm2 restart {name} --kill-timeout {}",
                kill_timeout::SAFE_MS
            );
        }
        let steps = format!(
            r#"test -r "$0"{check} && pm2 delete {name} && pm2 start "$0" --only {name}{env} && pm2 save"#
        );
        write!(
            f,
            "file={} && {} sh -xc {} \"$file\"",
            quote(self.file.as_deref().unwrap_or(Path::new("/PATH/TO/FILE"))),
            shell_prefix(
                &self.app.home,
                Some(self.directory.as_deref().unwrap_or(Path::new(".")))
            ),
            shell_quote(&steps)
        )
    }
}
