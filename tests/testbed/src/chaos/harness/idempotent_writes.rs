//! The writes with which a chaos test's simulated clients check durability and idempotency. Each
//! creates an API token with a unique name, which is also its idempotency key.

use aegis_updates_cluster::state_machine::commands::Command;
use aegis_updates_cluster::state_machine::submission::RequestKey;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_server::testing::wire::CommittedWrite;
use aegis_updates_server::testing::{WriteError, WriteRequest};

use super::checks::durability::WriteOutcome;
use super::clients::Client;
use super::helpers::{admin_call, create_token};

/// The maximum number of attempts for a write whose outcome is unknown.
const ATTEMPTS_MAX: usize = 3;

impl Client {
    /// Writes a token, retrying with the same key while the outcome is unknown. Sometimes repeats
    /// an acknowledged write, which must return the same reply.
    pub async fn write_token(&mut self) {
        self.tokens_written += 1;
        let name = format!("trace-{}-{}", self.number, self.tokens_written);
        let began_ns = self.cluster.history.now_ns();
        let outcome = match self.write_with_retries(&name, create_token(&name)).await {
            Ok(outcome) => {
                self.cluster
                    .history
                    .record_index(&name, began_ns, outcome.index);
                if self.random.percent(30) {
                    self.check_repeat(&name, &outcome).await;
                }
                WriteOutcome::Acknowledged
            }
            Err(WriteError::OutcomeUnknown) => WriteOutcome::Unknown,
            Err(_) => WriteOutcome::NotWritten,
        };
        self.cluster.history.record_token(name, outcome);
    }

    /// Repeats an acknowledged write, and reports a violation if the reply differs from the first.
    async fn check_repeat(&self, name: &str, first: &CommittedWrite) {
        let repeated_reply = match self.write(Some(name), create_token(name)).await {
            Ok(repeated) => Ok(repeated.reply),
            Err(WriteError::Refused(refusal)) => Err(refusal),
            Err(WriteError::NotWritten(_) | WriteError::OutcomeUnknown) => return,
        };
        let first_reply = &first.reply;
        if repeated_reply.as_ref() != Ok(first_reply) {
            let message = format!(
                "{name} returned {first_reply:?}, but a repeat with the same key returned {repeated_reply:?}"
            );
            self.cluster.checker.report_violation(message);
        }
    }

    /// Sends a write, and retries while its outcome is unknown. Only the first attempt can yield
    /// `NotWritten`, because a later one says nothing about the attempts before it.
    async fn write_with_retries(
        &self,
        key: &str,
        command: Command,
    ) -> Result<CommittedWrite, WriteError> {
        let mut outcome = self.write(Some(key), command.clone()).await;
        for _ in 1..ATTEMPTS_MAX {
            if outcome != Err(WriteError::OutcomeUnknown) {
                break;
            }
            let repeated = self.write(Some(key), command.clone()).await;
            outcome = repeated.map_err(|error| match error {
                WriteError::Refused(_) => error,
                WriteError::NotWritten(_) | WriteError::OutcomeUnknown => {
                    WriteError::OutcomeUnknown
                }
            });
        }
        outcome
    }

    /// Sends one write to a random member, with `key` as its idempotency key. A missing response
    /// counts as an unknown outcome.
    pub async fn write(
        &self,
        key: Option<&str>,
        command: Command,
    ) -> Result<CommittedWrite, WriteError> {
        let request = key.map(|key| RequestKey {
            key: key.to_owned(),
            body: Digest::of(key.as_bytes()),
        });
        let call = WriteRequest {
            request,
            ..admin_call(command)
        };
        let target = self.cluster.pick_member();
        let response = self.cluster.call(&target, async move |member_service| {
            member_service.replica().submit(call).await
        });
        response.await.unwrap_or(Err(WriteError::OutcomeUnknown))
    }
}
