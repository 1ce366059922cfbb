//! Commands about one node: the leader's decisions to disrupt, revert or fail it, its host's
//! reports and permit requests, and operator actions such as skip, retry, arm and label.

pub mod accept_permit;
pub mod acknowledge_loss;
pub mod arm_node;
pub mod clear_drift;
pub mod fail_node;
pub mod grant;
pub mod handle_unreachable;
pub mod label_node;
pub mod mark_down;
pub mod observe;
pub mod record_unreachable;
pub mod release_slot;
pub mod retry_node;
pub mod revert_node;
pub mod skip_node;
pub mod undrain_node;
