//! Decides which of an update's waits for load balancers and clients this host can skip.
//!
//! An update normally waits for both to react to a drain, so that no request fails. If the fence makes
//! clients wait instead of refusing them, some or all of those waits are needless.

use aegis_updates_model::base::ids::PlanId;
use aegis_updates_model::plans::balancer_waits::BalancerWait;

use super::Executor;

/// Records that the fence will make clients wait during `plan`.
#[derive(Clone, Copy)]
pub(super) struct WaitingFence {
    plan: PlanId,
    /// The operator has configured `after_drain` or `after_undrain`, which may control a load balancer.
    has_drain_hooks: bool,
}

impl Executor {
    /// Starts the listener while the node still serves, and records whether it will make clients wait.
    pub(super) async fn prepare_listener(&self) {
        let Some(protector) = &self.protector else {
            return;
        };
        let Some(plan) = self.link.active_plan() else {
            return;
        };
        let do_clients_wait = protector.fence.prepare_listener().await == Ok(true);
        let has_drain_hooks = match self.hook_runner.load_config().await {
            Ok((_, hooks)) => !hooks.after_drain.is_empty() || !hooks.after_undrain.is_empty(),
            // If in doubt, keep the waits.
            Err(_) => true,
        };
        let fence = WaitingFence {
            plan: plan.id,
            has_drain_hooks,
        };
        self.waiting_fence
            .send_replace(do_clients_wait.then_some(fence));
    }

    /// Returns the waits to skip. There are none unless `prepare_listener` has found that clients will wait
    /// during the active plan.
    pub(super) fn skippable_waits(&self) -> &'static [BalancerWait] {
        let active_plan = self.link.active_plan().map(|plan| plan.id);
        let fence = *self.waiting_fence.borrow();
        let (Some(fence), Some(protector)) = (fence, &self.protector) else {
            return &[];
        };
        if active_plan != Some(fence.plan) {
            &[]
        } else if !fence.has_drain_hooks && protector.site.readiness.has_no_balancer() {
            &BalancerWait::ALL
        } else {
            // A load balancer may exist, and still needs time to notice each change of readiness. Only
            // the wait for clients to disconnect is needless, because they wait at the fence.
            &[BalancerWait::Drain]
        }
    }
}
