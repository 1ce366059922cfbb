//! Routes that list and prune the audit journal. Lists are read from this member's own store, with
//! paging and filters, in either order.

use std::sync::Arc;

use aegis_updates_api::WriteOutcome;
use aegis_updates_api::journal::{Journal, JournalCursor, PruneJournal};
use aegis_updates_api::member::{Consistency, Order};
use aegis_updates_api::timestamp::Moment;
use aegis_updates_cluster::journal::fact::Fact;
use aegis_updates_cluster::journal::family::Family;
use aegis_updates_cluster::journal::record::{Record, actor_matches};
use aegis_updates_cluster::state_machine::commands;
use aegis_updates_cluster::state_machine::refusal::Refusal;
use aegis_updates_model::access::principal::Role;
use aegis_updates_model::base::ids::{NodeName, PlanId};
use clap::ValueEnum as _;

use crate::control::service::JournalError;
use crate::http::call::{Call, truncate_input};
use crate::http::error::Problem;
use crate::http::error_kind::Kind;
use crate::http::parameters::JOURNAL;
use crate::http::route::routes;

/// The most records that one request scans.
const SCAN_MAX: usize = 2_000;
/// How many more records are read at a time if the filter omitted some. A record can be large, so a
/// request loads few that it does not return.
const SCAN_BATCH: usize = 32;

routes! {
    GET "/journal" Viewer "List journal records" list, query(JOURNAL);
    POST "/journal/prune" Admin "Prune journal records that have been exported" prune;
}

async fn prune(call: Call, body: PruneJournal) -> Result<WriteOutcome, Problem> {
    let PruneJournal { chain, index } = body;
    if let Some(index) = index
        && index > call.read().await?.state.head.journal.pruned
    {
        // Whole log entries are pruned, so the export must contain the entry's last record.
        let entry_end = Some((index, u32::MAX));
        let last = call.api.core.journal(Order::Newest, entry_end, 1).await?;
        if last.first().map(|record| (record.index, record.chain)) != Some((index, chain)) {
            return Err(Refusal::NotExported.into());
        }
    }
    let command = commands::PruneJournal {
        chain,
        through: index,
    };
    Ok(call.submit(command).await?.into())
}

/// The filters of a journal request. The default matches every record.
#[derive(Debug, Default)]
struct JournalFilter {
    plan: Option<PlanId>,
    /// The category of event.
    family: Option<Family>,
    node: Option<NodeName>,
    /// The actor: a token ID, or the node whose control socket was used.
    by: Option<NodeName>,
    since_ms: Option<u64>,
    until_ms: Option<u64>,
    /// The log index at which the cluster's clock last went back.
    corrected_index: u64,
    /// Omit minor records, which have no human-readable description.
    brief: bool,
    /// Omit the steps of individual nodes and leader changes.
    overview: bool,
}

/// Returns one page. `cursor` is the last position that the previous page scanned.
async fn list(call: Call) -> Result<Journal, Problem> {
    let limit = call.query.limit()?;
    let order = call.query.text("order").map(order).transpose()?;
    let order = order.unwrap_or_default();
    let after: Option<JournalCursor> = call.query.parsed("cursor", Kind::MalformedPlace)?;
    let mut filter = JournalFilter::from_query(&call)?;
    // The cache role follows invalidations here, and sees no other record.
    if call.principal.role() == Role::Cache {
        filter.family = Some(Family::CacheInvalidated);
    }
    let mut from = after.map(|JournalCursor(index, ordinal)| (index, ordinal));
    // No record refers to a plan before its creation.
    if let (None, Order::Oldest, Some(id)) = (from, order, filter.plan)
        && let Ok(local) = call.api.core.read(Consistency::Local).await
        && let Some(plan) = local.state.plans.get(&id)
    {
        from = plan.created_index.checked_sub(1).map(|index| (index, 0));
    }
    let state = call.api.core.read(Consistency::Local).await?.state;
    filter.corrected_index = state.head.clock_history.corrected_index;
    let read = |from, count| call.api.core.journal(order, from, count);
    let page = filter.page(order, from, limit, read).await?;
    Ok(Journal {
        // `seen` is the last position scanned. If this page scanned nothing, it stays at the
        // cursor.
        seen: page.seen.or(after),
        ..page
    })
}

/// Parses the `family` query parameter, which is case-sensitive.
pub(crate) fn family(call: &Call) -> Result<Option<Family>, Problem> {
    let parse = |text| {
        Family::from_str(text, false).map_err(|_| {
            Kind::MalformedParameter
                .problem(format!("unknown event family `{}`", truncate_input(text)))
                .help(format!("use one of {:?}", Family::value_variants()))
        })
    };
    call.query.text("family").map(parse).transpose()
}

fn order(text: &str) -> Result<Order, Problem> {
    Order::from_str(text, false).map_err(|_| {
        Kind::MalformedParameter
            .problem(format!("unknown order `{}`", truncate_input(text)))
            .help("use `oldest` or `newest`")
    })
}

/// Returns true for the events that `overview` omits: a node's update steps and leader changes.
fn is_step(fact: &Fact) -> bool {
    matches!(
        fact,
        Fact::Granted { .. }
            | Fact::StepEntered { .. }
            | Fact::Answered { .. }
            | Fact::TermOpened { .. }
    )
}

impl JournalFilter {
    fn from_query(call: &Call) -> Result<Self, Problem> {
        let now_ms = call.api.core.wall_ms();
        let moment = |name| -> Result<Option<u64>, Problem> {
            let moment: Option<Moment> = call.query.parsed(name, Kind::MalformedParameter)?;
            Ok(moment.map(|moment| moment.wall_ms(now_ms)))
        };
        let brief: Option<bool> = call.query.parsed("brief", Kind::MalformedParameter)?;
        let overview: Option<bool> = call.query.parsed("overview", Kind::MalformedParameter)?;
        Ok(Self {
            plan: call.query.parsed("plan", Kind::MalformedPlanId)?,
            family: family(call)?,
            node: call.query.parsed("node", Kind::MalformedName)?,
            by: call.query.parsed("by", Kind::MalformedName)?,
            since_ms: moment("since")?,
            until_ms: moment("until")?,
            corrected_index: 0,
            brief: brief.unwrap_or_default(),
            overview: overview.unwrap_or_default(),
        })
    }

    fn includes(&self, record: &Record) -> bool {
        let (plan, node) = record.fact.about();
        self.plan.is_none_or(|wanted| plan == Some(wanted))
            && self
                .family
                .is_none_or(|wanted| Family::from_fact(&record.fact) == Some(wanted))
            && self.node.as_ref().is_none_or(|wanted| node == Some(wanted))
            && self
                .by
                .as_ref()
                .is_none_or(|name| actor_matches(&record.actor, name.as_str()))
            && self
                .since_ms
                .is_none_or(|since_ms| record.wall_ms >= since_ms)
            && self
                .until_ms
                .is_none_or(|until_ms| record.wall_ms <= until_ms)
            && !(self.brief && record.fact.sentence().is_none())
            && !(self.overview && is_step(&record.fact))
    }

    /// Returns true if `record` is past the requested time range in this order.
    ///
    /// Records from a clock jump are dated too late. They therefore cannot end a forward scan, and
    /// those that precede a record from before `since_ms` did not happen in the range.
    fn is_past_range(&self, order: Order, record: &Record) -> bool {
        match order {
            Order::Newest => self
                .since_ms
                .is_some_and(|since_ms| record.wall_ms < since_ms),
            Order::Oldest if record.index < self.corrected_index => false,
            Order::Oldest => self
                .until_ms
                .is_some_and(|until_ms| record.wall_ms > until_ms),
        }
    }

    /// Builds a page from the records after `from`. `read` returns up to the given number of
    /// records after a position.
    async fn page<F: Future<Output = Result<Vec<Arc<Record>>, JournalError>>>(
        &self,
        order: Order,
        mut from: Option<(u64, u32)>,
        limit: usize,
        read: impl Fn(Option<(u64, u32)>, usize) -> F,
    ) -> Result<Journal, JournalError> {
        let mut records = Vec::new();
        let mut seen = None;
        let mut scanned = 0;
        // Read one extra record to learn whether there is another page.
        let mut count = limit + 1;
        // The log index of the plan's creation, once the scan has reached it.
        let mut created_index = 0;
        let has_more = 'scan: loop {
            let batch = read(from, count).await?;
            for record in &batch {
                if record.index < created_index || self.is_past_range(order, record) {
                    break 'scan false;
                }
                if matches!(record.fact, Fact::PlanCreated { plan, .. } if self.plan == Some(plan))
                {
                    created_index = record.index;
                }
                if self.includes(record) {
                    if records.len() == limit {
                        break 'scan true;
                    }
                    records.push((&**record).into());
                }
                from = Some((record.index, record.ordinal));
                seen = Some(JournalCursor(record.index, record.ordinal));
            }
            scanned += batch.len();
            if batch.len() < count || scanned >= SCAN_MAX {
                break batch.len() == count;
            }
            count = SCAN_BATCH.min(SCAN_MAX - scanned);
        };
        Ok(Journal {
            records,
            next_cursor: seen.filter(|_| has_more),
            seen,
        })
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::future::ready;

    use aegis_updates_model::plans::spec::Kind;
    use futures_util::FutureExt as _;

    use super::*;

    /// Builds one record per index, a second apart and each for a different plan.
    fn records(indexes: impl Iterator<Item = u64>) -> Vec<Arc<Record>> {
        let record = |index| Record {
            index,
            ordinal: 0,
            term: 1,
            run_ms: 0,
            wall_ms: index * 1_000,
            actor: "token alice".to_owned(),
            reason: None,
            fact: Fact::PlanCreated {
                plan: PlanId(index),
                kind: Some(Kind::Rollback),
                version: None,
            },
            chain: aegis_updates_model::base::digest::Digest::of(b""),
            stored_fact: None,
        };
        indexes.map(record).map(Arc::new).collect()
    }

    /// Returns the first page of `stored`, which is in `order`, and how many records were loaded.
    fn first_page(
        filter: &JournalFilter,
        order: Order,
        stored: &[Arc<Record>],
        limit: usize,
    ) -> (Journal, usize) {
        let loaded = Cell::new(0);
        let read = |from: Option<(u64, u32)>, count| {
            let last = stored
                .iter()
                .position(|record| Some((record.index, record.ordinal)) == from);
            let rest = &stored[last.map_or(0, |last| last + 1)..];
            let batch = Vec::from_iter(rest.iter().take(count).cloned());
            loaded.update(|loaded| loaded + batch.len());
            ready(Ok(batch))
        };
        let page = filter.page(order, None, limit, read).now_or_never();
        (page.unwrap().unwrap(), loaded.get())
    }

    fn indexes_and_cursor(page: &Journal) -> (Vec<u64>, Option<u64>) {
        let indexes = page.records.iter().map(|record| record.index);
        let next = page.next_cursor.map(|JournalCursor(index, _)| index);
        (indexes.collect(), next)
    }

    #[test]
    fn empty_filtered_page_returns_a_cursor() {
        let filter = JournalFilter {
            plan: Some(PlanId(3)),
            ..JournalFilter::default()
        };
        let newest = records((1..=SCAN_MAX as u64 + 10).rev());
        let (page, _) = first_page(&filter, Order::Newest, &newest, 5);
        assert_eq!(indexes_and_cursor(&page), (Vec::new(), Some(11)));
        let oldest = records(1..=10);
        let (page, _) = first_page(&filter, Order::Oldest, &oldest, 5);
        assert_eq!(indexes_and_cursor(&page), (vec![3], None));
        assert_eq!(page.seen, Some(JournalCursor(10, 0)));
    }

    #[test]
    fn newest_records_of_a_plan_end_at_its_creation() {
        let filter = JournalFilter {
            plan: Some(PlanId(4_998)),
            ..JournalFilter::default()
        };
        let newest = records((1..=5_000).rev());
        let (page, loaded) = first_page(&filter, Order::Newest, &newest, 30);
        assert_eq!(indexes_and_cursor(&page), (vec![4_998], None));
        assert!(loaded < 100, "{loaded}");
    }

    #[test]
    fn filtered_page_loads_few_records_that_it_does_not_return() {
        let filter = JournalFilter {
            until_ms: Some(4_990_000),
            ..JournalFilter::default()
        };
        let newest = records((1..=5_000).rev());
        let (page, loaded) = first_page(&filter, Order::Newest, &newest, 30);
        let expected = Vec::from_iter((4_961..=4_990).rev());
        assert_eq!(indexes_and_cursor(&page), (expected, Some(4_961)));
        assert!(loaded < 100, "{loaded}");
    }

    #[test]
    fn record_from_a_clock_jump_does_not_end_the_time_range() {
        let filter = JournalFilter {
            until_ms: Some(4_000),
            corrected_index: 3,
            ..JournalFilter::default()
        };
        let mut scanned = records(1..=6);
        Arc::make_mut(&mut scanned[1]).wall_ms = 900_000;
        let (page, _) = first_page(&filter, Order::Oldest, &scanned, 9);
        assert_eq!(indexes_and_cursor(&page), (vec![1, 3, 4], None));
    }

    #[test]
    fn page_ends_at_limit_or_time_range() {
        let filter = JournalFilter {
            since_ms: Some(4_000),
            until_ms: Some(8_000),
            ..JournalFilter::default()
        };
        let newest = records((1..=10).rev());
        let (page, _) = first_page(&filter, Order::Newest, &newest, 3);
        assert_eq!(indexes_and_cursor(&page), (vec![8, 7, 6], Some(6)));
        let (page, _) = first_page(&filter, Order::Newest, &newest, 5);
        assert_eq!(indexes_and_cursor(&page), (vec![8, 7, 6, 5, 4], None));
        let (page, _) = first_page(&filter, Order::Oldest, &records(1..=10), 9);
        assert_eq!(indexes_and_cursor(&page), (vec![4, 5, 6, 7, 8], None));
    }
}
