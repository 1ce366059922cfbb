//! Runs `cluster init` and `cluster join`. Repeating either succeeds and changes nothing.

use std::io::{self, Write as _};
use std::os::fd::AsFd as _;
use std::path::Path;

use aegis_updates_cli::output::term::note;
use aegis_updates_cli::output::{self, term};
use aegis_updates_cli::{Exit, Format, Globals};
use aegis_updates_host_os::files;
use aegis_updates_model::plans::origins::unrestricted_warning;
use aegis_updates_raft::pki::Authority;
use aegis_updates_server::{Identity, bootstrap};
use serde_json::{Value, json};
use tempfile::NamedTempFile;

use super::host_setup::start_command;
use super::{fail, note_config_flag, read_valid_config, report_bootstrap_error, ticket};
use crate::config::command::note_loopback;

/// Runs `cluster init`, which writes a new cluster's identity to disk. The daemon creates the
/// cluster when it starts. The admin token goes to `token_path`, or else to standard output.
pub(crate) fn init(
    path: &Path,
    authority: Option<Authority>,
    token_path: Option<&Path>,
    globals: &Globals,
) -> Exit {
    let Some(config) = read_valid_config(path) else {
        return Exit::Configuration;
    };
    if let Some(identity) = bootstrap::founded_here(&config, authority.as_ref()) {
        note!(
            "no change: this host already created cluster {}, and its admin token is not shown again",
            identity.cluster
        );
        if token_path.map_or_else(is_stdout_an_empty_file, |path| !path.exists()) {
            note!(
                "warning: if you no longer have that token, create another with `aegis-updates token create --role admin`"
            );
        }
        return print_result(globals, &identity, json!({ "changed": false }));
    }
    // Create the file first, so that a wrong path does not lose the token.
    let token_file = token_path.map(|path| {
        NamedTempFile::new_in(files::parent(path))
            .map(|file| (file, path))
            .map_err(|error| format!("cannot write {}: {error}", path.display()))
    });
    let token_file = match token_file.transpose() {
        Ok(token_file) => token_file,
        Err(message) => return fail(Exit::Usage, message),
    };
    let formed = match bootstrap::init(&config, authority) {
        Ok(formed) => formed,
        Err(error @ bootstrap::Error::Owned { .. }) => {
            let exit = report_bootstrap_error(error);
            note_config_flag(path);
            return exit;
        }
        Err(error) => return report_bootstrap_error(error),
    };
    note_loopback(&config);
    if let Some(warning) = unrestricted_warning(&config.cluster.url_allow) {
        note!("warning: {warning}");
    }
    note!(
        "Created cluster {}. Start the daemon on this host: `{}`",
        formed.identity.cluster,
        start_command(path, "enable --now")
    );
    let token = formed.token.reveal();
    let mut result = serde_json::Map::from_iter([
        ("changed".to_owned(), true.into()),
        ("ca_fingerprint".to_owned(), json!(formed.ca_fingerprint)),
    ]);
    match (token_file, globals.output) {
        (Some((file, path)), _) => match save_token(file, path, token) {
            Ok(()) => note!("Saved the admin token in {}.", path.display()),
            Err(error) => {
                let remedy = "Once the daemon runs, create another with `aegis-updates token create --role admin`";
                return fail(
                    Exit::Storage,
                    format!(
                        "failed to save the admin token in {}: {error}. {remedy}",
                        path.display()
                    ),
                );
            }
        },
        (None, Format::Json | Format::Yaml) => {
            drop(result.insert("token".to_owned(), token.into()))
        }
        (None, Format::Table | Format::Name) => {
            note!("The admin token is written to standard output. It cannot be shown again.");
            term::secret(token);
        }
    }
    print_result(globals, &formed.identity, result.into())
}

fn save_token(mut file: NamedTempFile, path: &Path, token: &str) -> io::Result<()> {
    writeln!(file, "{token}")?;
    file.as_file().sync_all()?;
    file.persist(path)?;
    Ok(())
}

/// Returns whether a redirection may just have emptied the file that held the token.
fn is_stdout_an_empty_file() -> bool {
    let file = io::stdout()
        .as_fd()
        .try_clone_to_owned()
        .map(std::fs::File::from);
    file.and_then(|file| file.metadata())
        .is_ok_and(|it| it.is_file() && it.len() == 0)
}

/// Runs `cluster join`. The host starts to take part in Raft when its daemon starts.
pub async fn join(path: &Path, token_file: &Path, globals: &Globals) -> Exit {
    let Some(config) = read_valid_config(path) else {
        return Exit::Configuration;
    };
    let ticket = match ticket(token_file) {
        Ok(ticket) => ticket,
        Err(exit) => return exit,
    };
    let node = &config.node.name;
    if let Some(identity) = bootstrap::current_membership(&config, &ticket).await {
        note!(
            "no change: this host is already a member of cluster {}. To join again, first run `aegis-updates cluster remove {node}` on another member",
            identity.cluster
        );
        return print_result(globals, &identity, json!({ "changed": false }));
    }
    let identity = match bootstrap::join(&config, &ticket).await {
        Ok(identity) => identity,
        Err(error) => return report_bootstrap_error(error),
    };
    note!(
        "{node} is now member {} of cluster {}. Start the daemon on this host: `{}`",
        identity.member,
        identity.cluster,
        start_command(path, "enable --now")
    );
    if config.node.joins_watched {
        note!("The node is observe-only until you run `aegis-updates node arm {node}`.");
    }
    print_result(globals, &identity, json!({ "changed": true }))
}

fn print_result(globals: &Globals, identity: &Identity, mut result: Value) -> Exit {
    if let Some(fields) = result.as_object_mut() {
        fields.insert("cluster".to_owned(), json!(identity.cluster));
        fields.insert("node".to_owned(), json!(identity.node));
        fields.insert("member".to_owned(), json!(identity.member));
    }
    output::print_for_programs(globals.output, &result);
    Exit::Reached
}
