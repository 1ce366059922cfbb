//! Converts the outbox of the data checks into inputs of the state machine.

use super::data_checks::DataOutcome;
use super::input::Input;
use crate::data::records::Delivery;

impl Input {
    /// Returns the inputs that report a delivery to the cluster.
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
