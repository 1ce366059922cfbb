//! The system's limits and timeouts. Some are defaults that an operator can change, and the rest
//! are fixed.

use super::duration::Millis;

/// The maximum length of a DNS label, so that a node name can also be a host name.
pub(crate) const NAME_LENGTH_MAX: usize = 63;
/// The most that one log entry can advance run time, so that an outage barely counts against
/// deadlines.
pub const RUN_STEP_MAX: Millis = Millis(2_000);
/// How often the leader commits a tick while a deadline is pending. This is precise enough for
/// steps that take seconds, and costs one small entry.
pub const TICK_INTERVAL: Millis = Millis(1_000);
/// How often the leader commits a tick while no deadline is pending. Wall time must still advance,
/// so that holds and tokens expire and maintenance windows open.
pub const IDLE_TICK_INTERVAL: Millis = Millis(60_000);
/// The leader grants only if a majority acknowledged it within this time.
pub const QUORUM_ACK_AGE_MAX: Millis = Millis(1_000);
/// A health sample older than this counts as unknown.
pub const HEALTH_AGE_MAX: Millis = Millis(3_000);
/// A drain permit is rejected if its grant is older than this. The leader then grants again with
/// new samples.
pub const GRANT_AGE_MAX: Millis = Millis(5_000);
/// How long a host may act on a permit after requesting it. This allows for a slow commit, but
/// keeps a host that was frozen from using an old permit.
pub const PERMIT_LEASE: Millis = Millis(4_000);
/// How long a host waits for a permit before it returns the node to rotation.
pub const PERMIT_WAIT: Millis = Millis(30_000);
/// A host that has had no contact with the cluster for this long counts as isolated.
pub const ISOLATED_AFTER: Millis = Millis(10_000);
/// Extra time that the leader adds to a step's deadline, so that a host can reconnect and report
/// after an outage.
pub const RECONNECT_GRACE: Millis = Millis(15_000);
/// Default for how long too few databases may be serving before a loss of quorum is declared.
pub const QUORUM_LOSS_GRACE: Millis = Millis(10_000);
/// Default time for an operator to intervene before a loss of quorum rolls back every node.
pub(crate) const ROLLBACK_NOTICE: Millis = Millis(10_000);
/// The maximum age of the health probe on which a host bases a disruptive step.
pub const PROBE_AGE_MAX: Millis = Millis(1_000);
/// Default for how long a plan waits for an unreachable host. A reboot takes three to five minutes.
pub(crate) const UNREACHABLE_AFTER: Millis = Millis(300_000);
/// The default `unreachable_after` of a hard fork, during which no node may be serving.
pub const HARD_FORK_UNREACHABLE_AFTER: Millis = Millis::seconds(20);
/// How long a plan may wait for an unreachable host before `status` asks for an operator.
pub const STUCK_AFTER: Millis = Millis::seconds(30);
/// Attempts at a leadership transfer. Three distinguish a slow voter from one that cannot take
/// over.
pub const HANDOFF_TRIES_MAX: u32 = 3;
/// The most plans that may be created but not yet started.
pub const PENDING_PLANS_MAX: usize = 5;
/// The number of edits stored in a plan. The journal has all of them.
pub const EDITS_KEPT: usize = 10;
/// Labels per node. They are stored in the node's row, which is rewritten at each step of its
/// update.
pub const LABELS_MAX: usize = 16;
/// Unacknowledged losses in a node's row. The journal has all of them.
pub const LOSSES_MAX: usize = 16;
/// A plan that is not started within this time expires.
pub const PENDING_EXPIRY: Millis = Millis::seconds(7 * 86_400);
/// How long a state snapshot may block writes. Members respond within milliseconds, and blocked
/// writers retry.
pub const WRITE_BLOCK_MAX: Millis = Millis(10_000);
/// How long a proposed state snapshot may wait to start. After that it is aborted and can be
/// proposed again.
pub const SNAPSHOT_WAIT_MAX: Millis = Millis::seconds(300);
/// How long a state snapshot waits for database backups. This is below the default
/// `progress_deadline`, so that the plan pauses with the more specific reason.
pub const DATABASE_BACKUP_MAX: Millis = Millis::seconds(20 * 60);
/// How far back the replacement of an administrator undoes that administrator's token changes.
/// Approvers may need days to agree on a replacement, and earlier changes are not in dispute.
pub const ADMIN_UNDO_WINDOW: Millis = Millis::seconds(7 * 86_400);
/// Default number of identity epochs between automatic state snapshots. A snapshot takes
/// milliseconds and lets old state be pruned.
pub const SNAPSHOT_EVERY: u64 = 100;
/// The most proposed state snapshots that may wait to start.
pub const SNAPSHOTS_WAITING_MAX: usize = 10;
/// The number of state snapshots retained. Each one proves the history before it, so older ones add
/// nothing.
pub const SNAPSHOTS_KEPT: usize = 20;
/// How long a finished plan is retained so that it can be rolled back. After that, undoing it takes
/// a new plan. Its history stays in the journal.
pub const ROLLBACK_WINDOW: Millis = Millis::seconds(7 * 86_400);
/// The number of newest plans that are retained regardless of their age.
pub const PLANS_KEPT: usize = 20;
/// The most plans retained for `ROLLBACK_WINDOW`. Hosts keep previous binaries for far fewer plans,
/// so a higher limit would not help.
pub const RECENT_PLANS_KEPT: usize = 50;
/// A state snapshot is taken automatically after this many plans, so that memory use stays bounded
/// even if no operator takes one.
pub const SNAPSHOT_EVERY_PLANS: u64 = 50;
/// The most cache keys that have their own floor, the oldest version of a value that may still be
/// served. Beyond this, the lowest floors are merged into one for all keys. That may refetch valid
/// values, but never serves stale ones.
pub const CACHE_FLOORS_MAX: usize = 10_000;
pub const CACHE_KEY_LENGTH_MAX: usize = 255;
/// How long an approval is valid: long enough to span a weekend, but not to start a forgotten plan.
pub const APPROVAL_TTL: Millis = Millis::seconds(4 * 86_400);
/// The most idempotency keys that the cluster stores.
pub const REQUEST_KEYS_MAX: usize = 10_000;
/// The most idempotency keys per principal.
pub const REQUEST_KEYS_PER_PRINCIPAL_MAX: usize = 2_000;
pub const REQUEST_KEY_LENGTH_MAX: usize = 255;
/// How long an idempotency key is stored.
pub const REQUEST_KEY_TTL: Millis = Millis::seconds(86_400);
/// How long an idempotency key is stored even if a newer one needs its room.
pub const REQUEST_KEY_TTL_MIN: Millis = Millis::seconds(600);
pub const REASON_LENGTH_MAX: usize = 1_000;
/// The size of a release repository's metadata, apart from its targets file.
pub const METADATA_SIZE_MAX: usize = 512 << 10;
/// The size of a repository's targets file. A release with two certificates takes about 3 KB.
pub const TARGETS_SIZE_MAX: usize = 16 << 20;
/// The compressed size of that file, which is part of one log entry. Such a release takes about
/// 450 bytes.
pub const PACKED_TARGETS_SIZE_MAX: usize = 1_536 << 10;
/// The length of a version that is requested, or that a database reports.
pub(crate) const VERSION_LENGTH_MAX: usize = 255;
pub const URL_LENGTH_MAX: usize = 2_048;
pub const TOKEN_TTL: Millis = Millis::seconds(90 * 86_400);
pub const JOIN_TOKEN_TTL: Millis = Millis::seconds(3_600);
pub const TOKENS_MAX: usize = 10_000;
pub const NODES_MAX: usize = 1_000;
pub const VOTERS_MAX: usize = 5;
/// The maximum nesting depth of a decoded message, log entry or row. Valid ones are about a dozen
/// levels deep, and this many fit on a thread's stack.
pub(crate) const NESTING_MAX: usize = 64;
/// The leader logs a warning if its clock differs from the cluster's wall time by more than this.
/// A larger step of the wall time is a jump or a correction.
pub const CLOCK_SKEW_MAX: Millis = Millis(10_000);
/// How long a database stop waits for members that have not applied a cache invalidation. This is a
/// third of `PERMIT_WAIT`.
pub const CACHE_BARRIER_MAX: Millis = Millis::seconds(10);
/// The number of uploaded releases recorded in the cluster state. Hosts keep the files of fewer
/// uploads than this.
pub const UPLOADS_MAX: u64 = 16;
/// The size limit of a request that restores a cluster-state backup. Full token and cache tables
/// need about half of this, and it stays below the limit of a Raft request.
pub const BACKUP_SIZE_MAX: usize = 24 << 20;
