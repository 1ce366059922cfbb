//! End-to-end tests: real daemons and databases run as separate processes, and an external observer
//! records what they do.
//!
//! The cluster, the observer and the timings come from the testbed crate, which the demo also uses.
//! The timings are short, and each test prints them: elections take 500 to 1000 ms, and the
//! quorum-loss grace period is 6 s. The database is usually the reference node, a small test
//! database whose releases can be built with faults. Releases are served by the origin, a local web
//! server.
//!
//! The testbed's `stage` module has the helpers that most tests share.

mod http_page;
mod signed_repository;

mod roll_under_load;

mod builtin_updater;
mod daemon_crashes;
mod web_console;
mod web_page;

mod outage_clients;
mod roll_tracker;

mod adopt_names;
mod balancers;
mod cutover;
mod data_loss;
mod data_rollback;
mod diverged_history;
mod endurance;
mod etcd;
mod findings;
mod generated_clients;
mod hard_fork;
mod host_setups;
mod hung_release;
mod inputs;
mod newer_systemd;
mod package_lifecycle;
mod plan_editing;
mod profiles;
mod real_aegis;
mod release_archives;
mod release_upload;
mod roll_safeguards;

mod certificates;
mod checks_and_hooks;
mod database_outage;
mod excerpts;
mod failure_classes;
mod foreign_files;
mod maintenance;
mod membership;
mod monitoring;
mod node_leave;
mod notification_receivers;
mod notifications;
mod own_file_list;
mod quorum_loss;
mod quorum_loss_while_drained;
mod restored_member;

mod administration;
mod approvals;
mod signed_releases;
mod slow_manager;
mod snapshots;
mod status_advice;

mod timeouts;
mod week;

mod upgrade;

mod crash_matrix;
mod crash_matrix_cells;

mod measure;
mod rounds;

mod namespaces;
