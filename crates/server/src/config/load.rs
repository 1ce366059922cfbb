//! Reads the configuration file and applies overrides from environment variables. Errors name the
//! offending key. The values are validated separately, in `check`.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};

use aegis_updates_host_os::files::read_settings;
use serde::Deserialize as _;
use toml::{Table, Value};

use super::Config;
use super::defaults::fill_defaults;
use super::merged::MergedValue;
use super::migration::migrate;

/// `AEGIS_UPDATES_LISTEN__API` overrides `api` in `[listen]`.
const PREFIX: &str = "AEGIS_UPDATES_";
/// Separates a table from its key. Variables without it are not configuration overrides.
const NESTING: &str = "__";
/// The table whose keys are the database's own variable names, so their case is preserved.
const CASE_SENSITIVE_TABLE: [&str; 2] = ["database", "environment"];
/// The lowest Jaro-Winkler similarity at which a known key is suggested for an unknown one.
const MIN_SIMILARITY: f64 = 0.7;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Error {
    Unreadable {
        path: PathBuf,
        why: String,
    },
    Malformed {
        source: String,
        why: String,
    },
    UnknownKey {
        source: String,
        key: String,
        nearest: Option<String>,
    },
    NotATable {
        variable: String,
        key: String,
    },
}

/// Loads the file at `path`. `variables` is the process's environment, passed in so that tests can
/// replace it. Blocking.
pub fn load(
    path: &Path,
    variables: impl IntoIterator<Item = (String, String)>,
) -> Result<Config, Error> {
    let text = read_settings(path).map_err(|error| Error::Unreadable {
        path: path.to_owned(),
        why: error.to_string(),
    })?;
    parse(&text, &path.display().to_string(), variables)
}

/// Parses `text` and applies the overrides in `variables`. `source` names the file in errors.
pub fn parse(
    text: &str,
    source: &str,
    variables: impl IntoIterator<Item = (String, String)>,
) -> Result<Config, Error> {
    let config = deserialize(text, source, variables)?;
    Ok(fill_defaults(migrate(config)))
}

fn deserialize(
    text: &str,
    source: &str,
    variables: impl IntoIterator<Item = (String, String)>,
) -> Result<Config, Error> {
    let mut variables: Vec<_> = variables
        .into_iter()
        .filter(|(name, _)| name.starts_with(PREFIX) && name.contains(NESTING))
        .collect();
    variables.sort();
    if variables.is_empty() {
        // Deserialize directly from the text, so that errors include a line number.
        return toml::from_str(text).map_err(|error| convert_error(source, &error));
    }
    let table: Table = toml::from_str(text).map_err(|error| convert_error(source, &error))?;
    let mut merged = MergedValue::from(Value::Table(table));
    for (name, value) in &variables {
        override_key(&mut merged, name, value)?;
    }
    let names: Vec<_> = variables.iter().map(|(name, _)| name.as_str()).collect();
    let sources = format!("{source} with {}", names.join(", "));
    Config::deserialize(merged).map_err(|error| convert_error(&sources, &error))
}

/// Sets the key that `variable` names, creating its parent tables as needed.
fn override_key(merged: &mut MergedValue, variable: &str, value: &str) -> Result<(), Error> {
    let mut current = merged;
    for key in keys(&variable[PREFIX.len()..]) {
        // A variable that has keys below it, such as the placeholder inserted below, becomes a
        // table.
        if let MergedValue::Variable(_) = current {
            *current = MergedValue::Table(BTreeMap::new());
        }
        let MergedValue::Table(table) = current else {
            return Err(Error::NotATable {
                variable: variable.to_owned(),
                key,
            });
        };
        current = table
            .entry(key)
            .or_insert_with(|| MergedValue::Variable(String::new()));
    }
    *current = MergedValue::Variable(value.to_owned());
    Ok(())
}

/// Splits a variable name into a key path. For example, `DATABASE__ENVIRONMENT__MY__NAME` is the
/// key `MY__NAME` in `[database.environment]`.
fn keys(path: &str) -> Vec<String> {
    let mut keys = Vec::new();
    let mut rest = path;
    while keys != CASE_SENSITIVE_TABLE
        && let Some((key, remainder)) = rest.split_once(NESTING)
    {
        keys.push(key.to_ascii_lowercase());
        rest = remainder;
    }
    let keeps_case = keys == CASE_SENSITIVE_TABLE;
    keys.push(if keeps_case {
        rest.to_owned()
    } else {
        rest.to_ascii_lowercase()
    });
    keys
}

/// Converts a TOML error. For an unknown field, serde lists every valid key, and this suggests only
/// the closest one.
fn convert_error(source: &str, error: &toml::de::Error) -> Error {
    let message = error.message();
    // The message quotes the unknown key in backticks, followed by each valid key.
    let mut quoted = message.split('`').skip(1).step_by(2);
    match quoted.next() {
        Some(key) if message.starts_with("unknown field") => {
            let nearest = quoted
                .map(|known| (strsim::jaro_winkler(key, known), known))
                .filter(|(similarity, _)| *similarity >= MIN_SIMILARITY)
                .max_by(|one, other| one.0.total_cmp(&other.0));
            Error::UnknownKey {
                source: source.to_owned(),
                key: key.to_owned(),
                nearest: nearest.map(|(_, known)| known.to_owned()),
            }
        }
        // A subtable creates `[database.http]` even if the file has no such heading.
        Some("health") if message.starts_with("missing field") => Error::Malformed {
            source: source.to_owned(),
            why: "the tables under [database.http] configure `adapter = \"http\"`, which also needs \
                  [database.http.health]. To count a data model of Aegis, use [database.inventory.NAME]"
                .to_owned(),
        },
        _ => Error::Malformed {
            source: source.to_owned(),
            why: error.to_string().trim_end().to_owned(),
        },
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unreadable { path, why } => write!(
                f,
                "failed to read the configuration {}: {why}. If it is elsewhere, add `--config FILE`. \
                 To create one, run `aegis-updates adopt`, or start from `aegis-updates config example`",
                path.display()
            ),
            Self::Malformed { source, why } => write!(f, "{source}: {why}"),
            Self::UnknownKey {
                source,
                key,
                nearest: Some(nearest),
            } => write!(
                f,
                "{source}: unknown key `{key}`; did you mean `{nearest}`?"
            ),
            Self::UnknownKey {
                source,
                key,
                nearest: None,
            } => write!(
                f,
                "{source}: unknown key `{key}`; `aegis-updates config example` lists every key"
            ),
            Self::NotATable { variable, key } => {
                write!(
                    f,
                    "{variable}: cannot set `{key}`, because its parent is not a table"
                )
            }
        }
    }
}

impl std::error::Error for Error {}
