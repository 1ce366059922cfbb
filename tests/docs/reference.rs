//! Checks that the reference pages for the CLI, exit codes, error codes and metrics match the code.
//! With `UPDATE_DOCS=1`, regenerates them.

use aegis_updates_cli::help::{Detail, GROUPS};
use aegis_updates_cli::{exit, help};
use aegis_updates_server::testing::METRIC_SECTIONS;
use aegis_updates_server::testing::error_catalog;
use clap::{Arg, Command};

use crate::{assert_current, table};

#[test]
fn cli_page_is_current() {
    let mut root = help::command(Detail::All);
    root.build();
    let mut page = String::new();
    // Each group of the help is a heading and a list of command names.
    let names = || GROUPS.iter().flat_map(|group| group.1);
    let summary = names().map(|name| {
        let about = root.find_subcommand(name).unwrap().get_about().unwrap();
        [format!("[`{name}`](#{name})"), about.to_string()]
    });
    page += &table(["Command", "Description"], summary);
    let globals = root.get_arguments().filter(|arg| arg.is_global_set());
    page += "\n## Global options\n\n";
    page += &table(["Option", "Description"], globals.map(argument_row));
    let roll = root.find_subcommand("roll").unwrap();
    for name in names() {
        add_command(&mut page, name, root.find_subcommand(name).unwrap(), roll);
    }
    assert_current("docs/reference/cli.md", &page);
}

/// Appends the section for a command and its subcommands. Flags that the command shares with `roll`
/// are listed by name only, with a link.
fn add_command(page: &mut String, path: &str, command: &Command, roll: &Command) {
    let level = if path.contains(' ') { "###" } else { "##" };
    let about = command.get_long_about().or(command.get_about());
    let about = about
        .unwrap_or_else(|| panic!("`{path}` has no description"))
        .to_string();
    let paragraphs = about.split("\n\n").map(sentence);
    *page += &format!(
        "\n{level} `{path}`\n\n{}\n",
        paragraphs.collect::<Vec<_>>().join("\n\n")
    );
    if command.has_subcommands() {
        let children = command.get_subcommands();
        for child in children.filter(|child| !child.is_hide_set() && child.get_name() != "help") {
            add_command(page, &format!("{path} {}", child.get_name()), child, roll);
        }
        return;
    }
    // A command without subcommands gets its usage, its arguments and its examples.
    let usage = command.clone().render_usage().to_string();
    *page += &format!("\n```text\n{usage}\n```\n");
    let arguments = command.get_arguments();
    let arguments = arguments.filter(|arg| !arg.is_global_set() && !arg.is_hide_set());
    let is_shared = |arg: &&Arg| {
        let same = |other| argument_row(other) == argument_row(arg);
        path != "roll" && !arg.is_positional() && roll.get_arguments().any(same)
    };
    let (shared, specific): (Vec<_>, Vec<_>) = arguments.partition(is_shared);
    if !specific.is_empty() {
        *page += &format!(
            "\n{}",
            table(
                ["Argument", "Description"],
                specific.into_iter().map(argument_row)
            )
        );
    }
    if !shared.is_empty() {
        let flags = shared
            .iter()
            .map(|arg| format!("`--{}`", arg.get_long().unwrap()));
        *page += &format!(
            "\nAs for [`roll`](#roll): {}.\n",
            flags.collect::<Vec<_>>().join(", ")
        );
    }
    let after_help = command
        .get_after_help()
        .map(ToString::to_string)
        .unwrap_or_default();
    // The first line of this text is the heading of the examples.
    if let Some((_, examples)) = after_help.split_once('\n') {
        let lines: Vec<_> = examples.lines().map(str::trim).collect();
        *page += &format!("\n```sh\n{}\n```\n", lines.join("\n"));
    }
}

/// Returns an argument's name and description as a table row.
fn argument_row(arg: &Arg) -> [String; 2] {
    let help = arg.get_long_help().or(arg.get_help());
    let help = help
        .unwrap_or_else(|| panic!("`{arg}` has no description"))
        .to_string();
    let mut parts: Vec<_> = help.split("\n\n").map(sentence).collect();
    if arg.get_action().takes_values() {
        let values = arg.get_possible_values();
        for value in values.iter().filter(|value| !value.is_hide_set()) {
            let help = value
                .get_help()
                .map(|help| format!(": {}", sentence(&help.to_string())));
            parts.push(format!(
                "<br>`{}`{}",
                value.get_name(),
                help.unwrap_or_default()
            ));
        }
        let defaults = arg.get_default_values().iter();
        parts.extend(defaults.map(|default| format!("[default: {}]", default.display())));
    }
    parts.extend(
        arg.get_env()
            .map(|name| format!("[env: `{}`]", name.display())),
    );
    [format!("`{arg}`"), parts.join(" ")]
}

/// Restores the full stop that clap removes from a summary line.
fn sentence(text: &str) -> String {
    let stop = if text.ends_with(['.', ']']) { "" } else { "." };
    format!("{text}{stop}")
}

#[test]
fn exit_code_page_is_current() {
    let rows = exit::HELP.lines().skip(1).map(|line| {
        let (code, meaning) = line.trim().split_once(' ').unwrap();
        [code.to_owned(), meaning.trim().to_owned()]
    });
    assert_current(
        "docs/reference/exit-codes.md",
        &table(["Code", "Meaning"], rows),
    );
}

#[test]
fn error_code_page_is_current() {
    let catalog = error_catalog();
    let rows = catalog.as_object().unwrap().iter().map(|(code, error)| {
        let details = error["details"].as_array().unwrap().iter();
        let details = details.map(|field| format!("`{}`", field.as_str().unwrap()));
        [
            format!("`{code}`"),
            error["status"].to_string(),
            details.collect::<Vec<_>>().join(", "),
            error["remedy"].as_str().unwrap().to_owned(),
        ]
    });
    let mut rows: Vec<_> = rows.collect();
    rows.sort();
    let page = table(["Code", "Status", "Details", "Remedy"], rows);
    assert_current("docs/reference/error-codes.md", &page);
}

#[test]
fn metrics_page_is_current() {
    let sections = METRIC_SECTIONS.iter().map(|(title, metrics)| {
        let rows = metrics.iter().map(|metric| {
            let labels = metric.labels.iter().map(|label| format!("`{label}`"));
            [
                format!("`{}`", metric.name),
                labels.collect::<Vec<_>>().join(", "),
                metric.help.to_owned(),
            ]
        });
        format!(
            "## {title}\n\n{}\n",
            table(["Metric", "Labels", "Description"], rows)
        )
    });
    assert_current("docs/reference/metrics.md", &sections.collect::<String>());
}
