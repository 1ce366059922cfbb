//! Generates shell completions and man pages from the command definitions.

use std::io;
use std::path::Path;

use clap::CommandFactory as _;
use clap_complete::Shell;

use super::Detail;
use crate::args::Cli;

pub(crate) fn completions(shell: Shell) -> String {
    // The Bash generator mistakes a hyphen in the program's name for the start of a subcommand.
    let name = if shell == Shell::Bash {
        "aegis_updates"
    } else {
        "aegis-updates"
    };
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command().name(name), name, &mut script);
    String::from_utf8_lossy(&script).replace(" aegis_updates\n", " aegis-updates\n")
}

/// Writes a page for each visible command, such as `aegis-updates-roll.1`.
pub(crate) fn man_pages(directory: &Path) -> io::Result<()> {
    clap_mangen::generate_to(super::command(Detail::All), directory)
}
