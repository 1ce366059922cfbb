//! Stores a plan as table rows. A large plan has one row per node, so that one node's step does not
//! rewrite all the others.

use std::ptr;

use aegis_updates_model::base::ids::{NodeName, PlanId};
use aegis_updates_model::base::shared::Map;
use aegis_updates_model::plans::plan::Plan;

use super::table::{Change, Row, RowError, decode, encode};

/// A plan with up to this many nodes takes a few kilobytes, and is stored as one row.
const NODES_IN_ROW_MAX: usize = 16;

impl Row for Plan {
    type Key = PlanId;
    const KIND: &'static str = "plan";

    fn key(&self) -> PlanId {
        self.id
    }

    fn name(key: &PlanId) -> String {
        // Zero-padded, so that keys sort in numeric order.
        format!("{:020}", key.0)
    }

    fn is_open(&self) -> bool {
        !self.status.is_final()
    }

    fn has_parts(&self) -> bool {
        self.nodes.len() > NODES_IN_ROW_MAX
    }

    /// Writes a small plan whole. For a large plan, writes it without its nodes, followed by the
    /// node rows that were added, changed or removed. Keys are relative to the plan's key, so the
    /// empty key is the plan itself.
    fn changes(before: Option<&Self>, current: Option<&Self>) -> Result<Vec<Change>, RowError> {
        let mut without_nodes = current.filter(|plan| plan.has_parts()).cloned();
        let nodes = without_nodes
            .as_mut()
            .map_or_else(Map::default, |plan| std::mem::take(&mut plan.nodes));
        let mut changes = vec![(
            Vec::new(),
            without_nodes.as_ref().or(current).map(encode).transpose()?,
        )];
        let part_key = |name: &NodeName| format!("/{name}").into_bytes();
        // Merge the old and new nodes in name order. `unshared_rows` skips the storage that the two
        // copy-on-write maps still share.
        let before = before.map_or_else(Map::default, |plan| plan.nodes.clone());
        let mut old_rows = before.unshared_rows(&nodes).peekable();
        for (name, node) in nodes.unshared_rows(&before) {
            // An unchanged node shares its allocation with the previous copy of the plan.
            if old_rows.next_if(|(_, old)| ptr::eq(*old, node)).is_some() {
                continue;
            }
            while let Some((removed, _)) = old_rows.next_if(|(old, _)| *old < name) {
                changes.push((part_key(removed), None));
            }
            // The node existed before, so it is overwritten and not deleted.
            old_rows.next_if(|(old, _)| *old == name);
            changes.push((part_key(name), Some(encode(node)?)));
        }
        changes.extend(old_rows.map(|(removed, _)| (part_key(removed), None)));
        Ok(changes)
    }

    fn read_part(&mut self, name: &str, value: &[u8]) -> Result<(), RowError> {
        let node = name.parse().map_err(|_| RowError::InvalidNodeName {
            plan: self.id,
            name: name.to_owned(),
        })?;
        self.nodes.insert(node, decode(name, value)?);
        Ok(())
    }
}
