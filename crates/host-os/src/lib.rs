//! The operating system, as the other host crates use it: durable files, clocks, users, processes and
//! sockets, and the paths of an installation.

// Without `testing`, the items that only it exports are unreachable.
#![cfg_attr(feature = "testing", warn(unreachable_pub))]

mod daemons;
mod process;
mod storage;
mod system;

// Exports only `marker`, the file that names the cluster that manages a binary.
pub mod installation;

// The daemons of this host, and the binary that each one manages.
pub use self::daemons::{
    DEFAULT_SOCKET, Daemon, DatabasePaths, Identity as DaemonIdentity, list_configs, read_daemon,
};
pub use self::installation::install::{Install, resolve as resolve_install_path};
pub use self::installation::private_link::{
    create as create_private_link, exists as has_private_link,
};

/// The lock that keeps a binary from starting while its data is being replaced.
pub mod start_lock {
    pub use crate::installation::start_lock::{
        is_locked, lock, lock_file_path, remove_stale_lock_file, set_locked, unlock,
    };
}

// Processes and their connections.
pub use self::process::identity::ProcessIdentity;
pub use self::process::idle::{idle_clients, is_computing, recent_senders, running_requests};
pub use self::process::launch::{Launch, argument as launch_argument, is_database_variable};
pub use self::process::lock::{Error as LockError, ExecutorLock};

/// The output of failed programs, which stays on this host.
pub mod excerpts {
    pub use crate::process::excerpts::{Excerpt, keep, list, refer};
}

/// What `/proc` reports about a process.
pub mod proc {
    pub use crate::process::proc::{
        ancestors, clients_of_closed_port, command_line, connections, control_group, descendants,
        environment, executable_path, executes, find_database, find_in_process_tree,
        find_socket_owner, has_no_new_privileges, holds_any_socket, is_executing, is_paused,
        listening, listening_inodes, listens_elsewhere, listens_on, open_executable,
        others_running_same_binary, owner_and_file_limit, parent, process_trees, processes,
        resident_bytes, runs_shared, session, start_ms, start_ticks, start_ticks_including_zombie,
        started_path, writes_to_pipe,
    };
}

/// The kernel's TCP sockets.
pub mod tcp {
    pub use crate::process::tcp::{
        Socket, StateFlags, Traffic, is_established, reset_all, sockets,
    };
}

pub use aegis_updates_model::base::shell::shell_quote;

// Running other programs.
pub use self::process::subprocess::{
    Error as SubprocessError, program_error, program_error_in, run as run_subprocess, run_locked,
};
pub use self::system::output::capture as capture_output;
pub use self::system::session::{
    Owner, ResourceLimits, as_user, kill_group, set_new_session, spawn as spawn_session,
};
pub use self::system::tools::{describe_failure, run_ip, run_tool, tool_command};
pub use self::system::users::{lookup as look_up_user, of_process as user_of_process};

/// Durable writes, and errors that name their file.
pub mod files {
    pub use crate::storage::files::{
        Error, create_exclusive, create_public_dirs, describe, entries, errno_context, io_context,
        io_failure, parent, read_if_present, read_pem, read_settings, read_text, read_text_from,
        remove_durably, rename, rename_durably, sibling_path, sync_parent, write_durably,
    };
}

/// Access as root to paths that another user may control.
pub mod guarded {
    pub use crate::storage::guarded::{
        Pinned, append, canonicalize, create_private_dir, entry, is_controlled_by, open,
        open_input, open_to_modify, pin, target,
    };
}

/// JSON files that carry a format version.
pub mod json_file {
    pub use crate::storage::json_file::{check_directory, is_too_new, read, write};
}

/// Decoding of the text that operators supply.
pub mod text {
    pub use crate::storage::text::{decode, decode_lossy, decoder};
}

// Copies, digests, free space and other kinds of file.
pub use self::storage::copy::{PACED_BATCH_SIZE, ThrottledWriter, copy_contents, copy_unpaced};
pub use self::storage::digests::{
    DigestCache, FileIdentity, KnownDigest, digest_of, digest_with_identity,
};
pub use self::storage::job_file::{JobDocument, write as write_job_file};
pub use self::storage::mirrored::MirroredFile;
pub use self::storage::space::{DiskSpace, free_space};

/// Work at a low CPU and I/O priority.
pub mod background {
    pub use crate::system::background::{
        has_low_priority, is_background_task, lower_priority, run_blocking, scope,
        with_task_priority,
    };
}

// Addresses, clocks, threads and tracing.
pub use self::system::address::{is_local as is_local_address, route_source};
pub use self::system::blocking::run_blocking;
pub use self::system::boot_clock::{BootClock, now_ms as since_boot_ms};
pub use self::system::mutex::MutexExt;
pub use self::system::parallel::try_map as try_map_parallel;
pub use self::system::spans::step as step_span;
pub use self::system::wall_clock::unix_ms;

/// What only the tests of other crates use.
#[cfg(feature = "testing")]
pub mod testing {
    pub use crate::installation::start_lock::installed_mode;
    pub use crate::process::own_process::passed_in_own_process;
    pub use crate::storage::digests::CHUNK_SIZE;
}
