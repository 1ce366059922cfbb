//! Lists, reviews and controls existing plans.

use std::path::Path;
use std::time::Duration;

use aegis_updates_api::client::PlanQuery;
use aegis_updates_api::plan::Direction;
use aegis_updates_api::plans::{Approve, PlanResponse, Resume};
use aegis_updates_host_release::keys;

use super::{Error, UpdateOrchestrator, UpdatePlan, wait_for_completion};

/// What a caller needs to decide whether to approve, resume or roll back a plan.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct PlanReport {
    /// The plan's release, status and nodes.
    pub plan: UpdatePlan,
    /// Why the plan paused, failed or was rolled back.
    pub detail: Option<String>,
    /// What the hosts have reported, sorted by node.
    pub findings: Vec<Finding>,
    /// The token IDs of the approvers.
    pub approved_by: Vec<String>,
    /// The total number of approvals required. 0 once the plan has been executed.
    pub approvals_needed: usize,
    /// The text that an approver signs. It includes the losses that the plan accepts.
    pub statement: String,
    /// How out of date this may be, if it is only a member's local state. `None` if a quorum confirmed it.
    pub stale: Option<Duration>,
    revision: u64,
}

/// A result of a node's rehearsal, data checks or soak, or the reason for its status.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Finding {
    /// The node's name in the cluster.
    pub node: String,
    /// A human-readable description, whose wording can change.
    pub message: String,
}

impl UpdateOrchestrator {
    /// Returns all plans that the cluster retains, newest first.
    ///
    /// # Errors
    ///
    /// Returns an error if the daemon cannot read the cluster state.
    pub async fn list_plans(&self) -> Result<Vec<UpdatePlan>, Error> {
        let client = self.client()?;
        let (mut plans, mut query) = (Vec::new(), PlanQuery::default());
        loop {
            let page = client.plans(&query).await?;
            plans.extend(page.plans.into_iter().map(UpdatePlan::from));
            query.cursor = page.next_cursor;
            if query.cursor.is_none() {
                return Ok(plans);
            }
        }
    }

    /// Returns a plan with its findings and approvals.
    ///
    /// # Errors
    ///
    /// Returns `unknown_plan` if the plan does not exist.
    pub async fn plan_report(&self, id: &str) -> Result<PlanReport, Error> {
        let client = self.client()?;
        let cluster = client.cluster().await?.cluster;
        let PlanResponse { plan, stale_ms } = client.plan(id).await?;
        let mut findings = Vec::new();
        for node in &plan.nodes {
            let messages = node.detail.iter().chain(&node.data_notes);
            findings.extend(messages.map(|message| Finding {
                node: node.node.to_string(),
                message: message.clone(),
            }));
        }
        Ok(PlanReport {
            findings,
            detail: plan.detail.clone(),
            approved_by: plan.approved_by.clone(),
            approvals_needed: plan.approvals_needed,
            statement: plan.approval_statement(&cluster),
            stale: stale_ms.map(Duration::from_millis),
            revision: plan.revision,
            plan: plan.into(),
        })
    }

    /// Approves a pending plan as it was in `reviewed`. The connection needs an approver's token,
    /// and `key_file` is that token's private key. Only the signature is sent.
    ///
    /// # Errors
    ///
    /// Returns `unusable_key` if the key cannot be read, `revision_mismatch` if the plan has changed
    /// since the report, or `not_an_approver` if this token or key cannot approve it.
    pub async fn approve_plan(&self, reviewed: &PlanReport, key_file: &Path) -> Result<(), Error> {
        let signature = keys::signature(key_file, reviewed.statement.as_bytes()).await;
        let signature =
            signature.map_err(|error| Error::new("unusable_key", format!("{error:#}")))?;
        let body = Approve {
            revision: reviewed.revision,
            signature: signature.into(),
        };
        self.client()?
            .approve_plan(&reviewed.plan.id, &body)
            .await?;
        Ok(())
    }

    /// Pauses a plan. A node that is already restarting finishes its update. A hard fork that is
    /// restarting its nodes rolls back instead.
    ///
    /// # Errors
    ///
    /// Returns `wrong_status` if the plan is pending or has ended.
    pub async fn pause_plan(&self, id: &str) -> Result<(), Error> {
        self.client()?.pause_plan(id).await?;
        Ok(())
    }

    /// Resumes a paused update or rollback. Follow it with [`Self::wait_for_plan`].
    ///
    /// # Errors
    ///
    /// Returns `wrong_status` if the plan is pending or has ended. Returns `direction_needed` after
    /// a quorum loss: call [`Self::resume_plan_forward`] or [`Self::roll_back_plan`] instead.
    pub async fn resume_plan(&self, id: &str) -> Result<(), Error> {
        self.resume(id, None).await
    }

    /// Continues a paused update, even if a quorum loss interrupted it.
    ///
    /// # Errors
    ///
    /// Returns `wrong_status` if the plan is not paused, or if its rollback has started.
    pub async fn resume_plan_forward(&self, id: &str) -> Result<(), Error> {
        self.resume(id, Some(Direction::Forward)).await
    }

    async fn resume(&self, id: &str, direction: Option<Direction>) -> Result<(), Error> {
        self.client()?
            .resume_plan(id, &Resume { direction })
            .await?;
        Ok(())
    }

    /// Schedules another attempt for a failed or skipped node, named as in [`Finding::node`]. A
    /// paused plan stays paused until it is resumed.
    ///
    /// # Errors
    ///
    /// Returns `wrong_node_status` if the node has another status, or `wrong_status` if the plan is
    /// pending, is rolling back or has ended.
    pub async fn retry_node(&self, id: &str, node: &str) -> Result<(), Error> {
        self.client()?.retry_node(id, node).await?;
        Ok(())
    }

    /// Lets a plan continue without a node, named as in [`Finding::node`]. A paused plan stays paused
    /// until it is resumed. An update that skips a node ends as `Failed`.
    ///
    /// # Errors
    ///
    /// Returns `wrong_node_status` if the node cannot be skipped, or `wrong_status` if the plan is
    /// pending or has ended.
    pub async fn skip_node(&self, id: &str, node: &str) -> Result<(), Error> {
        self.client()?.skip_node(id, node).await?;
        Ok(())
    }

    /// Cancels a plan without rolling it back. It ends once no node is in progress. A hard fork that
    /// is restarting its nodes rolls back instead.
    ///
    /// # Errors
    ///
    /// Returns `wrong_status` if the plan is rolling back, or has ended in another way.
    pub async fn cancel_plan(&self, id: &str) -> Result<(), Error> {
        self.client()?.cancel_plan(id).await?;
        Ok(())
    }

    /// Starts to roll back a whole plan, and returns the ID to pass to [`Self::wait_for_plan`].
    ///
    /// An active plan keeps its ID and ends as `RolledBack`, which the wait reports as
    /// `plan_rolled_back`. A plan that has ended gets a new rollback plan, which ends as `Completed`.
    ///
    /// # Errors
    ///
    /// Returns the daemon's error if it rejects the rollback, such as `nothing_to_roll_back`.
    pub async fn roll_back_plan(&self, id: &str) -> Result<String, Error> {
        self.start_rollback(&self.client()?, id, None).await
    }

    /// Waits until a plan ends or pauses. The wait continues while the cluster has no quorum,
    /// and, once it has begun, for five minutes while no member responds.
    ///
    /// # Errors
    ///
    /// Returns `plan_failed`, `plan_rolled_back`, `plan_cancelled` or `plan_paused` if the plan does
    /// not complete, `plan_lost_data` if it completes with a loss, and `wrong_status` if it has not started.
    pub async fn wait_for_plan(&self, id: &str) -> Result<(), Error> {
        let client = self.connection.client()?;
        // A wrong address or ID must fail at once.
        client.plan_status(id).await?;
        wait_for_completion(&client, id).await
    }
}
