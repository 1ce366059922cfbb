//! Lists every fail point in the source, with the scenario in which a process reaches it. In the
//! labels, `image` is a Raft snapshot and `ledger` is the host's durable record of its progress.
//!
//! The module also selects the fail points that a run covers, and tests that the list matches the
//! source.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

/// What must happen for a process to reach a fail point.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scenario {
    /// An update of the host's own node. The daemon dies when it reaches the fail point for the nth
    /// time.
    Roll(u32),
    /// A leadership transfer, because a rolling update has reached the leader's node.
    Handoff,
    /// `cluster init`, which dies when it reaches the fail point for the nth time.
    Init(u32),
    /// The first `serve` of a new cluster.
    FirstServe,
    /// `cluster join`.
    Join,
    /// A member needs a Raft snapshot, because the entries that it lacks were purged.
    Behind,
    /// A former leader restarts with entries that no other member has.
    Truncated,
}

use Scenario::{Behind, FirstServe, Handoff, Init, Join, Roll, Truncated};

pub const LABELS: [(&str, Scenario); 76] = [
    ("vote.before", Handoff),
    ("vote.written", Handoff),
    ("vote.synced", Handoff),
    ("log.append.before", Roll(4)),
    ("log.append.written", Roll(5)),
    ("log.sync.before", Roll(6)),
    ("log.sync.after", Roll(7)),
    ("log.truncate.before", Truncated),
    ("log.truncate.written", Truncated),
    ("log.purge.before", Roll(1)),
    ("log.purge.written", Roll(1)),
    ("state.before", Roll(7)),
    ("state.written", Roll(8)),
    ("image.build.before", Roll(1)),
    ("image.build.written", Roll(1)),
    ("image.build.synced", Roll(1)),
    ("image.build.renamed", Roll(1)),
    ("image.adopt.before", Roll(1)),
    ("image.adopt.synced", Roll(1)),
    ("image.adopt.swept", Roll(1)),
    ("image.receive.begin", Behind),
    ("image.receive.chunk", Behind),
    ("image.receive.whole", Behind),
    ("image.receive.synced", Behind),
    ("image.install.before", Behind),
    ("image.install.renamed", Behind),
    ("image.install.marked", Behind),
    ("image.install.rows", Behind),
    ("image.install.written", Behind),
    ("image.install.replaced", Behind),
    ("store.owner.before", FirstServe),
    ("store.owner.synced", FirstServe),
    ("store.format.before", FirstServe),
    ("store.format.renamed", FirstServe),
    ("pki.written", Init(1)),
    ("pki.synced", Init(3)),
    ("pki.renamed", Init(4)),
    ("identity.before", Init(1)),
    ("identity.after", FirstServe),
    ("joining.before", Join),
    ("joining.after", Join),
    ("joining.forget", Join),
    ("marker.before", FirstServe),
    ("marker.linked", FirstServe),
    ("files.written", Roll(2)),
    ("files.synced", Roll(3)),
    ("files.renamed", Roll(4)),
    ("files.removed", Roll(1)),
    ("ledger.allowed.before", Roll(1)),
    ("ledger.allowed.after", Roll(1)),
    ("ledger.save.before", Roll(3)),
    ("ledger.save.after", Roll(4)),
    ("mirrored.written", Roll(3)),
    ("download.created", Roll(1)),
    ("download.whole", Roll(1)),
    ("download.synced", Roll(1)),
    ("download.kept", Roll(1)),
    ("stage.before", Roll(1)),
    ("stage.after", Roll(1)),
    ("lock.acting.before", Roll(1)),
    ("lock.acting.after", Roll(1)),
    ("backup.created", Roll(1)),
    ("backup.copied", Roll(1)),
    ("backup.synced", Roll(1)),
    ("backup.kept", Roll(1)),
    ("prepare.created", Roll(1)),
    ("prepare.copied", Roll(1)),
    ("prepare.attributed", Roll(1)),
    ("prepare.synced", Roll(1)),
    ("prepare.ready", Roll(1)),
    ("swap.before", Roll(1)),
    ("swap.after", Roll(1)),
    ("stop.before", Roll(1)),
    ("stop.after", Roll(1)),
    ("start.before", Roll(1)),
    ("start.after", Roll(1)),
];

/// The fail points that a normal run covers. `LABELS=all` adds the rest, and `LABELS=a,b` selects
/// by name.
const DEFAULT_LABELS: [&str; 12] = [
    "log.truncate.written",
    "log.append.written",
    "image.adopt.synced",
    "image.install.marked",
    "image.install.rows",
    "ledger.save.after",
    "prepare.copied",
    "swap.before",
    "swap.after",
    "identity.before",
    "store.format.renamed",
    "joining.after",
];

/// Returns the fail points that the environment variable `LABELS` selects and whose scenario
/// matches the predicate.
pub fn selected_labels(
    matches_scenario: impl Fn(Scenario) -> bool,
) -> Vec<(&'static str, Scenario)> {
    let selection = std::env::var("LABELS").unwrap_or_default();
    let named: Vec<&str> = selection.split(',').map(str::trim).collect();
    let is_selected = |label: &str| match selection.as_str() {
        "" => DEFAULT_LABELS.contains(&label),
        "all" => true,
        _ => named.contains(&label),
    };
    let all = LABELS.into_iter();
    all.filter(|(label, scenario)| matches_scenario(*scenario) && is_selected(label))
        .collect()
}

#[test]
fn label_list_matches_the_source() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut in_source: BTreeMap<String, usize> = BTreeMap::new();
    for file in sources(&root.join("crates")).chain(sources(&root.join("raft/src"))) {
        let text = fs::read_to_string(&file).unwrap();
        for call in text.split("fail_point(\"").skip(1) {
            let label = call.split('"').next().unwrap_or_default();
            *in_source.entry(label.to_owned()).or_default() += 1;
        }
    }
    // `real_aegis::relocation` in the end-to-end tests cuts the power at these, on a real host.
    in_source.retain(|label, _| !label.starts_with("move.") && !label.starts_with("shared."));
    // Each label must occur exactly once in the source.
    let listed: BTreeMap<String, usize> = LABELS
        .iter()
        .map(|(label, _)| ((*label).to_owned(), 1))
        .collect();
    assert_eq!(in_source, listed);
    assert!(LABELS.len() >= 40);
    assert!(
        DEFAULT_LABELS
            .iter()
            .all(|label| listed.contains_key(*label))
    );
}

/// Returns every Rust file under `directory`.
fn sources(directory: &Path) -> Box<dyn Iterator<Item = PathBuf>> {
    let entries = fs::read_dir(directory).unwrap();
    Box::new(entries.flat_map(|entry| {
        let path = entry.unwrap().path();
        if path.is_dir() {
            return sources(&path);
        }
        let is_rust = path.extension().is_some_and(|extension| extension == "rs");
        Box::new(is_rust.then_some(path).into_iter())
    }))
}
