//! Reads what the other members would lose if a crashed leader started again, and writes the steps
//! that promote one of them instead.

use std::io::ErrorKind;
use std::path::Path;
use std::time::Duration;

use aegis_updates_host_os::shell_quote;
use aegis_updates_node::restart_guard::PeerData;
use serde::{Deserialize, Serialize};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::endpoint::fill_address;
use super::{Endpoint, Http};
use crate::adapter::{Error, Peer};

/// The supervisor handles no request meanwhile, so this is below the daemon's timeout for one.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// The `restart_guard` table, for a database whose restarted leader overwrites its followers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct RestartGuard {
    /// Its condition holds if the member has no data.
    pub empty: Endpoint,
    /// A JSON Pointer to the replication offset in the `leader` response.
    pub offset_pointer: String,
    /// Tells an operator how to promote the successor.
    pub promote_advice: String,
    /// Tells an operator how to point another follower at the successor.
    pub follow_advice: String,
    /// Tells an operator how to make the stopped database start as a follower.
    pub rejoin_advice: String,
}

impl Http {
    pub const fn has_restart_guard(&self) -> bool {
        self.settings.restart_guard.is_some()
    }

    pub async fn peer_data(&self, peer: &Peer) -> PeerData {
        let connect = timeout(PROBE_TIMEOUT, TcpStream::connect(peer.address.as_str()));
        match tokio::join!(self.read_peer_data(peer), connect) {
            (Some(data), _) => data,
            (None, Ok(Err(error))) if error.kind() == ErrorKind::ConnectionRefused => {
                PeerData::Down
            }
            (None, _) => PeerData::Unknown,
        }
    }

    async fn read_peer_data(&self, peer: &Peer) -> Option<PeerData> {
        let (settings, remote) = (&self.settings, Some(peer.address.as_str()));
        let guard = settings.restart_guard.as_ref()?;
        let role = settings.leader.as_ref()?.without_condition();
        let endpoints = [
            Some(&settings.health),
            Some(&role),
            settings.promotable.as_ref(),
        ];
        let (responses, empty) = tokio::join!(
            self.fetch_all(&endpoints, remote, PROBE_TIMEOUT),
            self.call_at(&guard.empty, remote, PROBE_TIMEOUT)
        );
        // A member that is still loading its data may look empty.
        responses.checked(&settings.health).ok()?;
        match empty {
            Ok(_) => return Some(PeerData::Empty),
            Err(Error::ConditionNotMet { .. }) => {}
            Err(_) => return None,
        }
        let offset = responses
            .checked(&role)
            .ok()?
            .text_at(&guard.offset_pointer);
        Some(PeerData::Present {
            is_leader: responses.role().ok()?.is_leader,
            offset: offset.ok()?.parse().ok()?,
            can_lead: settings
                .promotable
                .iter()
                .all(|it| responses.checked(it).is_ok()),
        })
    }

    /// Returns the steps that make `successor` the leader of `peers` and of this host's database.
    pub fn promotion_advice(&self, successor: &Peer, peers: &[Peer]) -> Option<String> {
        let guard = self.settings.restart_guard.as_ref()?;
        let fill_in = |advice: &str, address: &str| {
            let advice = fill_address(advice, "", address);
            fill_address(&advice, "successor_", &successor.address)
        };
        let followers = peers.iter().filter(|peer| *peer != successor);
        let file = self.settings.environment_file.as_deref();
        let mut steps = Vec::from_iter(file.map(|it| {
            format!(
                "run `{}` in a root shell, and stay in that shell",
                export_command(it)
            )
        }));
        steps.push(fill_in(&guard.promote_advice, &successor.address));
        steps.extend(followers.map(|peer| fill_in(&guard.follow_advice, &peer.address)));
        steps.push(fill_in(&guard.rejoin_advice, &self.connection.address));
        Some(steps.join("; "))
    }
}

/// Returns a shell command that loads an environment file. Sourcing the file would expand its values.
fn export_command(file: &Path) -> String {
    let file = shell_quote(&file.to_string_lossy());
    format!(
        r#"while read v || [ "$v" ]; do x=${{v#*=}}; case $x in \"*\"|\'*\') x=${{x#?}}; x=${{x%?}};; esac; case $v in [A-Za-z_]*=*) export "${{v%%=*}}=$x";; esac; done < {file}"#
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn advice_exports_values_literally() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("the probes.env");
        std::fs::write(&file, "# a=b\n\nNAME='d'\nAUTH=a $b;c").unwrap();
        let script = format!("{}; printenv AUTH NAME", export_command(&file));
        let output = tokio::process::Command::new("sh")
            .args(["-c", &script])
            .output()
            .await;
        assert_eq!(output.unwrap().stdout, b"a $b;c\nd\n");
    }
}
