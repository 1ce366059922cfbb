//! Converts Aegis's documents for a rollback, in the root helper.
//!
//! A new release may store a model in files that the previous binary cannot read. A conversion *exports*
//! that model: it reads the records through the database's API, and writes them as the plain JSON files of
//! the older format. The export is written to the scratch directory, and then saved beside the copies. The
//! rollback restores it in place of the model's directory.
//!
//! `run` converts from the live database. A trial calls `export` and `keep` itself.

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

/// Exports from the live database, saves the export, and returns its record counts. `is_wanted` returns
/// false once the daemon has stopped waiting for this job, and nothing is saved then.
pub(crate) async fn run(
    location: &Location,
    conversion: &Conversion,
    adapter: &Adapter,
    is_wanted: impl Fn() -> bool,
) -> Result<Reading, DataError> {
    let data = location.open(adapter)?;
    let store = location.store(&data)?;
    // Check that the disk has room for the export. The returned lock makes other nodes on this disk wait if
    // they need the same space, so it must be held until the scratch directory is removed. Without
    // `is_serving`, this node waits for the others only if the export would not fit otherwise.
    let is_serving = false;
    let _room = reserve_scratch(&data, &store, 0, is_serving, &is_wanted)?;
    let convert = async {
        let scratch = store.empty_scratch()?;
        let reading = export(conversion, adapter, &data, &scratch).await?;
        if !is_wanted() {
            return Err(DataError::failed("it was cancelled"));
        }
        keep(conversion, &data, &store)?;
        Ok(reading)
    };
    let result = convert.await;
    store.remove_scratch()?;
    result
}

/// Writes the export into `scratch`, and returns its record counts. `data` is the data directory that
/// the exporting database uses. The new files get the read and write permissions of the model's
/// directory there.
pub(crate) async fn export(
    conversion: &Conversion,
    adapter: &Adapter,
    data: &DataDir,
    scratch: &DataDir,
) -> Result<Reading, DataError> {
    let model = Path::new(&conversion.model);
    let original = data.inspect(model)?;
    let mode = original.map_or(0o600, |it| it.permissions().mode() & 0o666);
    let export_dir = Path::new(EXPORT);
    scratch.run("create", export_dir, |path| fs::create_dir(path))?;
    let create_file = |name: &str| {
        let created = scratch.run("create", &export_dir.join(name), |path| {
            let file = File::create_new(path)?;
            file.set_permissions(Permissions::from_mode(mode))?;
            Ok(file)
        });
        created.map_err(DataError::from)
    };
    let reading = adapter.as_aegis()?.export_documents(create_file).await?;
    // The model's directory may hold files that the database does not list as a collection, for example
    // because it could not read them. A restore of the export would delete those files, so they are added
    // to the export unchanged.
    let entries = data.list(model)?;
    let collections = adapter.as_aegis()?.count_documents().await?;
    for entry in entries {
        let name = entry.file_name().unwrap_or_default().to_string_lossy();
        let is_file = data.inspect(&entry)?.is_some_and(|it| it.is_file());
        let is_exported = scratch.inspect(&export_dir.join(&*name))?.is_some();
        let is_collection = name
            .strip_suffix(".json")
            .is_some_and(|it| collections.contains_key(it));
        if is_file && !is_exported && !is_collection {
            let source = data.open_file(&entry)?;
            copy_contents(&source, &create_file(&name)?).map_err(io_context("copy", &entry))?;
        }
    }
    Ok(reading)
}

/// Moves the export from the scratch directory into the store, and then checks that the disk still has room
/// for the rollback. The rollback first saves a copy of the current data, and then restores the export. The
/// export's size is added separately, because plain JSON is larger than the compressed files that it
/// replaces.
pub(crate) fn keep(
    conversion: &Conversion,
    data: &DataDir,
    store: &CopyStore,
) -> Result<(), DataError> {
    let export_bytes = store.save_export(data, &conversion.copy, &conversion.model)?;
    let copies = 1;
    check_room(data, store, copies, export_bytes)
}
