//! Parses the command line, and prints the help or a usage error.

use std::ffi::OsString;
use std::io::Write as _;

use aegis_updates_model::base::format::CURRENT as STORED_FORMAT;
use clap::error::ErrorKind;
use clap::{FromArgMatches as _, ValueEnum as _};

use crate::args::Cli;
use crate::exit::Exit;
use crate::globals::Format;
use crate::help::{self, Detail};
use crate::output::{report, term};

impl Cli {
    /// Parses this process's arguments. If they request help or are invalid, prints the help or the
    /// usage error and exits.
    pub fn read() -> Self {
        Self::read_with_commit(None)
    }

    /// Like `read`, but `--version` also prints the commit that the binary was built from.
    pub fn read_with_commit(commit: Option<&str>) -> Self {
        let raw_args = std::env::args_os().collect::<Vec<_>>();
        // clap does not know `--help-all`. Pass it as `--help`, with the hidden options made
        // visible.
        let wants_full_help = raw_args.iter().any(|arg| arg == "--help-all");
        let args = raw_args.into_iter().map(|arg| {
            if arg == "--help-all" {
                "--help".into()
            } else {
                arg
            }
        });
        let detail = if wants_full_help {
            Detail::All
        } else {
            Detail::Common
        };
        let args: Vec<OsString> = args.collect();
        let format = requested_format(&args);
        // Scripts rely on `-V` printing a single line.
        let wants_build_details = args.iter().any(|arg| arg == "--version");
        Self::parse_args(args, detail).unwrap_or_else(|error| {
            if error.kind() == ErrorKind::DisplayVersion && wants_build_details {
                let text = format!("{error}{}", build_details(commit));
                // As in clap, a closed pipe is not an error.
                let _ = std::io::stdout().write_all(text.as_bytes());
                std::process::exit(0);
            }
            if error.use_stderr() {
                report::begin(format);
                let text = error.to_string();
                let message = text
                    .split("\n\n")
                    .next()
                    .unwrap_or_default()
                    .trim_start_matches("error: ");
                report::record_error(serde_json::json!({ "error": message }));
                term::finish(Exit::Usage);
            }
            error.exit()
        })
    }

    /// Parses a command line. A group without a command, such as `journal`, runs its `list`.
    pub fn parse_args(mut args: Vec<OsString>, detail: Detail) -> Result<Self, clap::Error> {
        let command = help::command(detail);
        let matches = command.clone().try_get_matches_from(&args);
        let matches = matches.or_else(|error| match error.kind() {
            ErrorKind::MissingSubcommand | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => {
                args.push("list".into());
                command.try_get_matches_from(&args).map_err(|_| error)
            }
            _ => Err(error),
        });
        Self::from_arg_matches(&matches?)
    }
}

/// Returns the lines that `--version` prints after the name and version.
fn build_details(commit: Option<&str>) -> String {
    match commit {
        None | Some("") => format!("stored format {STORED_FORMAT}\n"),
        Some(commit) => format!("commit {commit}\nstored format {STORED_FORMAT}\n"),
    }
}

/// Finds the output format in a command line that may not parse.
fn requested_format(args: &[OsString]) -> Format {
    let words: Vec<_> = args.iter().map(|arg| arg.to_string_lossy()).collect();
    let value_at = |(index, word): (usize, &std::borrow::Cow<'_, str>)| {
        let rest = word
            .strip_prefix("--output")
            .or_else(|| word.strip_prefix("-o"))?;
        let value = if rest.is_empty() {
            words.get(index + 1)?
        } else {
            rest.trim_start_matches('=')
        };
        Format::from_str(value, false).ok()
    };
    words
        .iter()
        .enumerate()
        .find_map(value_at)
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn build_details_omit_an_unknown_commit() {
        let last = format!("stored format {STORED_FORMAT}\n");
        assert_eq!(build_details(None), last);
        assert_eq!(build_details(Some("")), last);
        assert_eq!(build_details(Some("abc")), format!("commit abc\n{last}"));
    }

    #[test]
    fn group_without_command_runs_list() {
        let parse = |args: &str| {
            let args = args.split(' ').map(OsString::from);
            Cli::parse_args(args.collect(), Detail::Common).map(|cli| format!("{:?}", cli.verb))
        };
        for group in [
            "journal", "plan", "node", "release", "snapshot", "scope", "token",
        ] {
            let expected = parse(&format!("aegis-updates {group} list")).unwrap();
            assert_eq!(parse(&format!("aegis-updates {group}")).unwrap(), expected);
            assert_eq!(
                parse(&format!("aegis-updates {group} --yes")).unwrap(),
                expected
            );
        }
        assert!(parse("aegis-updates").is_err());
        assert!(parse("aegis-updates cluster").is_err());
        assert!(parse("aegis-updates plan show").is_err());
    }
}
