//! `release show`, which prints the details of one signed release, and `release verify`, which
//! checks that it can be rolled (installed by a rolling update) or matches a locally rebuilt
//! binary.
//!
//! The API field `not_for_us` is the reason why this cluster cannot roll the release.

use std::path::Path;

use aegis_updates_api::client::Error;
use aegis_updates_api::releases::Release;
use aegis_updates_host_release::keys::digest;
use aegis_updates_model::plans::version::parse_requested;
use aegis_updates_model::releases::provenance::Provenance;

use super::cells::{format_size, names};
use crate::exit::{Exit, Failure};
use crate::output;
use crate::output::activation::format_activation;
use crate::output::term::{data, note};
use crate::output::{Column, columns};
use crate::session::{CommandResult, Session};

const RELEASE: &[Column<Release>] = columns![Release:
    "version" version, "platform" platform, "size" size_bytes as format_size, "sha256" sha256, "notes" notes,
    "built from" provenance as source, "certified by" builders as names, "upgrades from" upgrades_from,
    "backs up data" back_up_data, "irreversible" irreversible, "hard fork" hard_fork,
    "runs on" runs_on as names,
    "can be rolled" not_for_us as format_rollable, "rolled automatically" activation as format_activation,
];

pub(crate) async fn show(session: &Session, version: &str) -> CommandResult {
    let release = find_signed_release(session, version).await?;
    output::print_fields(session.globals.output, &release, &release, RELEASE);
    Ok(Exit::Reached)
}

/// Checks that a release can be rolled or, with `rebuilt`, that a local binary is identical to it.
/// The connected member has already verified the signatures against its trusted root.
pub(crate) async fn verify(
    session: &Session,
    version: &str,
    rebuilt: Option<&Path>,
) -> CommandResult {
    let release = find_signed_release(session, version).await?;
    let Release {
        version, sha256, ..
    } = &release;
    let problem = match rebuilt {
        None => release.not_for_us.clone(),
        Some(file) => {
            let local_digest = digest(file).map_err(Failure::usage)?;
            (local_digest != *sha256).then(|| {
                format!(
                    "{} does not match the signed release {version}\n  signed  {sha256}\n  yours   {local_digest}\n  \
                     help: to see the release's source and build inputs, run `aegis-updates release show {version}`",
                    file.display()
                )
            })
        }
    };
    if let Some(why) = problem {
        note!("{why}");
        return Ok(Exit::Refused);
    }
    match rebuilt {
        Some(file) => note!(
            "{} is identical to the signed binary of {version}",
            file.display()
        ),
        None => note!("{version} is signed and can be rolled"),
    }
    // Print a line that the operator can add to the hosts' `origins.rebuilt` file.
    if rebuilt.is_some() {
        data(&format!("{sha256}  {version}"));
    }
    Ok(Exit::Reached)
}

async fn find_signed_release(session: &Session, version: &str) -> Result<Release, Failure> {
    if let Ok(requested) = parse_requested(version) {
        match session.client.release(&requested).await {
            Ok(response) => return Ok(response.release),
            Err(Error::Refused(error)) if error.body.code == "no_such_release" => {}
            Err(error) => return Err(error.into()),
        }
    }
    if session.client.roots().await?.url.is_none() {
        return Err(Failure::usage(
            "this cluster trusts no release repository; run `aegis-updates release trust ROOT --at URL` first",
        ));
    }
    Err(Failure::usage(format!(
        "{version} is not a signed release; list the signed releases with `aegis-updates release list`"
    )))
}

fn source(provenance: &Option<Provenance>) -> String {
    let Some(Provenance {
        id,
        source,
        commit,
        inputs,
    }) = provenance
    else {
        return "not specified".to_owned();
    };
    let inputs = inputs
        .iter()
        .map(|(name, sha256)| format!("\n{name} {sha256}"));
    format!(
        "{source}\ncommit {commit}{}\nrelease id {id}",
        inputs.collect::<String>()
    )
}

/// Formats whether the release can be rolled. The argument is the reason why it cannot, if any.
fn format_rollable(blocked_reason: &Option<String>) -> String {
    match blocked_reason {
        Some(why) => format!("no: {why}"),
        None => "yes".to_owned(),
    }
}
