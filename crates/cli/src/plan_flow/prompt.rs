//! Describes a previewed plan for the confirmation prompt, or the reasons that it cannot start.

use std::collections::BTreeSet;

use aegis_updates_api::derive_request::{Obstacle, find_obstacles};
use aegis_updates_api::member::PreviewNode;
use aegis_updates_api::plans::Preview;
use aegis_updates_model::base::duration::format_duration;
use aegis_updates_model::base::ids::PlanId;
use aegis_updates_model::base::text::format_names;
use aegis_updates_model::plans::gates::Gate;
use aegis_updates_model::plans::version;

use crate::exit::Failure;
use crate::output;
use crate::output::wrap::with_warnings;

/// Returns whether every selected node already runs the release.
pub(crate) fn is_up_to_date(preview: &Preview) -> bool {
    let mut nodes = preview.waves.iter().flatten();
    nodes.all(|node| node.already_there)
}

/// Describes the roll to version `to` for the confirmation prompt, or returns the reasons that it
/// cannot start.
#[cfg_attr(feature = "testing", visibility::make(pub))]
pub(crate) fn previewed(preview: &Preview, to: &str) -> Result<String, Failure> {
    blockers(preview, None).check(&format!("{to} cannot be rolled now"))?;
    // If a node has this exact binary but reports another version, the requested version is wrong.
    for node in preview.waves.iter().flatten().filter(|it| it.already_there) {
        if let Some(running) = node.running.as_deref()
            && !version::is_same(running, to)
        {
            return Err(Failure::NotConfirmed(format!(
                "this binary is not version {to}: {} already runs it and reports version {running}",
                node.node
            )));
        }
    }
    if is_up_to_date(preview) {
        return Ok(format!(
            "nothing to do: all selected nodes already run {to}"
        ));
    }
    let duration = describe_duration(preview);
    let to = preview.version.as_deref().unwrap_or(to);
    let release = describe_release(preview)
        .map(|text| text + "\n")
        .unwrap_or_default();
    let description = format!(
        "{release}Roll {}; takes about {duration}",
        description(preview, to)
    );
    Ok(with_warnings(
        super::forecast::describe_clients(preview) + &description,
        &preview.cautions,
    ))
}

/// States which file the plan would install, and why that one.
pub(crate) fn describe_release(preview: &Preview) -> Option<String> {
    let (url, sha256) = (preview.binary_url.as_deref()?, preview.sha256?);
    let url = url.split('#').next().unwrap_or(url);
    let file = match (preview.archive_sha256, &preview.binary_path) {
        (None, _) => format!("binary {}", sha256.short()),
        (Some(archive), None) => {
            format!("binary {} in archive {}", sha256.short(), archive.short())
        }
        (Some(archive), Some(path)) => format!(
            "binary {path} ({}) in archive {}",
            sha256.short(),
            archive.short()
        ),
    };
    Some(format!(
        "Release: {file} from {url}, selected by {}",
        preview.selected_by.as_deref()?
    ))
}

/// Formats the old and new versions, the release's size, and the nodes in update order.
fn description(preview: &Preview, to: &str) -> String {
    let nodes: Vec<_> = preview.waves.iter().flatten().collect();
    let (up_to_date, to_update): (Vec<&PreviewNode>, Vec<_>) =
        nodes.iter().partition(|node| node.already_there);
    let running: BTreeSet<_> = to_update
        .iter()
        .filter_map(|node| node.running.as_deref())
        .collect();
    let running = running.into_iter().collect::<Vec<_>>().join(" and ");
    let names: Vec<&str> = to_update.iter().map(|node| node.node.as_str()).collect();
    let bytes = to_update.iter().find_map(|node| node.artifact_bytes);
    let size = bytes.map_or_else(String::new, |_| format!(" ({})", output::size(&bytes)));
    let up_to_date = match up_to_date.len() {
        0 => String::new(),
        count => format!("; {count} of {} nodes already up to date", nodes.len()),
    };
    let from = if running.is_empty() {
        String::new()
    } else {
        format!("{running} → ")
    };
    let nodes = format_names(&names);
    let pace = describe_pace(preview);
    format!("{from}{to}{size}, {pace}: {nodes}{up_to_date}")
}

/// Formats the estimated duration, and how much of it is the soak.
pub(crate) fn describe_duration(preview: &Preview) -> String {
    let total = format_duration(preview.takes_ms);
    match preview.soak_ms {
        ..1_000 => total,
        soak_ms => format!("{total} ({} of soak)", format_duration(soak_ms)),
    }
}

/// Describes how many nodes are updated at a time.
pub(crate) fn describe_pace(preview: &Preview) -> String {
    match preview.waves.as_slice() {
        [wave] if wave.len() > 1 => "all at once".to_owned(),
        [first, ..] if first.len() > 1 => format!("in {} waves", preview.waves.len()),
        _ => "one node at a time".to_owned(),
    }
}

/// Every reason that a previewed plan cannot start now.
pub(crate) struct Blockers {
    pub reasons: Vec<String>,
    /// The daemon's remedy if it would reject the plan, and otherwise empty.
    pub remedy: String,
}

impl Blockers {
    /// Fails with the reasons beneath `headline`, if there are any.
    pub(crate) fn check(self, headline: &str) -> Result<(), Failure> {
        if self.reasons.is_empty() {
            return Ok(());
        }
        Err(Failure::CannotStart {
            why: format!("{headline}\n  {}", self.reasons.join("\n  ")),
            remedy: self.remedy,
        })
    }
}

/// Describes the obstacles to a previewed plan, which replaces the `superseded` plan if one is given.
pub(crate) fn blockers(preview: &Preview, superseded: Option<PlanId>) -> Blockers {
    let (mut reasons, mut gates) = (Vec::new(), [].as_slice());
    let rejection = preview.refused.as_ref();
    for obstacle in find_obstacles(rejection, &preview.waves, &preview.blocked, superseded) {
        match obstacle {
            Obstacle::Rejected(refused) => {
                return Blockers {
                    reasons: vec![refused.to_string()],
                    remedy: refused.remedy.clone(),
                };
            }
            // A restart has no release.
            Obstacle::Unfetchable { nodes, why } if preview.sha256.is_none() => {
                reasons.push(format!("{}: {why}", format_names(&nodes)));
            }
            Obstacle::Unfetchable { nodes, why } => reasons.push(format!(
                "{} cannot stage the release: {why}",
                format_names(&nodes)
            )),
            Obstacle::Blocked(blocked) => gates = blocked,
        }
    }
    let mut nodes = preview.waves.iter().flatten();
    if nodes.any(|node| node.origin_failed == Some(true)) {
        reasons.push(
            "if the hosts cannot reach the server, upload the release with `aegis-updates roll VERSION --file FILE`, or import \
             signed releases with `aegis-updates release archive import ARCHIVE`"
                .to_owned(),
        );
    }
    // A hold is an operator's temporary block on updates, so explain how to release it.
    reasons.extend(gates.iter().map(|blocked| match blocked.gate {
        Gate::Hold => format!(
            "{}\n  to release your hold, run `aegis-updates cluster release-hold`. Add `--all` to release other operators' holds too",
            blocked.detail
        ),
        _ => blocked.detail.clone(),
    }));
    Blockers {
        reasons,
        remedy: String::new(),
    }
}
