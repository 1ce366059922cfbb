//! Converts the results of the data checks into inputs of the host state machine, which reports them to the
//! cluster.
//!
//! Between planned restarts, the data checks run outside the state machine. They hand over their results in
//! a `Delivery`, which holds the findings from comparing the data after a crash, and any other losses of
//! data.

use super::data_effect::DataOutcome;
use super::input::Input;
use crate::data::records::Delivery;

impl Input {
    /// Returns one `CrashChecked` input for all the delivery's findings, if it has any, and one `DataLost`
    /// input for each loss.
    pub fn of_delivery(delivery: Delivery) -> Vec<Self> {
        let mut inputs = Vec::new();
        if !delivery.findings.is_empty() {
            let outcome = DataOutcome::from_findings(&delivery.findings);
            inputs.push(Self::CrashChecked(outcome));
        }
        inputs.extend(delivery.losses.into_iter().map(Self::DataLost));
        inputs
    }
}
