//! Lays out the help: groups the top-level commands, adds examples, and hides what a command ignores.
//!
//! The grammar and the descriptions come from the `clap` types. Nothing here changes what the parser accepts.

mod examples;
mod flags;
pub(crate) mod generate;

use std::fmt::Write as _;

use clap::{Arg, Command, CommandFactory as _};

use super::args::Cli;
use super::exit;
use crate::options::strategy;

/// The top-level commands by task, with the everyday commands first.
#[cfg_attr(feature = "testing", visibility::make(pub))]
pub(crate) const GROUPS: &[(&str, &[&str])] = &[
    (
        "Update the database",
        &["status", "roll", "watch", "explain", "rollback", "restart"],
    ),
    (
        "Manage plans, nodes and releases",
        &["plan", "upgrade", "node", "release", "version", "journal"],
    ),
    (
        "Set up a host",
        &["adopt", "doctor", "config", "serve", "completions"],
    ),
    ("Connect from another machine", &["context"]),
    (
        "Administer the cluster",
        &[
            "cluster", "token", "scope", "policy", "snapshot", "cache", "admin", "epoch",
        ],
    ),
];

/// Which flags the help lists.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Detail {
    /// `--help`: the flags that most users need.
    Common,
    /// `--help-all`: every flag that affects the command.
    All,
}

/// Returns the parser, with its help laid out.
#[cfg_attr(feature = "testing", visibility::make(pub))]
pub(crate) fn command(detail: Detail) -> Command {
    let root = Cli::command();
    let globals = root.get_arguments().filter(|arg| arg.is_global_set());
    let globals: Vec<Arg> = globals.cloned().collect();
    let root = root
        .mut_args(|arg| adjust_flag_help(arg, detail))
        .mut_subcommands(|command| lay_out(command, "", &globals, detail));
    let template = format!(
        "{{about}}\n\n{{usage-heading}} {{usage}}\n\n{}{}\n{{options}}{{after-help}}",
        grouped_commands(&root),
        heading(&root, "Global options"),
    );
    let epilogue = format!(
        "{}\n\nTo start, run `aegis-updates adopt --set-up` as root on a host where Aegis runs.\n\
         Run `aegis-updates COMMAND --help` for a command's options and examples.",
        exit::HELP
    );
    root.help_template(template).after_help(epilogue)
}

/// Lays out the help of one command and its subcommands. `parent` is the path of the command above
/// it.
fn lay_out(command: Command, parent: &str, globals: &[Arg], detail: Detail) -> Command {
    let path = format!("{parent} {}", command.get_name());
    let path = path.trim_start();
    // clap does not propagate a global flag to a command that declares it, so each command can hide its own copy.
    let mut command = command
        .args(globals)
        .mut_args(|arg| {
            if flags::applies(path, &arg) {
                adjust_flag_help(arg, detail)
            } else {
                arg.hide(true)
            }
        })
        .mut_subcommands(|child| lay_out(child, path, globals, detail));
    let examples = examples::for_command(path);
    if !examples.is_empty() {
        let mut text = heading(&command, "Examples");
        for example in examples {
            let _ = write!(text, "\n  {}", examples::command_line(example));
        }
        command = command.after_help(text);
    }
    command
}

/// Appends the server's default to a strategy flag, and reveals a rarely used flag for `--help-all`.
fn adjust_flag_help(mut arg: Arg, detail: Detail) -> Arg {
    if detail == Detail::All {
        arg = arg.hide(false);
    }
    let Some(default) = strategy::default_of(arg.get_id().as_str()) else {
        return arg;
    };
    if let Some(help) = arg.get_help().cloned() {
        arg = arg.help(format!("{help} [default: {default}]"));
    }
    if let Some(help) = arg.get_long_help().cloned() {
        arg = arg.long_help(format!("{help}\n\n[default: {default}]"));
    }
    arg
}

/// Renders the top-level commands under the headings in `GROUPS`.
fn grouped_commands(root: &Command) -> String {
    let style = root.get_styles().get_literal();
    let mut text = String::new();
    for (title, names) in GROUPS {
        let _ = writeln!(text, "{}", heading(root, title));
        for command in names.iter().filter_map(|name| root.find_subcommand(name)) {
            let (name, about) = (command.get_name(), command.get_about());
            let about = about.cloned().unwrap_or_default();
            let _ = writeln!(text, "  {style}{name:<12}{style:#} {about}");
        }
        text.push('\n');
    }
    text
}

fn heading(command: &Command, title: &str) -> String {
    let style = command.get_styles().get_header();
    format!("{style}{title}:{style:#}")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the help text for a command line that ends in `--help` or `--help-all`.
    fn help(command_line: &str) -> String {
        let detail = if command_line.ends_with("--help-all") {
            Detail::All
        } else {
            Detail::Common
        };
        let command_line = format!("aegis-updates {}", command_line.trim_end_matches("-all"));
        let parsed = command(detail).try_get_matches_from(command_line.split(' '));
        // clap returns the help as an error.
        parsed.unwrap_err().to_string()
    }

    #[test]
    fn every_visible_command_is_in_one_group() {
        let root = command(Detail::Common);
        let visible = root
            .get_subcommands()
            .filter(|subcommand| !subcommand.is_hide_set());
        let mut visible: Vec<_> = visible.map(Command::get_name).collect();
        let mut grouped: Vec<_> = GROUPS.iter().flat_map(|group| group.1).copied().collect();
        visible.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(visible, grouped);
    }

    #[test]
    fn tables_name_only_existing_commands() {
        let root = Cli::command();
        for path in flags::paths() {
            let mut words = path.split(' ');
            let subcommand = words.try_fold(&root, |command, word| command.find_subcommand(word));
            assert!(subcommand.is_some(), "{path}");
        }
    }

    #[test]
    fn commands_list_only_flags_that_apply() {
        let drain = help("node drain --help-all");
        assert!(drain.contains("--drain-grace") && drain.contains("--reason"));
        assert!(!drain.contains("--canary"), "{drain}");
        let status = help("status --help-all");
        assert!(status.contains("--endpoint") && !status.contains("--yes"));
        assert!(!help("doctor --help-all").contains("--endpoint"));
        assert!(!help("roll --help").contains("--rollback-notice"));
        assert!(help("roll --help-all").contains("--rollback-notice"));
    }

    #[test]
    fn hidden_flags_still_parse() {
        for words in [
            "node drain db1 --canary 1",
            "--yes status",
            "doctor --reason x",
        ] {
            let words = format!("aegis-updates {words}");
            let parsed = command(Detail::Common).try_get_matches_from(words.split(' '));
            assert!(parsed.is_ok(), "{words}");
        }
    }
}
