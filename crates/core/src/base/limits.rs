//! Every bound of the system with the argument for it. Defaults an operator may change are in SURFACE's
//! words; fixed ones say why they are fixed.

use super::duration::Millis;

/// A DNS label's length, so that a name can be a host name too.
pub const NAME_LENGTH_MAX: usize = 63;
/// One entry moves `run` no further than this, so that an outage hardly moves it.
pub const RUN_STEP_MAX: Millis = Millis(2_000);
/// A committed tick a second is enough to time steps of seconds, and costs one small entry.
pub const TICK_INTERVAL: Millis = Millis(1_000);
/// Evidence stays young.
pub const QUORUM_ACK_AGE_MAX: Millis = Millis(1_000);
pub const HEALTH_AGE_MAX: Millis = Millis(3_000);
/// A grant whose drain permit comes later is made again on fresh evidence.
pub const GRANT_AGE_MAX: Millis = Millis(5_000);
/// Longer than a slow commit, shorter than what an operator would call "just now".
pub const PERMIT_LEASE: Millis = Millis(4_000);
/// A host that cannot get its permit granted returns the node after this.
pub const PERMIT_WAIT: Millis = Millis(30_000);
pub const ISOLATED_AFTER: Millis = Millis(10_000);
/// A host gets this long after an outage before the leader calls it late.
pub const RECONNECT_GRACE: Millis = Millis(15_000);
pub const QUORUM_LOSS_GRACE: Millis = Millis(10_000);
/// Time for a person to say no before everything is rolled back.
pub const ROLLBACK_NOTICE: Millis = Millis(10_000);
/// A host looks at the database this shortly before it acts on an unhealthy node's rollback.
pub const LOOK_AGE_MAX: Millis = Millis(1_000);
/// A host reboot takes three to five minutes.
pub const UNREACHABLE_AFTER: Millis = Millis(300_000);
/// Three tries tell a slow voter from one that cannot take over.
pub const HANDOFF_TRIES_MAX: u32 = 3;
pub const PENDING_PLANS_MAX: usize = 5;
/// That a plan remembers; the journal has all.
pub const EDITS_KEPT: usize = 10;
/// Of one node: they stand in its row, which is written at each of its steps.
pub const LABELS_MAX: usize = 16;
pub const PENDING_EXPIRY: Millis = Millis::seconds(7 * 86_400);
/// Members answer within a few milliseconds; whoever writes meanwhile tries again.
pub const FENCE_MAX: Millis = Millis(10_000);
/// A snapshot is not worth waiting for longer: somebody proposes another.
pub const SNAPSHOT_WAIT_MAX: Millis = Millis::seconds(300);
/// For the databases' own backups: below a plan's usual `progress_deadline`, so that it pauses with the better reason.
pub const DATABASE_BACKUP_MAX: Millis = Millis::seconds(20 * 60);
/// Approvers need days to agree that an administrator must go. What she did before is nobody's objection.
pub const OBJECTION_MAX: Millis = Millis::seconds(7 * 86_400);
/// Without anybody's word, after so many identity epochs. It takes milliseconds, and lets old records go.
pub const SNAPSHOT_EVERY: u64 = 100;
pub const SNAPSHOTS_WAITING_MAX: usize = 10;
/// Each proves what was before it, so older ones prove nothing more.
pub const SNAPSHOTS_KEPT: usize = 20;
/// What a plan did is undone within a week, or by another plan. Its story stays in the journal.
pub const ROLLBACK_WINDOW: Millis = Millis::seconds(7 * 86_400);
pub const PLANS_KEPT: usize = 20;
/// Of a busy week no more: hosts keep the binaries of far fewer.
pub const RECENT_PLANS_KEPT: usize = 50;
/// After so many plans a snapshot is taken by itself, so that memory stays flat where nobody takes any.
pub const SNAPSHOT_EVERY_PLANS: u64 = 50;
/// Beyond that the lowest floors become one for all keys: too much is fetched anew, and nothing old is served.
pub const FLOORS_MAX: usize = 10_000;
pub const CACHE_KEY_LENGTH_MAX: usize = 255;
/// A yes on Friday is for Monday, too, and not for the plan that nobody remembers.
pub const APPROVAL_TTL: Millis = Millis::seconds(4 * 86_400);
pub const REQUEST_KEYS_MAX: usize = 10_000;
/// One principal's share of them: more than one person or script writes in a day.
pub const REQUEST_KEYS_OF_ONE_MAX: usize = 2_000;
pub const REQUEST_KEY_LENGTH_MAX: usize = 255;
pub const REQUEST_KEY_TTL: Millis = Millis::seconds(86_400);
pub const REASON_LENGTH_MAX: usize = 1_000;
/// Metadata of a release repository stands in one entry of the log; this is enough for a thousand releases.
pub const METADATA_SIZE_MAX: usize = 512 << 10;
pub const URL_LENGTH_MAX: usize = 2_048;
pub const TOKEN_TTL: Millis = Millis::seconds(90 * 86_400);
pub const JOIN_TOKEN_TTL: Millis = Millis::seconds(3_600);
pub const TOKENS_MAX: usize = 10_000;
pub const NODES_MAX: usize = 1_000;
pub const VOTERS_MAX: usize = 5;
/// Values within values of a message, an entry or a row: ours are a dozen deep, and a thread's stack carries this many.
pub const NESTING_MAX: usize = 64;
pub const CLOCK_SKEW_MAX: Millis = Millis(10_000);
/// A stop waits so long for a member that lags behind a cache invalidation: a third of what a host waits for its permit.
pub const CACHE_BARRIER_MAX: Millis = Millis::seconds(10);
/// Uploads whose versions are remembered; a host keeps the files of fewer.
pub const UPLOADS_MAX: u64 = 16;
