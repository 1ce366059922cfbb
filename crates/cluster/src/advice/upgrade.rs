//! The advice for a cluster whose hosts run different cluster versions of aegis-updates.

use aegis_updates_model::base::text::format_names;

use super::wait::{Wait, WaitKind};

/// Names the hosts that remain to be upgraded.
pub fn older_hosts(nodes: &[&str]) -> Wait {
    let verb = if nodes.len() == 1 { "runs" } else { "run" };
    let detail = format!(
        "{} still {verb} an older aegis-updates",
        format_names(nodes)
    );
    install(detail, "on each of those hosts")
}

/// Tells a host that remains to be upgraded which hosts are ahead of it.
pub fn newer_hosts(nodes: &[&str]) -> Wait {
    let verb = if nodes.len() == 1 { "runs" } else { "run" };
    let detail = format!("{} {verb} a newer aegis-updates", format_names(nodes));
    install(detail, "on this host")
}

fn install(detail: String, place: &str) -> Wait {
    Wait::new(WaitKind::NeedsPerson, "upgrade_unfinished", None, detail)
        .then("the databases keep serving; the version that has a majority of the voters is in control")
        .help(place, "apt install ./PACKAGE.deb")
}
