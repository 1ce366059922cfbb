//! The systemd backend of `ExternalManager`. It queries and controls the database's unit with
//! `systemctl`.
//!
//! It also detects drift: changes to the unit that a restart would apply and a rollback could not
//! undo.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::process::Command;

use super::outside::{Seen, State, Unit, run};
use super::{Error, proc};

/// The shortest safe `TimeoutStopSec`. The database may need this long to save its data.
const STOP_LEAST: Duration = Duration::from_secs(300);
const PROPERTIES: &str = "LoadState,ActiveState,SubState,MainPID,NRestarts,Restart,TimeoutStopUSec,ExecStart,Environment,EnvironmentFiles";

pub struct Systemd {
    unit: String,
}

impl Systemd {
    /// Takes a unit name such as `aegis.service`. The suffix is optional.
    pub fn new(unit: &str) -> Self {
        let unit = if unit.contains('.') {
            unit.to_owned()
        } else {
            format!("{unit}.service")
        };
        Self { unit }
    }

    async fn order(&self, verbs: &[&str]) -> Result<(), Error> {
        let mut command = systemctl();
        command.args(verbs).arg(&self.unit);
        run(&self.name(), command).await.map(drop)
    }

    async fn properties(&self) -> Result<BTreeMap<String, String>, Error> {
        let mut command = systemctl();
        command.args(["show", "--property", PROPERTIES, &self.unit]);
        let said = run(&self.name(), command).await?;
        let known: BTreeMap<_, _> = said
            .lines()
            .filter_map(|line| line.split_once('='))
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .collect();
        match known.get("LoadState").map(String::as_str) {
            Some("loaded") => Ok(known),
            Some("masked") => Err(Error::Manager {
                manager: self.name(),
                why: format!("the unit is masked; run `systemctl unmask {}`", self.unit),
            }),
            state => Err(Error::Manager {
                manager: self.name(),
                why: format!(
                    "unit not found ({}); check `database.unit`",
                    state.unwrap_or("no load state reported")
                ),
            }),
        }
    }
}

fn systemctl() -> Command {
    let mut command = Command::new("systemctl");
    command.env("LC_ALL", "C").arg("--no-pager");
    command
}

/// Describes how the unit's command line differs from that of the running process, as in "with `2`
/// instead of `1`".
fn otherwise(runs: &[String], starts: &str) -> String {
    let starts: Vec<&str> = starts.split(' ').collect();
    let runs: Vec<&str> = runs.iter().flat_map(|word| word.split(' ')).collect();
    let only = |these: &[&str], those: &[&str]| {
        let only = these.iter().filter(|word| !those.contains(word));
        only.copied().collect::<Vec<_>>().join(" ")
    };
    match (only(&starts, &runs), only(&runs, &starts)) {
        (more, less) if more.is_empty() && less.is_empty() => {
            "with its arguments in a different order".to_owned()
        }
        (more, less) if less.is_empty() => format!("with the additional arguments `{more}`"),
        (more, less) if more.is_empty() => format!("without `{less}`"),
        (more, less) => format!("with `{more}` instead of `{less}`"),
    }
}

/// Derives the service status from the output of `systemctl show`, and from the command line and
/// environment of the running process.
fn seen(
    unit: &str,
    known: &BTreeMap<String, String>,
    runs: Option<Vec<String>>,
    has: Option<&BTreeMap<String, String>>,
) -> Seen {
    let of = |name: &str| known.get(name).map_or("", String::as_str);
    let state = match (of("ActiveState"), of("SubState")) {
        (_, "auto-restart" | "auto-restart-queued") => State::Waits,
        ("failed", _) => State::GaveUp,
        ("inactive", _) => State::Stopped,
        _ => State::Up,
    };
    // systemd treats death by SIGTERM, or exit status 0 after it, as a clean exit.
    let restarts = matches!(of("Restart"), "always" | "on-success");
    let stops_after = span(of("TimeoutStopUSec"));
    let kills = stops_after.is_some_and(|after| after < STOP_LEAST);
    let no_stop = kills.then(|| {
        let after = of("TimeoutStopUSec");
        format!(
            "systemd would kill the database {after} into a shutdown, possibly while it is saving data; edit {unit} \
             and set TimeoutStopSec=300"
        )
    });
    let drift = match argv(of("ExecStart")).zip(runs) {
        _ if !restarts && kills => no_stop
            .as_ref()
            .map(|why| format!("{why} or Restart=always")),
        Some((starts, runs)) if starts != runs.join(" ") => Some(format!(
            "{unit} would restart the database {}, which a rollback cannot undo",
            otherwise(&runs, &starts)
        )),
        // `EnvironmentFile=` overrides `Environment=`, so a unit that has one cannot be compared.
        _ => has
            .filter(|_| of("EnvironmentFiles").is_empty())
            .map(|has| changed(&words(of("Environment")), has).join("`, `"))
            .filter(|names| !names.is_empty())
            .map(|names| {
                format!(
                    "{unit} would restart the database with different values for `{names}`, which a rollback cannot undo"
                )
            }),
    };
    let pid = of("MainPID").parse().ok();
    Seen {
        pid: pid.filter(|pid| *pid != 0),
        state,
        restarts,
        drift,
        no_stop,
        restarted: of("NRestarts").parse().unwrap_or(0),
    }
}

/// Returns the names of the unit's variables that are missing or different in the process. The
/// values are left out because they may be secrets.
fn changed(wanted: &[String], has: &BTreeMap<String, String>) -> Vec<String> {
    let pairs = wanted.iter().filter_map(|word| word.split_once('='));
    let other = |(name, value): &(&str, &str)| has.get(*name).is_none_or(|has| has != value);
    pairs
        .filter(other)
        .map(|(name, _)| name.to_owned())
        .collect()
}

/// Splits a list that systemd printed. It quotes words that contain spaces, and escapes quotes and
/// backslashes with a backslash.
fn words(text: &str) -> Vec<String> {
    let (mut words, mut word, mut quoted) = (Vec::new(), String::new(), false);
    let mut letters = text.chars();
    while let Some(letter) = letters.next() {
        match letter {
            '"' => quoted = !quoted,
            '\\' => word.extend(letters.next()),
            ' ' if !quoted => words.push(std::mem::take(&mut word)),
            letter => word.push(letter),
        }
    }
    words.push(word);
    words.retain(|word| !word.is_empty());
    words
}

/// Extracts the command line from an `ExecStart` property, which looks like `{ path=/x/db ;
/// argv[]=/x/db --port 1 ; ignore_errors=no ; … }`.
///
/// Returns `None` if it contains variables, because systemd only expands them at start.
fn argv(command: &str) -> Option<String> {
    let (_, rest) = command.split_once("argv[]=")?;
    let (argv, _) = rest.split_once(" ; ")?;
    (!argv.contains('$')).then(|| argv.to_owned())
}

/// Parses a systemd time span such as `1min 30s`. Returns `None` for `infinity`.
fn span(text: &str) -> Option<Duration> {
    let units = [
        ("us", 0.000_001),
        ("ms", 0.001),
        ("min", 60.0),
        ("s", 1.0),
        ("h", 3_600.0),
        ("d", 86_400.0),
        ("w", 604_800.0),
    ];
    let seconds = text.split_whitespace().map(|part| {
        let (_, worth) = units.iter().find(|(unit, _)| {
            let number = part.strip_suffix(unit);
            number.is_some_and(|number| number.parse::<f64>().is_ok())
        })?;
        let number = part.trim_end_matches(|char: char| char.is_ascii_alphabetic());
        Some(number.parse::<f64>().ok()? * worth)
    });
    let seconds: Option<f64> = seconds.sum();
    seconds.map(|seconds| Duration::try_from_secs_f64(seconds).unwrap_or(Duration::MAX))
}

impl Unit for Systemd {
    fn name(&self) -> String {
        format!("systemd ({})", self.unit)
    }

    fn log(&self) -> String {
        format!("journalctl -u {}", self.unit)
    }

    fn look(&self) -> BoxFuture<'_, Result<Seen, Error>> {
        Box::pin(async move {
            let known = self.properties().await?;
            let pid = known.get("MainPID").and_then(|pid| pid.parse().ok());
            let runs = pid.and_then(proc::command_line);
            let has = pid.and_then(proc::environment);
            Ok(seen(&self.unit, &known, runs, has.as_ref()))
        })
    }

    fn start(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            // This fails if systemd has unloaded the unit, but then there is nothing to reset.
            let _ = self.order(&["reset-failed"]).await;
            // `start` would wait for a pending automatic restart. `restart` does not, and it is
            // safe because the database is not running.
            self.order(&["restart", "--no-block"]).await
        })
    }

    fn restart(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(self.order(&["restart", "--no-block"]))
    }

    fn stop(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(self.order(&["stop", "--no-block"]))
    }

    fn look_age_max(&self) -> Duration {
        Duration::from_secs(30)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(text: &str, runs: &str) -> Seen {
        let pairs = text.lines().filter_map(|line| line.trim().split_once('='));
        let known = pairs.map(|(name, value)| (name.to_owned(), value.to_owned()));
        let runs = runs.split_whitespace().map(str::to_owned).collect();
        let has = [("A", "1"), ("B", "two \"words\"")];
        let has = has.map(|(name, value)| (name.to_owned(), value.to_owned()));
        seen(
            "aegis.service",
            &known.collect(),
            Some(runs),
            Some(&has.into()),
        )
    }

    #[test]
    fn a_unit_is_read_as_systemd_prints_it() {
        let runs = "ActiveState=active\nSubState=running\nMainPID=12\nNRestarts=2\nRestart=always\nTimeoutStopUSec=1min 30s\n\
                    ExecStart={ path=/x/db ; argv[]=/x/db --port 1 ; ignore_errors=no ; pid=12 }";
        let seen = of(runs, "/x/db --port 1");
        assert_eq!(
            (seen.pid, seen.state, seen.restarts, seen.restarted),
            (Some(12), State::Up, true, 2)
        );
        assert_eq!(seen.drift, None);
        let with = |given| of(&format!("{runs}\nEnvironment={given}"), "/x/db --port 1").drift;
        assert_eq!(with("A=1 \"B=two \\\"words\\\"\""), None);
        assert_eq!(
            with("A=2\nEnvironmentFiles=/etc/aegis (ignore_errors=no)"),
            None
        );
        let drift = with("A=2 C=3").unwrap();
        assert!(drift.contains("different values for `A`, `C`"), "{drift}");
        let drift = of(runs, "/x/db --port 2").drift.unwrap();
        assert!(drift.contains("with `1` instead of `2`"), "{drift}");
        let never = runs.replace("always", "no");
        let drift = of(&never, "/x/db --port 1").drift.unwrap();
        assert!(drift.contains("TimeoutStopSec=300"), "{drift}");
        let patient = never.replace("1min 30s", "infinity");
        assert_eq!(of(&patient, "/x/db --port 1").drift, None);
        for (text, state) in [
            (
                "ActiveState=activating\nSubState=auto-restart",
                State::Waits,
            ),
            ("ActiveState=failed\nMainPID=0", State::GaveUp),
            ("ActiveState=inactive\nMainPID=0", State::Stopped),
        ] {
            let seen = of(text, "");
            assert_eq!((seen.pid, seen.state), (None, state));
        }
    }

    #[test]
    fn spans_of_time_are_understood() {
        assert_eq!(span("1min 30s"), Some(Duration::from_secs(90)));
        assert_eq!(span("1.5s"), Some(Duration::from_millis(1_500)));
        assert_eq!(span("500ms"), Some(Duration::from_millis(500)));
        assert_eq!(span("infinity"), None);
    }
}
