//! Client writes that test durability and idempotency. Each creates a token with a unique name,
//! which is also its idempotency key.

use aegis_updates_core::base::digest::Digest;
use aegis_updates_core::state_machine::commands::Command;
use aegis_updates_core::state_machine::submission::RequestKey;
use aegis_updates_server::control::peers::wire::Written as Answer;
use aegis_updates_server::control::service::{Call, WriteError};

use super::checks::oracle::Written;
use super::clients::Client;
use crate::support::{client, token};

/// The maximum number of attempts for a write whose outcome is unknown.
const TRIES: usize = 3;

impl Client {
    /// Writes a token, retrying with the same key while the outcome is unknown. Sometimes repeats
    /// an acknowledged write, which must return the same reply.
    pub async fn leave_trace(&mut self) {
        self.traces += 1;
        let name = format!("trace-{}-{}", self.number, self.traces);
        let began_ns = self.world.history.now_ns();
        let answer = match self.write_once(&name, token(&name)).await {
            Ok(answer) => {
                self.world.history.placed(&name, began_ns, answer.index);
                if self.random.percent(30) {
                    self.repeat(&name, &answer).await;
                }
                Written::Acknowledged
            }
            Err(WriteError::OutcomeUnknown) => Written::Unknown,
            Err(_) => Written::Never,
        };
        self.world.history.token(name, answer);
    }

    async fn repeat(&self, name: &str, first: &Answer) {
        let now = match self.write(Some(name), token(name)).await {
            Ok(again) => Ok(again.reply),
            Err(WriteError::Refused(refusal)) => Err(refusal),
            Err(WriteError::NotWritten(_) | WriteError::OutcomeUnknown) => return,
        };
        let then = &first.reply;
        if now.as_ref() != Ok(then) {
            let told = format!("{name} was answered {then:?}, and under the same key {now:?}");
            self.world.watch.wrong(told);
        }
    }

    /// Sends a write, and retries while its outcome is unknown. Only the first attempt can yield
    /// `NotWritten`, because a later one says nothing about the attempts before it.
    async fn write_once(&self, key: &str, command: Command) -> Result<Answer, WriteError> {
        let mut answer = self.write(Some(key), command.clone()).await;
        for _ in 1..TRIES {
            if answer != Err(WriteError::OutcomeUnknown) {
                break;
            }
            let again = self.write(Some(key), command.clone()).await;
            answer = again.map_err(|error| match error {
                WriteError::Refused(_) => error,
                WriteError::NotWritten(_) | WriteError::OutcomeUnknown => {
                    WriteError::OutcomeUnknown
                }
            });
        }
        answer
    }

    pub async fn write(&self, key: Option<&str>, command: Command) -> Result<Answer, WriteError> {
        let request = key.map(|key| RequestKey {
            key: key.to_owned(),
            body: Digest::of(key.as_bytes()),
        });
        let call = Call {
            request,
            ..client(command)
        };
        let asked = self.world.any();
        let wrote = self.world.on(&asked, async move |member_service| {
            member_service.replica().submit(call).await
        });
        wrote.await.unwrap_or(Err(WriteError::OutcomeUnknown))
    }
}
