//! Describes the command-line interface for comparison with that of the previous release.
//!
//! The resulting `Manifest` maps each command and argument, including hidden ones and aliases, to
//! its properties, such as `switch` or `default=5s`.

use clap::{Arg, ArgAction, Command};

use crate::manifest::{Manifest, presence};

pub fn manifest(root: &Command) -> Manifest {
    let mut manifest = Manifest::default();
    add_command(&mut manifest, root.get_name(), root);
    manifest
}

/// Adds a command with its arguments and subcommands. `path` is the command as typed, such as
/// `aegis-updates plan create`.
fn add_command(manifest: &mut Manifest, path: &str, command: &Command) {
    manifest.item(path);
    for (index, argument) in command.get_positionals().enumerate() {
        let key = format!("{path} <{}>", index + 1);
        manifest.add(&key, presence(argument.is_required_set()));
        add_argument(manifest, &key, argument);
    }
    for argument in command.get_arguments() {
        let longs = argument.get_all_aliases().unwrap_or_default();
        let longs = longs.into_iter().chain(argument.get_long());
        let shorts = argument.get_all_short_aliases().unwrap_or_default();
        let shorts = shorts.into_iter().chain(argument.get_short());
        let keys = longs.map(|long| format!("{path} --{long}"));
        let keys = keys.chain(shorts.map(|short| format!("{path} -{short}")));
        for key in keys {
            manifest.add(&key, presence(argument.is_required_set()));
            add_argument(manifest, &key, argument);
        }
    }
    for subcommand in command.get_subcommands() {
        for name in subcommand.get_all_aliases().chain([subcommand.get_name()]) {
            add_command(manifest, &format!("{path} {name}"), subcommand);
        }
    }
}

/// Adds an argument's properties under `key`.
fn add_argument(manifest: &mut Manifest, key: &str, argument: &Arg) {
    if argument.is_global_set() {
        manifest.add(key, "global");
    }
    if let Some(variable) = argument.get_env() {
        manifest.add(key, format!("env={}", variable.display()));
    }
    if !argument.get_action().takes_values() {
        return manifest.add(key, "switch");
    }
    manifest.add(key, "value");
    if matches!(argument.get_action(), ArgAction::Append) {
        manifest.add(key, "repeatable");
    }
    if let Some(delimiter) = argument.get_value_delimiter() {
        manifest.add(key, format!("delimiter={delimiter}"));
    }
    for default in argument.get_default_values() {
        manifest.add(key, format!("default={}", default.display()));
    }
    for value in argument.get_possible_values() {
        for name in value.get_name_and_aliases() {
            manifest.add(key, format!("={name}"));
        }
    }
}
