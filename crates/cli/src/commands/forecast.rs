//! Explains what a plan's hosts already know: what clients will see, and why they would refuse it.

use std::collections::{BTreeMap, BTreeSet};

use aegis_updates_api::member::PreviewNode;
use aegis_updates_api::plans::Preview;
use aegis_updates_core::base::text::format_names;
use aegis_updates_host::process::systemd::shell_quote;

use super::plan_prompt::with_warnings;
use crate::exit::Exit;
use crate::output::term::{self, note};

/// The flags that `--nodes` replaces.
const SELECTORS: [&str; 3] = ["--nodes", "--scope", "--labels"];

/// Returns a line for each way in which the restarts affect clients.
pub(super) fn describe_clients(preview: &Preview) -> String {
    let mut nodes = BTreeMap::<_, Vec<_>>::new();
    for node in preview.waves.iter().flatten() {
        if let Some(impact) = node.forecast.clients {
            nodes
                .entry(impact.description())
                .or_default()
                .push(node.node.as_str());
        }
    }
    let line = |(impact, nodes): (&str, Vec<&str>)| {
        format!("Direct clients of {}: {impact}\n", format_names(&nodes))
    };
    nodes.into_iter().map(line).collect()
}

pub(super) struct KnownRefusal<'a> {
    refusing: Vec<&'a PreviewNode>,
    others: Vec<&'a PreviewNode>,
    cautions: &'a [String],
}

impl<'a> KnownRefusal<'a> {
    pub fn find(preview: &'a Preview) -> Option<Self> {
        let nodes = preview
            .waves
            .iter()
            .flatten()
            .filter(|it| !it.already_there);
        let (refusing, others): (Vec<_>, _) = nodes.partition(|it| it.forecast.is_refusal());
        (!refusing.is_empty()).then_some(Self {
            refusing,
            others,
            cautions: &preview.cautions,
        })
    }

    /// Prints the refusal, and returns the exit code with which the plan would have ended.
    pub fn report(&self) -> Exit {
        note!("{}", with_warnings(String::new(), self.cautions).trim_end());
        let nodes = format_names(&names(&self.refusing));
        term::error(format!(
            "the data checks on {nodes} would refuse this plan. Nothing was changed"
        ));
        self.print_advice();
        Exit::PlanFailed
    }

    pub fn print_advice(&self) {
        let typed = std::env::args_os()
            .skip(1)
            .map(|it| it.to_string_lossy().into_owned());
        let typed: Vec<String> = typed.collect();
        let forecasts = || self.refusing.iter().map(|it| &it.forecast);
        let losses: BTreeSet<&str> = forecasts().flat_map(|it| it.losses()).collect();
        let (mut command, mut cost) = (command_without(&typed, &[]), "without a rehearsal");
        if forecasts().any(|it| it.cannot_rehearse) {
            command += " --skip-rehearsal";
        }
        if !losses.is_empty() {
            command += &format!(
                " --accept-loss {}",
                shell_quote(&Vec::from_iter(losses).join(","))
            );
            cost = "and lose that data";
        }
        // `plan continue` and `scope cutover` cannot select nodes.
        let can_select = !typed.iter().any(|it| it == "continue" || it == "cutover");
        if can_select && !self.others.is_empty() {
            note!(
                "To leave out {}, run:\n  {} --nodes {}",
                format_names(&names(&self.refusing)),
                command_without(&typed, &SELECTORS),
                names(&self.others).join(",")
            );
        }
        note!("To proceed {cost}, run:\n  {command}");
    }
}

fn names<'a>(nodes: &[&'a PreviewNode]) -> Vec<&'a str> {
    nodes.iter().map(|it| it.node.as_str()).collect()
}

/// Returns the typed command without `flags`, and without the key that identifies its request. A URL's
/// query can be a secret, so such a URL becomes a placeholder.
fn command_without(typed: &[String], flags: &[&str]) -> String {
    let (mut command, mut words) = ("aegis-updates".to_owned(), typed.iter());
    while let Some(word) = words.next() {
        let flag = word.split('=').next().unwrap_or_default();
        if flags.contains(&flag) || flag == "--idempotency-key" {
            if flag == word {
                words.next();
            }
        } else if word.contains("://") && word.contains('?') {
            command += if flag == "--url" {
                " --url URL"
            } else {
                " URL"
            };
        } else {
            command += &format!(" {}", shell_quote(word));
        }
    }
    command
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_keeps_all_but_selectors_and_secrets() {
        let typed = [
            "roll",
            "--nodes",
            "a",
            "--labels=k=v",
            "--reason",
            "a b",
            "--url",
            "https://h/f?key=1",
        ];
        assert_eq!(
            command_without(&typed.map(str::to_owned), &SELECTORS),
            "aegis-updates roll --reason 'a b' --url URL"
        );
    }
}
