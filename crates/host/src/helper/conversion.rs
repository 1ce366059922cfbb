//! Converts Aegis's documents for a rollback, in the root helper.
//!
//! A new release may store a *model* (one kind of data) in files that the previous binary cannot
//! read. A conversion reads that model through the database's API, and writes it as the plain JSON
//! files of the older format. The result is saved as a *copy*, which the rollback restores in place
//! of the model's directory.
//!
//! The export is first written to the *scratch* directory, the temporary space in the store of
//! copies. `run` exports from the live database. A trial, which runs a binary on a copy of the
//! data, calls `export` and `keep` itself.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use aegis_updates_host_database::{
    Adapter, CopyStore, DataDir, EXPORT, check_room, reserve_scratch,
};
use aegis_updates_host_os::copy_contents;
use aegis_updates_host_os::files::io_context;
use aegis_updates_model::data::error::DataError;
use aegis_updates_model::data::reading::Reading;
use aegis_updates_model::data::trial::Conversion;

use super::file_jobs::Location;

/// Exports from the live database, saves the result, and returns the exported counts. `is_wanted`
/// tells whether the daemon is still waiting.
pub(crate) async fn run(
    location: &Location,
    conversion: &Conversion,
    adapter: &Adapter,
    is_wanted: impl Fn() -> bool,
) -> Result<Reading, DataError> {
    let data = location.open()?;
    let store = location.store(&data)?;
    let _room = reserve_scratch(&data, &store, false, &is_wanted)?;
    let convert = async {
        let scratch = store.empty_scratch()?;
        let reading = export(conversion, adapter, &data, &scratch).await?;
        if !is_wanted() {
            return Err(DataError::failed("it was cancelled"));
        }
        keep(conversion, &data, &store).map(|()| reading)
    };
    let result = convert.await;
    store.remove_scratch()?;
    result
}

/// Writes the export into `scratch`, and returns its counts. The files get the read and write
/// permissions of the model's directory in `data`.
pub(crate) async fn export(
    conversion: &Conversion,
    adapter: &Adapter,
    data: &DataDir,
    scratch: &DataDir,
) -> Result<Reading, DataError> {
    let model = Path::new(&conversion.model);
    let original = data.inspect(model)?;
    let mode = original.map_or(0o600, |it| it.permissions().mode() & 0o666);
    let directory = Path::new(EXPORT);
    scratch.run("create", directory, |path| fs::create_dir(path))?;
    let create = |name: &str| {
        let created = scratch.run("create", &directory.join(name), |path| {
            let file = File::create_new(path)?;
            file.set_permissions(Permissions::from_mode(mode))?;
            Ok(file)
        });
        created.map_err(DataError::from)
    };
    let reading = adapter.as_aegis()?.export_documents(create).await?;
    // A restore replaces the whole directory, so a file that belongs to no collection of the
    // database is copied as it is. Otherwise it would be lost.
    let entries = data.list(model)?;
    let collections = adapter.as_aegis()?.count_documents().await?;
    for entry in entries {
        let name = entry.file_name().unwrap_or_default().to_string_lossy();
        let is_file = data.inspect(&entry)?.is_some_and(|it| it.is_file());
        let exported = scratch.inspect(&directory.join(&*name))?;
        let is_collection = name
            .strip_suffix(".json")
            .is_some_and(|it| collections.contains_key(it));
        if is_file && exported.is_none() && !is_collection {
            let source = data.open_file(&entry)?;
            copy_contents(&source, &create(&name)?).map_err(io_context("copy", &entry))?;
        }
    }
    Ok(reading)
}

/// Saves the export as a copy. Fails unless the rollback then still has room for two things: a copy
/// of the files that it replaces, and the restored export, which is larger than the compressed
/// files.
pub(crate) fn keep(
    conversion: &Conversion,
    data: &DataDir,
    store: &CopyStore,
) -> Result<(), DataError> {
    let export_bytes = store.save_export(data, &conversion.copy, &conversion.model)?;
    check_room(data, store, 1, export_bytes)
}
