//! Fuzzes Raft snapshot files (`image` in file and test names). The rows of a file that decodes
//! must survive a round trip, and restoring them must return either a state or an error.

use std::path::Path;

use aegis_updates_cluster::state_machine::persistence;
use aegis_updates_raft::application::Column;
use aegis_updates_raft::store::image_rows;

use crate::corpus::entry_samples;
use crate::runner::{Target, Verdict};

#[test]
fn images() {
    // Prefer an in-memory file system, because every snapshot write is synced.
    let dir = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir());
    let dir = dir.expect("failed to create a temporary directory");
    let path = dir.path().join("fuzzed.image");
    let mut seeds = Vec::new();
    // Build valid snapshot files to mutate. A sparse selection of the simulated states is enough,
    // because each one is written to a file.
    for sample in entry_samples().iter().step_by(97) {
        let rows = persistence::all_rows(&sample.state).expect("failed to encode the state");
        let to_application_row = |(key, value)| (Column::Application, key, value);
        let mut rows: Vec<_> = rows.into_iter().map(to_application_row).collect();
        // Add a placeholder journal row, so that the file has rows of both columns.
        rows.push((Column::Journal, vec![0; 12], b"{}".to_vec()));
        image_rows::write(&path, &rows).expect("failed to write the snapshot");
        seeds.push(std::fs::read(&path).expect("failed to read the snapshot"));
    }
    let target = Target {
        name: "images",
        seeds,
        codec: None,
        inputs: 3_000,
        check: &|_, bytes| check_input(&path, bytes),
    };
    target.run();
}

fn check_input(path: &Path, bytes: &[u8]) -> Result<Verdict, String> {
    std::fs::write(path, bytes).map_err(|error| error.to_string())?;
    let rows = image_rows::read(path).map_err(|error| error.to_string())?;
    let Some(rows) = rows else {
        return Ok(Verdict::Undecodable);
    };
    image_rows::write(path, &rows).map_err(|error| error.to_string())?;
    let reread = image_rows::read(path).map_err(|error| error.to_string())?;
    if reread.as_ref() != Some(&rows) {
        return Err("the rows changed in a round trip".to_owned());
    }
    // The cluster state is stored in the `Application` column.
    let select_application_row =
        |(column, key, value)| (column == Column::Application).then_some((key, value));
    match persistence::restore(rows.into_iter().filter_map(select_application_row)) {
        Ok(state) => persistence::digest(&state)
            .map(|_| Verdict::Accepted)
            .map_err(|error| error.to_string()),
        Err(_) => Ok(Verdict::Rejected),
    }
}
