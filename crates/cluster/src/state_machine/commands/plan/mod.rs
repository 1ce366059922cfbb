//! Commands that create, start, steer and end plans.

pub(crate) mod approve_plan;
pub(crate) mod cancel_plan;
pub(crate) mod create_plan;
pub mod edit_plan;
pub(crate) mod execute_plan;
pub(crate) mod hold_rolls;
pub(crate) mod override_gate;
pub(crate) mod pause_plan;
pub(crate) mod record_no_return;
pub(crate) mod record_quorum_loss;
pub(crate) mod release_hold;
pub mod restore_backups;
pub(crate) mod resume_plan;
pub mod roll_back_plan;
