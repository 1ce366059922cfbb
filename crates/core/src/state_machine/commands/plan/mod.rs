//! Commands that create, start, steer and end plans.

pub mod approve_plan;
pub mod cancel_plan;
pub mod create_plan;
pub mod edit_plan;
pub mod execute_plan;
pub mod hold_rolls;
pub mod override_gate;
pub mod pause_plan;
pub mod record_no_return;
pub mod record_quorum_loss;
pub mod release_hold;
pub mod restore_backups;
pub mod resume_plan;
pub mod roll_back_plan;
