//! Recovers a cluster from one surviving member after a permanent loss of the majority.
//!
//! Recovery appends a membership entry that makes the survivor the only voter, and increments the
//! cluster's *incarnation*. Certificates name the incarnation, so a lost member that returns can
//! neither lead nor follow the survivor, and must join again.

use std::io;

use super::columns::{LOG, index_key, key, peer_report_key};
use super::open::Store;
use super::state::AppliedRow;
use crate::application::Membership;
use crate::encoding::{decode, encode};
use crate::platform::rocks::WriteBatch;
use crate::types::{EntryRecord, LogIdRecord, PayloadRecord, VoteRecord};

impl Store {
    /// Makes this member the only voter of a new incarnation, in one atomic and durable write. No
    /// member may be running on the store. The other members remain learners until they are
    /// removed.
    pub fn recover(self) -> io::Result<()> {
        let disk = &self.disk;
        let mut new_identity = disk.identity.clone();
        new_identity.incarnation += 1;
        let mut membership = self.newest_membership()?;
        if !membership.contains(new_identity.member) {
            return Err(io::Error::other(
                "this member is not in the stored Raft membership",
            ));
        }
        membership.voters = vec![[new_identity.member].into()];
        // Append the new membership in a term above every term that this member has seen, and vote
        // for this member in that term.
        let last = disk.last_log_id().map(LogIdRecord::from);
        let vote = disk.database.meta::<VoteRecord>(key::VOTE)?;
        let terms = (vote.map(|vote| vote.term), last.map(|last| last.term));
        let term = terms.0.max(terms.1).unwrap_or(0) + 1;
        let log_id = LogIdRecord {
            term,
            leader: new_identity.member,
            index: last.map_or(0, |last| last.index + 1),
        };
        let record = EntryRecord {
            log_id,
            payload: PayloadRecord::Membership(membership),
        };
        let vote = VoteRecord {
            term,
            node: new_identity.member,
            committed: false,
        };
        // Write the entry, the vote and the new identity in one batch.
        let mut batch = WriteBatch::default();
        let log = disk.database.column(LOG)?;
        batch.put_cf(log, index_key(log_id.index), encode(&record)?);
        disk.database.put_meta(&mut batch, key::VOTE, &vote)?;
        disk.database
            .put_meta(&mut batch, key::IDENTITY, &new_identity)?;
        // This store now defines the cluster's history, so it is neither diverged nor outdated.
        disk.database.delete_meta(&mut batch, key::DIVERGED)?;
        disk.database
            .delete_meta(&mut batch, &peer_report_key(new_identity.member))?;
        disk.database.write(batch)?;
        disk.database.sync()
    }

    /// Returns the latest membership, even if it is uncommitted. This member may be the only one
    /// left that has it.
    pub fn newest_membership(&self) -> io::Result<Membership> {
        let disk = &self.disk;
        // `true` reads the log backwards, newest entry first.
        for row in disk
            .database
            .rows(LOG, &index_key(0), &index_key(u64::MAX), true)?
        {
            let record: EntryRecord = decode("log entry", &row?.1)?;
            if let PayloadRecord::Membership(membership) = record.payload {
                return Ok(membership);
            }
        }
        // The log has no membership entry left, so use the last applied one.
        let applied = disk.database.meta::<AppliedRow>(key::APPLIED)?;
        Ok(applied.unwrap_or_default().meta.last_membership.membership)
    }
}
