//! Gives a node its own binary again, if leaving a cluster has turned its path into a link.

use aegis_updates_host_os::files::io_context;
use aegis_updates_host_os::{Install, files, guarded, has_private_link};

use crate::binary::install::running::install_copy;

/// Replaces the link, if there is one, with a copy of the binary that it would start. Returns
/// whether there was one.
pub fn replace_with_copy(install: &Install) -> Result<bool, files::Error> {
    if !has_private_link(install) {
        return Ok(false);
    }
    let own = install.program();
    guarded::open(own)
        .and_then(|target| install_copy(target, std::process::id(), own))
        .map_err(io_context("copy the binary behind the link", own))?;
    Ok(true)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use aegis_updates_host_os::create_private_link;

    use super::*;

    #[test]
    fn link_follows_the_shared_file_until_it_is_a_copy_again() {
        let directory = tempfile::tempdir().unwrap();
        let [own, shared] = ["own", "shared"].map(|name| directory.path().join(name));
        let install = Install::from(&own).with_shared(Some(shared.clone()));
        for path in [&own, &shared] {
            fs::write(path, "old").unwrap();
        }
        assert!(!replace_with_copy(&install).unwrap());
        for _ in 0..2 {
            create_private_link(&own, &shared).unwrap();
        }
        fs::write(&shared, "new").unwrap();
        assert_eq!(fs::read_to_string(&own).unwrap(), "new");

        assert!(replace_with_copy(&install).unwrap());
        fs::write(&shared, "newer").unwrap();
        assert_eq!(fs::read_to_string(&own).unwrap(), "new");
        assert_eq!(files::entries(directory.path()).unwrap().len(), 2);
    }
}
