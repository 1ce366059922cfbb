//! Generates the configuration reference from the annotated example file that `aegis-updates config
//! example` prints, and checks that example against the parser.

use aegis_updates_server::config::Config;
use aegis_updates_server::config::example::EXAMPLE;

use crate::{assert_current, table};

/// A TOML table of the example.
struct Table {
    name: String,
    introduction: String,
    keys: Vec<Key>,
}

/// A key of the example, with the details from its comment.
struct Key {
    name: String,
    value: String,
    description: String,
    /// The type of the value.
    kind: String,
    /// When a change to the key takes effect.
    applies: String,
    /// `required`, `default: …`, or nothing if `value` is the default.
    note: Option<String>,
}

/// Parses the example. Each paragraph after the first is a table header or a key, with its comment.
fn tables() -> Vec<Table> {
    let mut tables: Vec<Table> = Vec::new();
    for paragraph in EXAMPLE.split("\n\n").skip(1) {
        let (comments, code): (Vec<_>, Vec<_>) =
            paragraph.lines().partition(|line| line.starts_with("# "));
        let mut comments: Vec<_> = comments.iter().map(|line| &line[2..]).collect();
        let [code] = code[..] else {
            panic!("expected one header or key: {paragraph}")
        };
        let code = code.trim_start_matches('#');
        if let Some(name) = code.strip_prefix('[') {
            let (name, introduction) = (name.replace(']', ""), comments.join("\n"));
            tables.push(Table {
                name,
                introduction,
                keys: Vec::new(),
            });
            continue;
        }
        // The comment's last line is `[type; applies; note]`, where the note is optional.
        let brackets = comments.pop().expect(paragraph);
        let mut attributes = brackets[1..brackets.len() - 1]
            .split("; ")
            .map(str::to_owned);
        let (name, value) = code.split_once(" = ").expect(paragraph);
        tables.last_mut().unwrap().keys.push(Key {
            name: name.to_owned(),
            value: value.to_owned(),
            description: comments.join(" "),
            kind: attributes.next().expect(paragraph),
            applies: attributes.next().expect(paragraph),
            note: attributes.next(),
        });
    }
    tables
}

/// Returns a file with every table, and the keys that `include` selects. `extra` is a table's name
/// and a line to add to it, or two empty strings for none.
fn file(include: impl Fn(&Key) -> bool, extra: (&str, &str)) -> String {
    let mut text = String::new();
    for table in tables() {
        text += &format!("[{}]\n", table.name.replace("NAME", "example"));
        for key in table.keys.iter().filter(|key| include(key)) {
            text += &format!("{} = {}\n", key.name, key.value);
        }
        if table.name == extra.0 {
            text += &format!("{}\n", extra.1);
        }
    }
    text
}

fn is_required(key: &Key) -> bool {
    key.note.as_deref() == Some("required")
}

#[test]
fn configuration_page_is_current() {
    let sections = tables().into_iter().map(|section| {
        let rows = section.keys.into_iter().map(|key| {
            let default = key.note.map(|note| note.replace("default: ", ""));
            let default = default.unwrap_or_else(|| format!("`{}`", key.value));
            [
                format!("`{}`", key.name),
                key.kind,
                default,
                key.applies,
                key.description,
            ]
        });
        let keys = table(["Key", "Type", "Default", "Applies", "Description"], rows);
        let text = format!(
            "## `[{}]`\n\n{}\n\n{keys}\n",
            section.name, section.introduction
        );
        // Remove the gap that an empty introduction leaves.
        text.replace("\n\n\n\n", "\n\n")
    });
    assert_current(
        "docs/reference/configuration.md",
        &sections.collect::<String>(),
    );
}

#[test]
fn example_values_parse() {
    toml::from_str::<Config>(&file(|_| true, ("", ""))).unwrap();
}

#[test]
fn values_shown_as_defaults_are_the_defaults() {
    let parse = |text: String| toml::to_string(&toml::from_str::<Config>(&text).unwrap()).unwrap();
    let minimal = parse(file(is_required, ("", "")));
    let with_defaults = parse(file(|key| is_required(key) || key.note.is_none(), ("", "")));
    assert_eq!(minimal, with_defaults);
}

/// Serde lists a table's keys when it rejects an unknown one.
#[test]
fn example_lists_every_key() {
    let tables = tables();
    let is_documented = |path: &str| {
        tables.iter().any(|table| {
            let mut keys = table
                .keys
                .iter()
                .map(|key| format!("{}.{}", table.name, key.name));
            format!("{}.", table.name).starts_with(&format!("{path}."))
                || keys.any(|key| key == path)
        })
    };
    // Add an unknown key to each table in turn, and finally to the top level.
    let table_cases = tables.iter().map(|table| {
        let text = file(is_required, (&table.name, "unknown = 1"));
        (format!("{}.", table.name), text)
    });
    for (prefix, text) in table_cases.chain([(String::new(), "unknown = 1".to_owned())]) {
        let error = toml::from_str::<Config>(&text).unwrap_err();
        assert!(error.message().starts_with("unknown field"), "{error}");
        // The error quotes the unknown key first, and then every valid key.
        for key in error.message().split('`').skip(3).step_by(2) {
            assert!(
                is_documented(&format!("{prefix}{key}")),
                "the example lacks {prefix}{key}"
            );
        }
    }
}
