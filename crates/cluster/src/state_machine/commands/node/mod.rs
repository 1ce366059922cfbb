//! Commands about one node: the leader's decisions to disrupt, revert or fail it, its host's
//! reports and permit requests, and operator actions such as skip, retry, arm and label.

pub(crate) mod accept_permit;
pub(crate) mod acknowledge_loss;
pub(crate) mod arm_node;
pub(crate) mod clear_drift;
pub(crate) mod fail_node;
pub(crate) mod grant;
pub(crate) mod handle_unreachable;
pub(crate) mod inherit_node;
pub(crate) mod label_node;
pub(crate) mod mark_down;
pub(crate) mod observe;
pub(crate) mod record_trouble;
pub(crate) mod record_unreachable;
pub(crate) mod release_slot;
pub(crate) mod retry_node;
pub(crate) mod revert_node;
pub(crate) mod skip_node;
pub(crate) mod undrain_node;
