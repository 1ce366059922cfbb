//! For how long a plan has its hosts watch their clients' statements.

use serde::{Deserialize, Serialize};

use crate::plans::plan::{Canary, Plan};

/// For how long a host watches the statements on its updated node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Watch {
    #[default]
    Off,
    Soak,
    /// Until the plan leaves its canaries.
    Canary,
}

impl Watch {
    pub fn of(plan: Option<&Plan>) -> Self {
        let is_rolling =
            |plan: &&Plan| plan.is_update() && plan.status.is_active() && plan.rollback.is_none();
        match plan.filter(is_rolling) {
            None => Self::Off,
            Some(plan) if plan.strategy.canary > 0 && plan.canary != Canary::Passed => Self::Canary,
            Some(_) => Self::Soak,
        }
    }
}
