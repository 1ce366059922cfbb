//! Explains what a plan's hosts already know: what clients will see, and why they would refuse it.

use std::collections::{BTreeMap, BTreeSet};

use aegis_updates_api::consent::MissingConsent;
use aegis_updates_api::member::PreviewNode;
use aegis_updates_api::node_ref::NodeRef;
use aegis_updates_api::plan::{NodeStatus, Plan};
use aegis_updates_api::plans::Preview;
use aegis_updates_host_os::shell_quote;
use aegis_updates_model::base::ids::NodeName;
use aegis_updates_model::base::text::format_names;
use aegis_updates_model::plans::spec::Kind;

use crate::exit::Exit;
use crate::output::term::{self, note};
use crate::output::wrap::with_warnings;

/// The flags that `--nodes` replaces.
const SELECTORS: [&str; 3] = ["--nodes", "--scope", "--labels"];

/// Returns a line for each way in which the restarts affect clients.
pub(crate) fn describe_clients(preview: &Preview) -> String {
    let mut nodes = BTreeMap::<_, Vec<_>>::new();
    for node in preview.waves.iter().flatten() {
        if let Some(impact) = node.forecast.clients {
            nodes
                .entry(impact.description())
                .or_default()
                .push(node.node.as_str());
        }
    }
    let total = preview.waves.iter().flatten().count();
    let line = |(impact, nodes): (&str, Vec<&str>)| match nodes.len() == total {
        true => format!("Direct clients: {impact}\n"),
        false => format!("Direct clients of {}: {impact}\n", format_names(&nodes)),
    };
    nodes.into_iter().map(line).collect()
}

pub(crate) struct KnownRefusal<'a> {
    refusing: Vec<&'a PreviewNode>,
    others: Vec<&'a PreviewNode>,
    missing: &'a [MissingConsent],
    cautions: &'a [String],
}

impl<'a> KnownRefusal<'a> {
    pub(crate) fn find(preview: &'a Preview) -> Option<Self> {
        let nodes = preview
            .waves
            .iter()
            .flatten()
            .filter(|it| !it.already_there);
        let (refusing, others): (Vec<_>, _) = nodes.partition(|it| it.forecast.is_refusal());
        (!refusing.is_empty()).then_some(Self {
            refusing,
            others,
            missing: &preview.missing_consent,
            cautions: &preview.cautions,
        })
    }

    /// Prints the refusal, and returns the exit code with which the plan would have ended.
    pub(crate) fn report(&self) -> Exit {
        note!("{}", with_warnings(String::new(), self.cautions).trim_end());
        let nodes = format_names(&names(&self.refusing));
        term::error(format!(
            "the data checks on {nodes} would refuse this plan. Nothing was changed"
        ));
        self.print_advice();
        Exit::PlanFailed
    }

    pub(crate) fn print_advice(&self) {
        let typed = typed_arguments();
        let is_drain = |node: &&PreviewNode| node.forecast.drain_loses.is_some();
        match self.refusing.iter().any(is_drain) {
            true => self.print_drain_advice(&command_without(&typed, &[])),
            false => note!(
                "{}",
                advice(&typed, &groups(self.missing), &names(&self.others))
            ),
        }
    }

    /// Prints the `node drain` command with the consent that its one node needs.
    pub(crate) fn print_drain_advice(&self, command: &str) {
        print_drain_commands(command, self.missing);
    }

    /// Splits the plan's nodes, if the only objection is that some have no data directory.
    pub(crate) fn without_nodes_in_memory(&self) -> Option<Omission> {
        let is_in_memory =
            |node: &&PreviewNode| !node.forecast.cannot_rehearse && !node.forecast.misses_writes;
        let typed = typed_arguments();
        if !self.refusing.iter().all(is_in_memory) || !can_select_nodes(&typed) {
            return None;
        }
        let omitted_names = format_names(&names(&self.refusing));
        let erases = self.refusing.iter().flat_map(|it| &it.forecast.erases);
        Some(Omission {
            erases: erases.cloned().collect(),
            nodes: NodeRef::names(self.others.iter().map(|it| &it.node)),
            omitted: NodeRef::names(self.refusing.iter().map(|it| &it.node)),
            warning: format!(
                "this plan leaves out {omitted_names}, where a restart erases all data because there is no --data-dir"
            ),
            omitted_names,
            advice: advice(&typed, &groups(self.missing), &[]),
        })
    }
}

/// Prints the commands that proceed, if a plan has ended because its hosts refused it.
pub(crate) fn print_advice_after(plan: &Plan) {
    let missing = MissingConsent::of_plan(plan);
    // An active plan would block a new one.
    if missing.is_empty() || plan.ended_at.is_none() {
        return;
    }
    let typed = typed_arguments();
    if plan.kind == Kind::Drain {
        return print_drain_commands(&command_without(&typed, &[]), &missing);
    }
    let has_refused = |node: &NodeName| missing.iter().any(|it| it.nodes.contains(node));
    let nodes = plan.nodes.iter();
    let others = nodes.filter(|it| it.status != NodeStatus::Updated && !has_refused(&it.node));
    let others = Vec::from_iter(others.map(|it| it.node.as_str()));
    note!("{}", advice(&typed, &groups(&missing), &others));
}

fn print_drain_commands(command: &str, missing: &[MissingConsent]) {
    for (flags, nodes) in groups(missing) {
        note!("To proceed {}", flags.describe(&nodes, command.to_owned()));
    }
}

/// Groups the refusing nodes by the flags that they need.
fn groups(missing: &[MissingConsent]) -> BTreeMap<Flags<'_>, Vec<&str>> {
    let entries = missing.iter().map(|consent| {
        let flags = Flags {
            losses: consent.accept_loss.iter().map(String::as_str).collect(),
            skips_rehearsal: consent.skip_rehearsal,
        };
        (flags, consent.nodes.iter().map(NodeName::as_str).collect())
    });
    entries.collect()
}

/// A plan without the nodes that would refuse it.
pub(crate) struct Omission {
    /// Empty if every node would refuse it.
    pub nodes: Vec<NodeRef>,
    pub omitted: Vec<NodeRef>,
    pub omitted_names: String,
    /// The models that a restart of the omitted nodes erases.
    pub erases: BTreeSet<String>,
    pub warning: String,
    /// The commands for the omitted nodes.
    pub advice: String,
}

pub(crate) fn typed_arguments() -> Vec<String> {
    let arguments = std::env::args_os().skip(1);
    arguments
        .map(|it| it.to_string_lossy().into_owned())
        .collect()
}

/// Three commands cannot select nodes, and the nodes of a hard fork must restart together.
fn can_select_nodes(typed: &[String]) -> bool {
    !typed.iter().any(|it| {
        matches!(
            it.as_str(),
            "continue" | "cutover" | "restore" | "--hard-fork"
        )
    })
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Flags<'a> {
    losses: BTreeSet<&'a str>,
    skips_rehearsal: bool,
}

impl Flags<'_> {
    /// Completes a sentence such as "To proceed" with the cost on `nodes`, and appends the command.
    fn describe(&self, nodes: &[&str], mut command: String) -> String {
        let mut cost = "without a rehearsal".to_owned();
        if self.skips_rehearsal {
            command += " --skip-rehearsal";
        }
        if !self.losses.is_empty() {
            let models = Vec::from_iter(self.losses.iter().copied());
            command += &format!(" --accept-loss {}", shell_quote(&models.join(",")));
            cost = format!("and lose data ({})", models.join(", "));
        }
        format!("{cost} on {}, run:\n  {command}", format_names(nodes))
    }
}

/// Returns the commands that complete a refused plan. A flag covers its whole plan, so each group gets
/// a plan of its own, after the `others` have tried the release with every check (R19).
fn advice(typed: &[String], groups: &BTreeMap<Flags<'_>, Vec<&str>>, others: &[&str]) -> String {
    if !can_select_nodes(typed) {
        let flags = Flags {
            losses: groups.keys().flat_map(|it| it.losses.clone()).collect(),
            skips_rehearsal: groups.keys().any(|it| it.skips_rehearsal),
        };
        let nodes = Vec::from_iter(groups.values().flatten().chain(others).copied());
        return format!(
            "The flags cover every node of this plan. To proceed {}",
            flags.describe(&nodes, command_without(typed, &[]))
        );
    }
    let command = |nodes: &[&str]| {
        format!(
            "{} --nodes {}",
            command_without(typed, &SELECTORS),
            nodes.join(",")
        )
    };
    let first = || {
        format!(
            "To proceed on {}, with every check, run:\n  {}",
            format_names(others),
            command(others)
        )
    };
    let mut steps = Vec::from_iter((!others.is_empty()).then(first));
    for (flags, nodes) in groups {
        let lead = if steps.is_empty() {
            "To"
        } else {
            "Only if that succeeds, to"
        };
        steps.push(format!(
            "{lead} proceed {}",
            flags.describe(nodes, command(nodes))
        ));
    }
    steps.join("\n")
}

/// Names, before the confirmation, every node that `--accept-loss` covers.
pub(crate) fn warn_of_consent(models: &[String], nodes: &[&str]) {
    if !models.is_empty() && !nodes.is_empty() {
        let warning = format!(
            "you accept a loss of {} on {}",
            models.join(", "),
            nodes.join(", ")
        );
        note!("{}", with_warnings(String::new(), &[warning]).trim_end());
    }
}

fn names<'a>(nodes: &[&'a PreviewNode]) -> Vec<&'a str> {
    nodes.iter().map(|it| it.node.as_str()).collect()
}

/// Returns the typed command without `flags`, and without the key that identifies its request. A URL's
/// query can be a secret, so such a URL becomes a placeholder.
pub(crate) fn command_without(typed: &[String], flags: &[&str]) -> String {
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
    fn each_command_accepts_only_the_losses_of_its_nodes() {
        let flags = |model| Flags {
            losses: [model].into(),
            skips_rehearsal: false,
        };
        let groups = [(flags("keys"), vec!["a"]), (flags("sql"), vec!["b"])].into();
        let text = advice(&["restart".to_owned()], &groups, &["c", "d"]);
        assert!(text.contains("to proceed and lose data (keys) on a, run:"));
        let commands = text
            .lines()
            .filter_map(|it| it.strip_prefix("  aegis-updates restart "));
        assert_eq!(
            Vec::from_iter(commands),
            [
                "--nodes c,d",
                "--nodes a --accept-loss keys",
                "--nodes b --accept-loss sql"
            ]
        );
    }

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
