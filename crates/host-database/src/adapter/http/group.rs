//! Reads the members and the alarms of the database's replication group.

use std::time::Duration;

use aegis_updates_model::base::address::host_and_port;
use aegis_updates_model::fleet::group::GroupMember;
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::time::Instant;

use super::Http;
use super::condition::{is_true, text_at};
use super::output::{Output, quote};
use crate::adapter::{Error, Peer};

/// JSON pointers into the `members` response. All but `list` are relative to one member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MemberPointers {
    /// The array of members. Defaults to the whole response.
    #[serde(default)]
    pub list: String,
    pub id: String,
    /// A URL or `host:port` at which the member can be probed.
    pub address: String,
    pub name: Option<String>,
    /// True for a member that does not vote.
    pub learner: Option<String>,
}

/// A member and its `host:port`. A member that has never started has no address.
type ListedMember = (GroupMember, Option<String>);

impl MemberPointers {
    pub(super) fn parse(&self, output: &Output) -> Result<Vec<ListedMember>, Error> {
        let list = output.value.pointer(&self.list).and_then(Value::as_array);
        let Some(list) = list.filter(|list| !list.is_empty()) else {
            return Err(output.invalid("there is no list of members"));
        };
        let members: anyhow::Result<Vec<_>> = list.iter().map(|it| self.parse_entry(it)).collect();
        members.map_err(|why| output.invalid(why))
    }

    fn parse_entry(&self, entry: &Value) -> anyhow::Result<ListedMember> {
        let text = |pointer: &str| text_at(entry, pointer).ok().filter(|it| !it.is_empty());
        let id = text_at(entry, &self.id)?;
        let address = text(&self.address).map(|url| host_and_port(&url).to_owned());
        let address = address.filter(|it| is_plain_address(it));
        let name = self.name.as_deref().and_then(text);
        // etcd's API has decimal IDs, but its tools print and expect hexadecimal ones.
        let label = id
            .parse()
            .map_or_else(|_| id.clone(), |it: u64| format!("{it} (hex {it:x})"));
        let member = GroupMember {
            name: quote(name.as_ref().or(address.as_ref()).unwrap_or(&label), &[]),
            id,
            is_voter: !is_true(entry, self.learner.as_deref()),
            is_caught_up: false,
        };
        Ok((member, address))
    }
}

/// Whether `address` can be put into a URL or an argument without being read as something else.
fn is_plain_address(address: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || ".-_:[]".contains(c);
    !address.starts_with('-') && address.chars().all(is_allowed)
}

impl Http {
    /// Lists the members, and probes the voters that have no daemon.
    pub(super) async fn read_members(
        &self,
        own_id: Option<&str>,
        peers: &[Peer],
        timeout: Duration,
    ) -> Option<Result<Vec<GroupMember>, Error>> {
        let endpoint = self.settings.members.as_ref()?;
        let pointers = self.settings.member_pointers.as_ref()?;
        let started = Instant::now();
        let output = self.call_at(endpoint, None, timeout).await;
        let listed = match output.and_then(|output| pointers.parse(&output)) {
            Ok(listed) => listed,
            Err(why) => return Some(Err(why)),
        };
        // An unreachable member must not use up the whole probe's time.
        let timeout = timeout.saturating_sub(started.elapsed()) / 2;
        let mut probes = Vec::new();
        for (mut member, address) in listed {
            let address = address.filter(|address| {
                member.is_voter
                    && own_id != Some(member.id.as_str())
                    && *address != self.connection.address
                    && peers.iter().all(|peer| peer.address != *address)
            });
            probes.push(async move {
                if let Some(address) = address {
                    // An address such as `localhost` can lead to a different member.
                    let role = self.probe_voter(&address, timeout).await;
                    member.is_caught_up =
                        role.is_ok_and(|role| role.member_id.as_ref() == Some(&member.id));
                }
                member
            });
        }
        Some(Ok(join_all(probes).await))
    }

    /// Returns the active alarms, if there are any.
    pub(super) async fn read_alarm(&self, timeout: Duration) -> Result<Option<String>, Error> {
        let Some(endpoint) = &self.settings.alarm else {
            return Ok(None);
        };
        let output = self.call_at(endpoint, None, timeout).await?;
        Ok(self.alarm_in(&output))
    }

    pub(super) fn alarm_in(&self, output: &Output) -> Option<String> {
        let alarm = output.quote_at(&self.settings.alarm_pointer);
        (!matches!(alarm.as_str(), "" | "[]" | "{}" | "null" | "false")).then_some(alarm)
    }
}
