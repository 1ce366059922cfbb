//! Who keeps a running database: the nearest process above it that would start it again.

use std::path::PathBuf;

use super::{pm2, proc};

/// Programs that start again what ends below them, by the words of their command lines.
const OTHERS: [&str; 8] = [
    "supervisord",
    "runsv",
    "s6-supervise",
    "circusd",
    "monit",
    "nodemon",
    "forever",
    "containerd-shim",
];

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Keeper {
    /// Our own supervisor.
    Own,
    Systemd {
        unit: String,
    },
    Pm2 {
        name: String,
        home: PathBuf,
    },
    /// A manager that is spoken to by commands only.
    Other {
        program: String,
    },
    /// Nothing would start it again.
    Nobody,
}

/// Blocking.
pub fn keeper_of(pid: u32) -> Keeper {
    let above = std::iter::successors(proc::parent(pid), |next| proc::parent(*next));
    for parent in above.take_while(|parent| *parent > 1) {
        let words = proc::command_line(parent).unwrap_or_default();
        if words.iter().any(|word| word == "run-database") {
            return Keeper::Own;
        }
        if pm2::is_pm2(parent) {
            return by_pm2(pid, &words);
        }
        let names = words
            .iter()
            .take(2)
            .filter_map(|word| word.rsplit('/').next());
        let names: Vec<&str> = names.collect();
        if let Some(program) = OTHERS.iter().find(|other| names.contains(other)) {
            let program = (*program).to_owned();
            return Keeper::Other { program };
        }
    }
    let group = proc::control_group(pid).unwrap_or_default();
    if is_a_persons_unit(&group) {
        let program = "systemd --user".to_owned();
        return Keeper::Other { program };
    }
    match unit_of(&group) {
        Some(unit) if is_main(pid, &unit) => Keeper::Systemd { unit },
        _ => Keeper::Nobody,
    }
}

/// PM2 tells each process its own name, and in its title where it lives.
fn by_pm2(pid: u32, title: &[String]) -> Keeper {
    let title = title.first().map_or("", String::as_str);
    let home = title
        .rsplit_once('(')
        .and_then(|(_, home)| home.split(')').next());
    let names = proc::environment(pid).unwrap_or_default();
    Keeper::Pm2 {
        name: names.get("name").cloned().unwrap_or_default(),
        home: PathBuf::from(home.unwrap_or_default()),
    }
}

/// `/system.slice/aegis.service`: the last part.
fn unit_of(group: &str) -> Option<String> {
    let unit = group.rsplit('/').find(|part| part.ends_with(".service"))?;
    Some(unit.to_owned())
}

fn is_a_persons_unit(group: &str) -> bool {
    let unit = unit_of(group);
    group.contains("/user@") && unit.is_some_and(|unit| !unit.starts_with("user@"))
}

/// A process that a shell or a cron job left behind lies in somebody else's unit. Of its own unit it is the main
/// process, or the child of that.
fn is_main(pid: u32, unit: &str) -> bool {
    let mut command = std::process::Command::new("systemctl");
    let said = command
        .args(["show", "--property", "MainPID", "--value", unit])
        .output();
    let main = said.ok().and_then(|said| {
        let text = String::from_utf8_lossy(&said.stdout).into_owned();
        text.trim().parse::<u32>().ok()
    });
    main.is_some_and(|main| main == pid || proc::parent(pid) == Some(main))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_unit_is_named_by_its_control_group() {
        let unit = |group| unit_of(group);
        assert_eq!(
            unit("/system.slice/aegis.service").as_deref(),
            Some("aegis.service")
        );
        assert_eq!(unit("/user.slice/user-1.slice/session-2.scope"), None);
        assert!(is_a_persons_unit(
            "/user.slice/user@1000.service/app.slice/db.service"
        ));
        assert!(!is_a_persons_unit(
            "/user.slice/user@1000.service/app.slice"
        ));
    }
}
