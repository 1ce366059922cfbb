//! Finds the files behind a unit's `LoadCredential=`. systemd shows its copies only to that unit, and
//! removes them when the unit stops. All functions block.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use aegis_updates_host_os::proc;

use super::systemctl;

pub const DIRECTORY: &str = "/run/credentials";

/// Maps the path at which process `pid` finds each credential to the file that its unit loads.
pub fn sources(pid: u32) -> BTreeMap<PathBuf, PathBuf> {
    // The process could claim any directory in its environment, so the control group names the unit.
    let group = proc::control_group(pid).unwrap_or_default();
    let unit = group.split('/').find(|it| it.ends_with(".service"));
    let has_credentials =
        proc::environment(pid).is_some_and(|it| it.contains_key("CREDENTIALS_DIRECTORY"));
    let Some(unit) = unit.filter(|_| has_credentials) else {
        return BTreeMap::new();
    };
    // `systemctl show` cannot print this setting.
    let output = systemctl().args(["cat", "--", unit]).as_std_mut().output();
    let definition = output.map(|it| it.stdout).unwrap_or_default();
    parse(unit, &String::from_utf8_lossy(&definition))
}

fn parse(unit: &str, definition: &str) -> BTreeMap<PathBuf, PathBuf> {
    let name = unit.trim_end_matches(".service");
    let (prefix, instance) = name.split_once('@').unwrap_or((name, ""));
    let specifiers = [
        ("%n", unit),
        ("%N", name),
        ("%p", prefix),
        ("%i", instance),
        ("%I", instance),
        ("%E", "/etc"),
        ("%S", "/var/lib"),
    ];
    let mut sources = BTreeMap::new();
    for line in definition.lines() {
        let Some(value) = line.trim().strip_prefix("LoadCredential=") else {
            continue;
        };
        if value.is_empty() {
            sources.clear();
            continue;
        }
        let expand = |text: String, (key, value): &(&str, &str)| text.replace(key, value);
        let value = specifiers.iter().fold(value.to_owned(), expand);
        let (id, source) = value.split_once(':').unwrap_or((&value, &value));
        // An absolute path replaces the directory.
        let source = Path::new("/etc/credstore").join(source);
        sources.insert(Path::new(DIRECTORY).join(unit).join(id), source);
    }
    sources
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sources_follow_specifiers_resets_and_the_store() {
        let definition = "LoadCredential=old:/x\nLoadCredential=\nLoadCredential=cert:%E/db/%i.crt\n\
                          # LoadCredential=no:/y\nLoadCredential=key";
        let expected =
            [("cert", "/etc/db/a.crt"), ("key", "/etc/credstore/key")].map(|(id, source)| {
                (
                    Path::new("/run/credentials/db@a.service").join(id),
                    source.into(),
                )
            });
        assert_eq!(parse("db@a.service", definition), expected.into());
    }
}
