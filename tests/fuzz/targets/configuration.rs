//! Fuzzes the configuration file and the environment variables that override it. A configuration
//! that parses must survive a round trip through TOML.

use aegis_updates_server::config::check::check;
use aegis_updates_server::config::example::EXAMPLE;
use aegis_updates_server::config::load::parse;

use crate::runner::{Target, Verdict};

/// Separates the file's text from the environment variables in an input. The variables follow as
/// one `NAME=value` per line.
const VARIABLES_SEPARATOR: char = '\u{1}';

#[test]
fn configuration() {
    let uncommented = EXAMPLE.replace("# ", "");
    let variables = [
        "AEGIS_UPDATES_LISTEN__API=127.0.0.1:1",
        "AEGIS_UPDATES_CLUSTER__URL_ALLOW=[\"https://a.example/\"]\nAEGIS_UPDATES_TIMEOUTS__READ=5s",
        "AEGIS_UPDATES_DATABASE__HTTP__PATH=/x\nAEGIS_UPDATES_LISTEN__INSECURE_PLAINTEXT=true",
        "AEGIS_UPDATES_NODE__NAME__DEEPER__STILL=1",
    ];
    // The seeds are the valid inputs to mutate: the example file, alone and with each of the first
    // two sets of variables.
    let mut seeds = vec![EXAMPLE.to_owned()];
    for variable_set in &variables[..2] {
        seeds.push(format!("{EXAMPLE}{VARIABLES_SEPARATOR}{variable_set}"));
    }
    let valid = seeds.iter().map(|text| text.clone().into_bytes());
    let mut seeds: Vec<_> = valid.collect();
    // Append the example's lines as comments, so that mutations can turn them into settings with
    // known keys, in any order.
    let lines: Vec<&str> = uncommented.lines().collect();
    for part in lines.chunks(6) {
        let wrapped = format!("{EXAMPLE}\n# {}", part.join("\n# "));
        seeds.push(wrapped.into_bytes());
    }
    let target = Target {
        name: "configuration",
        seeds,
        codec: None,
        inputs: 6_000,
        check: &|_, bytes| check_input(bytes),
    };
    target.run();
    // The last two sets of variables are not used as seeds, which must be valid. Only check that
    // they cause no panic.
    for variable_set in &variables[2..] {
        let _ = check_input(format!("{EXAMPLE}{VARIABLES_SEPARATOR}{variable_set}").as_bytes());
    }
}

fn check_input(bytes: &[u8]) -> Result<Verdict, String> {
    let text = String::from_utf8_lossy(bytes);
    let (text, variables) = text.split_once(VARIABLES_SEPARATOR).unwrap_or((&text, ""));
    let variables = variables.lines().filter_map(|line| {
        let (name, value) = line.split_once('=')?;
        Some((name.to_owned(), value.to_owned()))
    });
    let Ok(config) = parse(text, "fuzz", variables) else {
        return Ok(Verdict::Undecodable);
    };
    let is_invalid = !check(&config).is_empty();
    let serialized = toml::to_string(&config).map_err(|error| error.to_string())?;
    match parse(&serialized, "again", std::iter::empty()) {
        Ok(reparsed) if reparsed == config && is_invalid => Ok(Verdict::Rejected),
        Ok(reparsed) if reparsed == config => Ok(Verdict::Accepted),
        other => Err(format!("{config:?} was parsed again as {other:?}")),
    }
}
