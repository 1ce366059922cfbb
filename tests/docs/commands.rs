//! Checks that every `aegis-updates …` command in the docs, the help, `deploy/` and the product's
//! source is accepted by the CLI's parser.
//!
//! A command that starts with the program's name must be complete. A mention without it, such as
//! `plan resume`, may leave out required arguments, but the ones that it has must be valid.

use std::path::PathBuf;

use aegis_updates_cli::help;
use aegis_updates_cli::help::Detail;
use clap::Command;
use clap::error::{ContextKind, ErrorKind};

use crate::{files, markdown_files, read, root};

const PROGRAM: &str = "aegis-updates ";
/// Stands for a `{placeholder}` of a format string.
const PLACEHOLDER: &str = "HOLE";
/// Text that only looks like a command, or whose flag names are computed. Each entry is the end of
/// the file's path, and the text.
const NOT_COMMANDS: [(&str, &str); 8] = [
    (
        "journal.rs",
        "journal list{} --limit {}{all}{overview} --{cursor_flag} {next}",
    ),
    ("help", "COMMAND --help"),
    ("cli.md", "COMMAND -h"),
    ("page.js", "status ${status}"),
    ("attention/mod.rs", "roll "),
    ("attention/versions.rs", "roll "),
    ("state.rs", "journal"),
    ("pki/mod.rs", "cluster {cluster}"),
];

/// Finds commands in text and parses them.
struct Checker {
    /// The CLI's own parser.
    strict: Command,
    /// Accepts any value, for commands with placeholders.
    lenient: Command,
}

impl Checker {
    fn new() -> Self {
        fn accept_any_value(command: Command) -> Command {
            let command = command.mut_args(|arg| {
                if arg.get_action().takes_values() {
                    arg.value_parser(clap::value_parser!(String))
                } else {
                    arg
                }
            });
            command.mut_subcommands(accept_any_value)
        }
        let strict = help::command(Detail::All);
        Self {
            lenient: accept_any_value(strict.clone()),
            strict,
        }
    }

    /// Returns whether the text starts with a command, and not with prose such as "aegis-updates performs".
    fn starts_with_command(&self, text: &str) -> bool {
        let first = text
            .split([' ', '`', '"', '\n', '<'])
            .next()
            .unwrap_or_default();
        first.starts_with("--") || self.strict.find_subcommand(first).is_some()
    }

    /// Returns the commands in the text, each with whether it must be complete.
    fn find(&self, text: &str) -> Vec<(String, bool)> {
        let text = text.replace("\\\n", " ").replace("\\\"", "'");
        let mut commands = Vec::new();
        // Commands that start with the program's name. The character before the name determines
        // where the command ends.
        for (offset, _) in text.match_indices(PROGRAM) {
            let (before, rest) = (&text[..offset], &text[offset + PROGRAM.len()..]);
            let end = match before.chars().last() {
                Some('`') => rest.find('`'),
                Some('"') => rest.find(['"', '`']),
                Some('>') => rest.find('<'),
                Some('\'') => rest.find('\''),
                _ if before.ends_with("Usage: ") || !self.starts_with_command(rest) => continue,
                // The command may end a string literal.
                _ if before.rsplit('\n').next().unwrap().matches('"').count() % 2 == 1 => {
                    rest.find(['"', '`'])
                }
                _ => rest.find(['\n', '`']),
            };
            if before.ends_with('`') || self.starts_with_command(rest) {
                commands.push((rest[..end.unwrap_or(rest.len())].to_owned(), true));
            }
        }
        // Mentions: spans in backticks that start with a subcommand.
        let spans = text
            .lines()
            .flat_map(|line| line.split('`').skip(1).step_by(2));
        let mentions = spans
            .filter(|span| span.contains(' ') && !span.starts_with('-') && !span.contains(" = "));
        let mentions = mentions.filter(|span| self.starts_with_command(span));
        commands.extend(mentions.map(|span| (span.to_owned(), false)));
        commands
    }

    /// Checks that a command parses. A format placeholder may expand to nothing, so a failing
    /// command is retried with its placeholders removed, starting from the last.
    fn check(&mut self, command: &str, complete: bool) -> Result<(), String> {
        let mut words = words(command);
        let error = match self.parse(&words, complete) {
            Ok(()) => return Ok(()),
            Err(error) => error,
        };
        while let Some(last) = words.iter().rposition(|word| word.ends_with(PLACEHOLDER)) {
            let trimmed = words[last].strip_suffix(PLACEHOLDER).unwrap().to_owned();
            words.splice(last..=last, Some(trimmed).filter(|word| !word.is_empty()));
            if self.parse(&words, complete).is_ok() {
                return Ok(());
            }
        }
        Err(error)
    }

    fn parse(&mut self, words: &[String], complete: bool) -> Result<(), String> {
        let argv = || {
            ["aegis-updates"]
                .into_iter()
                .chain(words.iter().map(String::as_str))
        };
        let Err(mut error) = self.strict.try_get_matches_from_mut(argv()) else {
            return Ok(());
        };
        // If the rejected value is only a placeholder, parse again without validating values.
        let value = error
            .get(ContextKind::InvalidValue)
            .map(ToString::to_string);
        if value.as_deref().is_some_and(is_placeholder) {
            match self.lenient.try_get_matches_from_mut(argv()) {
                Ok(_) => return Ok(()),
                Err(other) => error = other,
            }
        }
        // A mention may lack a value, an argument or a subcommand.
        let lacks_value = value.as_deref() == Some("");
        match error.kind() {
            ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => Ok(()),
            ErrorKind::MissingRequiredArgument | ErrorKind::InvalidValue
                if !complete && (lacks_value || value.is_none()) =>
            {
                Ok(())
            }
            ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand | ErrorKind::MissingSubcommand
                if !complete =>
            {
                Ok(())
            }
            _ => Err(error.to_string().lines().take(2).collect()),
        }
    }
}

/// Returns whether a value stands for one that the reader supplies, such as `NAME` or `$VERSION`.
fn is_placeholder(word: &str) -> bool {
    let is_upper = word.chars().any(char::is_uppercase) && !word.chars().any(char::is_lowercase);
    is_upper || word.contains(PLACEHOLDER) || word.contains(['$', '…'])
}

/// Splits a command as a shell would, up to the first redirection, separator or comment. Each `{…}`
/// becomes `PLACEHOLDER`, and the brackets around optional arguments are dropped.
fn words(command: &str) -> Vec<String> {
    let (mut words, mut word, mut closing_delimiter) = (Vec::new(), String::new(), None);
    for character in command.replace("--help-all", "--help").chars().chain([' ']) {
        match (closing_delimiter, character) {
            (Some(end), _) if end == character => closing_delimiter = None,
            (Some('}'), _) => {}
            (Some(_), _) => word.push(character),
            (None, '"' | '\'') => closing_delimiter = Some(character),
            (None, '(') => closing_delimiter = Some(')'),
            (None, '{') => {
                closing_delimiter = Some('}');
                word.push_str(PLACEHOLDER);
            }
            (None, '[' | ']') => {}
            (None, '>' | '<' | '|' | '&' | ';' | '#' | ')' | '\\') => {
                // A `2` here is the start of `2>`, not an argument.
                words.extend(Some(word).filter(|word| !word.is_empty() && word != "2"));
                break;
            }
            (None, ' ' | '\n') if word.is_empty() => {}
            (None, ' ' | '\n') => words.push(std::mem::take(&mut word)),
            (None, _) => word.push(character),
        }
    }
    words
}

/// Returns the help of a command and of all commands below it.
fn all_help(command: &mut Command) -> String {
    let mut text = command.clone().term_width(0).render_long_help().to_string();
    let children = command.get_subcommands_mut();
    text.extend(
        children
            .filter(|child| !child.is_hide_set() && child.get_name() != "help")
            .map(all_help),
    );
    text
}

/// Returns what a source file can print, which excludes its comments and tests.
fn printable_text(path: PathBuf) -> Option<(PathBuf, String)> {
    let relative = path.strip_prefix(root()).unwrap();
    if relative
        .iter()
        .any(|part| part == "tests" || part == "tests.rs")
    {
        return None;
    }
    let text = read(&path);
    let product = text.split("#[cfg(test)]\nmod tests {").next().unwrap();
    let lines = product
        .lines()
        .filter(|line| !line.trim_start().starts_with("//"));
    Some((path, lines.collect::<Vec<_>>().join("\n")))
}

/// Returns the help, the docs and what the product can print, each with its path.
fn sources() -> Vec<(PathBuf, String)> {
    let mut help = help::command(Detail::All);
    help.build();
    let mut sources = vec![(PathBuf::from("help"), all_help(&mut help))];
    sources.extend(
        markdown_files()
            .into_iter()
            .map(|path| (path.clone(), read(path))),
    );
    let product = ["src", "crates", "raft/src", "deploy"]
        .into_iter()
        .flat_map(files);
    // The help's own source is covered by its rendered text.
    let product = product.filter(|path| !path.parent().unwrap().ends_with("help"));
    sources.extend(product.filter_map(printable_text));
    sources
}

#[test]
fn saved_tokens_are_private() {
    let commands = [
        "cluster init",
        "cluster join-token",
        "token create",
        "token rotate",
    ];
    let (mut count, mut problems) = (0, Vec::new());
    for (path, text) in sources() {
        for line in text.lines().filter(|line| line.contains(" > ")) {
            if commands.iter().any(|command| line.contains(command)) {
                count += 1;
                if !line.contains("(umask 077; ") {
                    problems.push(format!("{}: {line}", path.display()));
                }
            }
        }
    }
    assert!(count > 10, "the search found only {count} commands");
    assert!(problems.is_empty(), "{}", problems.join("\n"));
}

#[test]
fn every_printed_command_parses() {
    let mut checker = Checker::new();
    let (mut count, mut problems) = (0, Vec::new());
    for (path, text) in sources() {
        for (command, complete) in checker.find(&text) {
            if NOT_COMMANDS
                .iter()
                .any(|(file, text)| path.ends_with(file) && command == *text)
            {
                continue;
            }
            count += 1;
            let problem = checker.check(&command, complete);
            problems.extend(
                problem
                    .err()
                    .map(|why| format!("{}: `{command}`: {why}", path.display())),
            );
        }
    }
    println!("{count} commands");
    assert!(count > 1000, "the search found only {count} commands");
    assert!(problems.is_empty(), "{}", problems.join("\n"));
}

#[test]
fn invalid_commands_are_detected() {
    let mut checker = Checker::new();
    for text in [
        "<code>aegis-updates token create NAME</code>",
        "run `aegis-updates token create`",
        "run `aegis-updates rol 1.0.0`",
        "\"aegis-updates node drain {node} --for soon\"",
        "use `plan resume --backward`",
        "sudo aegis-updates cluster join > log",
    ] {
        let [(command, complete)] = &checker.find(text)[..] else {
            panic!("expected one command in {text}");
        };
        assert!(checker.check(command, *complete).is_err(), "{text}");
    }
}
