//! Opens the Raft store's RocksDB database with options that are tuned for low memory use.

use std::path::Path;

use rocksdb::{
    BlockBasedOptions, Cache, ColumnFamilyDescriptor, DB, DBRecoveryMode, LogLevel, Options,
};

/// The write buffer limit for all column families together. The store is small, and the host's
/// memory belongs to the managed database.
const WRITE_BUFFERS: usize = 4 << 20;
const COLUMN_WRITE_BUFFER_BYTES: usize = 2 << 20;
const BLOCK_CACHE_BYTES: usize = 1 << 20;
const WAL_BYTES_MAX: u64 = 4 << 20;
/// The size limit for RocksDB's info log, which would otherwise grow without bound.
const INFO_LOG_BYTES_MAX: usize = 1 << 20;

/// Opens the database with all column families. If `create` is true, a missing database is created.
pub(super) fn open(path: &Path, create: bool) -> Result<DB, rocksdb::Error> {
    let mut options = Options::default();
    options.create_if_missing(create);
    options.create_missing_column_families(create);
    options.set_paranoid_checks(true);
    // Tolerate a torn last record, which was never acknowledged. Fail on corruption anywhere else.
    options.set_wal_recovery_mode(DBRecoveryMode::TolerateCorruptedTailRecords);
    // A write only fills a buffer, which the `store::wal` thread flushes and syncs. On a busy disk
    // that takes longer than a heartbeat interval, so the Raft core must not wait for it.
    options.set_manual_wal_flush(true);
    options.set_db_write_buffer_size(WRITE_BUFFERS);
    options.set_max_total_wal_size(WAL_BYTES_MAX);
    options.set_max_background_jobs(2);
    options.set_max_open_files(256);
    options.set_log_level(LogLevel::Warn);
    options.set_max_log_file_size(INFO_LOG_BYTES_MAX);
    options.set_keep_log_file_num(2);
    options.set_stats_dump_period_sec(0);
    options.set_stats_persist_period_sec(0);

    let cache = Cache::new_lru_cache(BLOCK_CACHE_BYTES);
    let columns = super::ALL.map(|name| {
        let mut blocks = BlockBasedOptions::default();
        blocks.set_block_cache(&cache);
        let mut options = Options::default();
        options.set_write_buffer_size(COLUMN_WRITE_BUFFER_BYTES);
        // With only two buffers, writes stall whenever one fills before the other is flushed.
        // `WRITE_BUFFERS` still limits the total.
        options.set_max_write_buffer_number(4);
        options.set_block_based_table_factory(&blocks);
        ColumnFamilyDescriptor::new(name, options)
    });
    DB::open_cf_descriptors(&options, path, columns)
}
