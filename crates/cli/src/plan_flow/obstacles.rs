//! Reports what would make a plan fail in staging whatever loss it accepts, so that the command need
//! not ask for a confirmation first.

use aegis_updates_api::plans::{CreatePlan, Preview};
use aegis_updates_model::base::text::format_names;

use super::forecast::{command_without, typed_arguments};
use crate::output::term::{self, note};
use crate::output::wrap::with_warnings;

pub(crate) enum StagingObstacle<'a> {
    /// Each node, with what its firewall does.
    Firewall(Vec<(&'a str, &'a str)>),
    /// The nodes that need `--allow-drift`, and the warnings that describe their changes.
    Drift(Vec<&'a str>, &'a [String]),
}

impl<'a> StagingObstacle<'a> {
    pub(crate) fn find(preview: &'a Preview, body: &CreatePlan) -> Option<Self> {
        let strategy = body.strategy.as_ref();
        let allows_drift = strategy.is_some_and(|it| it["allow_drift"] == true);
        let nodes = preview.waves.iter().flatten();
        let drifted = nodes.filter(|it| it.forecast.settings.is_drift && !allows_drift);
        let drifted = Vec::from_iter(drifted.map(|it| it.node.as_str()));
        let drift = (!drifted.is_empty()).then_some(Self::Drift(drifted, &preview.cautions));
        Self::find_firewall(preview).or(drift)
    }

    pub(crate) fn find_firewall(preview: &'a Preview) -> Option<Self> {
        let nodes = preview.waves.iter().flatten();
        let blocked =
            nodes.filter_map(|it| Some((it.node.as_str(), it.forecast.firewall.as_deref()?)));
        let blocked = Vec::from_iter(blocked);
        (!blocked.is_empty()).then_some(Self::Firewall(blocked))
    }

    pub(crate) fn report(&self) {
        match self {
            Self::Firewall(blocked) => {
                for (node, why) in blocked {
                    term::error(format!("{node} would refuse this plan, because {why}"));
                }
                note!("Nothing was changed. Correct the firewall, and repeat the command");
            }
            Self::Drift(nodes, cautions) => {
                note!("{}", with_warnings(String::new(), cautions).trim_end());
                term::error(format!(
                    "{} would refuse this plan, because of a change outside aegis-updates. Nothing was changed",
                    format_names(nodes)
                ));
                note!("{}", drift_advice(&typed_arguments(), nodes));
            }
        }
    }
}

fn drift_advice(typed: &[String], nodes: &[&str]) -> String {
    let mut command = format!("{} --allow-drift", command_without(typed, &[]));
    // `plan continue` has no such flag.
    if typed.iter().any(|it| it == "continue") {
        command = format!(
            "aegis-updates restart --nodes {} --allow-drift && {}",
            nodes.join(","),
            command_without(typed, &[])
        );
    }
    format!("Revert the change and repeat the command or, to apply the change, run:\n  {command}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drift_advice_adds_the_flag_only_to_a_command_that_has_it() {
        let advice = |typed: [&str; 2]| drift_advice(&typed.map(str::to_owned), &["a", "b"]);
        assert!(advice(["roll", "1.1.0"]).ends_with("  aegis-updates roll 1.1.0 --allow-drift"));
        assert!(advice(["plan", "continue"]).ends_with(
            "  aegis-updates restart --nodes a,b --allow-drift && aegis-updates plan continue"
        ));
    }
}
