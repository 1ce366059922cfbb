//! Creates tokens through every member, and remembers which of them were acknowledged.

use std::collections::BTreeSet;
use std::time::Duration;

use aegis_updates_testbed::api::Api;
use serde_json::json;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::sleep;

const INTERVAL: Duration = Duration::from_millis(150);

/// One background task for each member, until it is dropped.
pub struct Writer {
    acknowledged: watch::Receiver<Vec<Write>>,
    _tasks: JoinSet<()>,
}

#[derive(Clone)]
struct Write {
    id: String,
    /// The API address of the member that acknowledged it.
    member: String,
}

impl Writer {
    pub fn start(api: &Api) -> Self {
        let (sender, acknowledged) = watch::channel(Vec::new());
        let mut tasks = JoinSet::new();
        for number in 0..api.members.len() {
            tasks.spawn(write(api.clone(), number, sender.clone()));
        }
        Self {
            acknowledged,
            _tasks: tasks,
        }
    }

    /// Returns how many writes this member has acknowledged.
    pub fn count(&self, member: &str) -> usize {
        let writes = self.acknowledged.borrow();
        writes.iter().filter(|it| it.member == member).count()
    }

    /// Stops writing, and returns the IDs of the acknowledged tokens.
    pub fn finish(self) -> BTreeSet<String> {
        let writes = self.acknowledged.borrow();
        writes.iter().map(|write| write.id.clone()).collect()
    }
}

async fn write(api: Api, number: usize, acknowledged: watch::Sender<Vec<Write>>) {
    let member = &api.members[number];
    for sequence in 0..u32::MAX {
        let id = format!("w{number}-{sequence}");
        let body = json!({ "id": id, "role": "viewer" });
        let response = api.request(member, "POST", "/tokens", Some(&body), None);
        if response.await.is_ok_and(|it| it.status.is_success()) {
            let member = member.clone();
            acknowledged.send_modify(|writes| writes.push(Write { id, member }));
        }
        sleep(INTERVAL).await;
    }
}
