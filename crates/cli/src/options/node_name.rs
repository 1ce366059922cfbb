//! Parses an argument that names a node. `adopt` turns a host's or database's name, such as `Db-2`
//! or `My_DB`, into a valid node name, so the commands accept that spelling too.

use aegis_updates_model::base::ids::{MalformedName, NodeName};

/// Returns the node's name. Text that cannot be a name is unchanged, so that its error quotes it.
fn normalize(text: &str) -> String {
    let is_name_character = |it: char| it.is_ascii_alphanumeric() || "-_. ".contains(it);
    let is_other_spelling = text.parse::<NodeName>().is_err()
        && text.starts_with(|it: char| it.is_ascii_alphanumeric())
        && text.chars().all(is_name_character);
    match is_other_spelling {
        true => NodeName::normalize(text),
        false => text.to_owned(),
    }
}

/// Parses a name that the server validates.
pub(crate) fn as_text(text: &str) -> Result<String, !> {
    Ok(normalize(text))
}

pub(crate) fn validated(text: &str) -> Result<NodeName, MalformedName> {
    normalize(text).parse()
}

#[cfg(test)]
mod tests {
    use std::ffi::OsString;

    use super::*;
    use crate::args::Cli;
    use crate::help::Detail;

    #[test]
    fn only_other_spellings_of_a_name_are_changed() {
        for (text, expected) in [("Db-2", "db-2"), ("My_DB", "my-db"), ("My DB", "my-db")] {
            assert_eq!(normalize(text), expected);
        }
        for text in ["db-", "", "../db", "db1,db2", "_db", "Dé"] {
            assert_eq!(normalize(text), text);
        }
    }

    #[test]
    fn commands_accept_the_name_as_the_host_spells_it() {
        let node = "show label logs retry skip drain undrain arm accept mark-down mark-up release-slot copies acknowledge-loss";
        let cluster = "transfer promote demote remove can-stop";
        let others = [
            "node delete-copy NODE c-1",
            "cluster moved NODE host:1",
            "cluster replace NODE --with NODE",
            "restart --nodes NODE,NODE",
            "scope set edge --nodes NODE",
            "journal list --node NODE --by NODE",
        ];
        let commands = (node.split(' ').map(|it| format!("node {it} NODE")))
            .chain(cluster.split(' ').map(|it| format!("cluster {it} NODE")))
            .chain(others.map(str::to_owned));
        for command in commands {
            let parse = |name: &str| {
                let line = format!("aegis-updates {}", command.replace("NODE", name));
                let args = line.split(' ').map(OsString::from).collect();
                format!("{:?}", Cli::parse_args(args, Detail::Common).unwrap().verb)
            };
            assert_eq!(parse("Db-2"), parse("db-2"), "{command}");
        }
    }
}
