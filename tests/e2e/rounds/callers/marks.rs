//! Searches for the administrator's password, the secrets and the records in places that must not have them.
//!
//! The password is in `database.credentials_file`, and not in the database's environment, whose values the
//! daemon stores in plain text. The marked records are keys, because Aegis itself replicates SQL in plain text.

use std::collections::BTreeMap;

use crate::rounds::alarms::cluster::hosts::Hosts;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Mark {
    Password,
    Secret,
    Record,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Place {
    /// The link between the hosts.
    Wire,
    /// The daemons' directories and logs.
    Disk,
    /// The responses to a viewer's token, and the notifications.
    Viewer,
}

/// A file in which each mark was found.
pub type Findings = BTreeMap<(Place, Mark), String>;

/// Returns every pair that is a leak. A host may keep the database's output, which can quote a record.
pub fn forbidden() -> impl Iterator<Item = (Place, Mark)> {
    [Place::Wire, Place::Disk, Place::Viewer]
        .into_iter()
        .flat_map(|place| [Mark::Password, Mark::Secret, Mark::Record].map(|mark| (place, mark)))
        .filter(|pair| *pair != (Place::Disk, Mark::Record))
}

pub fn search(hosts: &Hosts) -> Findings {
    let output = hosts.run("search_for_marks").concat();
    let find = |(place, mark)| {
        let prefix = format!("found {place:?} {mark:?} ");
        let file = output.lines().find_map(|line| line.strip_prefix(&prefix))?;
        Some(((place, mark), file.to_owned()))
    };
    forbidden().filter_map(find).collect()
}
