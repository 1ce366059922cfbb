//! Reads and writes the address lists and the policy of Aegis's shield, which it never stores, and
//! recognizes its bans.

use std::collections::BTreeSet;

use aegis_updates_model::data::error::DataError;
use reqwest::Method;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::Aegis;
use super::count::{FORWARDED_PREFIX, bad_response};

const BLOCKED_PATH: &str = "/api/v1/shield/blocked";
const ALLOWED_PATH: &str = "/api/v1/shield/allowlist";
const POLICY_PATH: &str = "/api/v1/shield/policy";
/// Stands for a block without an end, which the API cannot create.
const CENTURY_SECONDS: u64 = 100 * 365 * 24 * 60 * 60;

#[derive(Default, PartialEq, Serialize, Deserialize)]
pub struct Shield {
    blocked: Vec<Block>,
    allowed: BTreeSet<String>,
    /// `None` for the policy that a server starts with.
    policy: Option<Value>,
}

#[derive(PartialEq, Serialize, Deserialize)]
struct Block {
    ip: String,
    reason: String,
    /// In seconds since the Unix epoch.
    expires_at: Option<u64>,
}

/// Whether the body of a 403 is the shield's. Any other 403 concerns the user's role.
pub fn is_ban(body: &[u8]) -> bool {
    String::from_utf8_lossy(body).contains("blocked by security shield")
}

impl Shield {
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// Returns the settings that `newer` does not have.
    fn without(mut self, newer: &Self) -> Self {
        let blocked: BTreeSet<&String> = newer.blocked.iter().map(|it| &it.ip).collect();
        self.blocked.retain(|block| !blocked.contains(&block.ip));
        self.allowed.retain(|ip| !newer.allowed.contains(ip));
        self.policy.take_if(|_| newer.policy.is_some());
        self
    }

    pub fn add_missing(&mut self, older: Self) {
        let missing = older.without(self);
        self.blocked.extend(missing.blocked);
        self.allowed.extend(missing.allowed);
        self.policy = self.policy.take().or(missing.policy);
    }
}

impl Aegis {
    pub async fn read_shield(&self) -> Result<Shield, DataError> {
        let get = |path| self.call(Method::GET, path, None);
        let (blocked, allowed, policy) = (
            get(BLOCKED_PATH).await?,
            get(ALLOWED_PATH).await?,
            get(POLICY_PATH).await?,
        );
        let mut switches = policy.as_object().into_iter().flat_map(|it| it.values());
        let is_changed =
            policy["preset"] != "Moderate" || switches.any(|it| it.as_bool() == Some(false));
        let invalid = |_| bad_response("the shield does not list its addresses".to_owned());
        Ok(Shield {
            blocked: Vec::deserialize(&blocked["blocked"]).map_err(invalid)?,
            allowed: BTreeSet::deserialize(&allowed["allowlist"]).map_err(invalid)?,
            policy: is_changed.then_some(policy),
        })
    }

    /// Adds the settings that the server lacks. A block keeps its time of expiry.
    pub async fn import_shield(&self, shield: Shield, unix_ms: u64) -> Result<(), DataError> {
        let missing = shield.without(&self.read_shield().await?);
        // An allowed address overrides a block, so it goes first.
        for ip in missing.allowed {
            self.call(Method::POST, ALLOWED_PATH, Some(&json!({ "ip": ip })))
                .await?;
        }
        if let Some(policy) = &missing.policy {
            self.call(Method::PUT, POLICY_PATH, Some(policy)).await?;
        }
        for Block {
            ip,
            reason,
            expires_at,
        } in missing.blocked
        {
            let seconds =
                expires_at.map_or(CENTURY_SECONDS, |at| at.saturating_sub(unix_ms / 1000));
            // Aegis attributes health checks, replication and the daemon's requests to these addresses.
            let is_own = ip == "127.0.0.1" || ip.starts_with(FORWARDED_PREFIX);
            if seconds > 0 && !is_own {
                let block = json!({ "ip": ip, "reason": reason, "duration_secs": seconds });
                self.call(Method::POST, BLOCKED_PATH, Some(&block)).await?;
            }
        }
        Ok(())
    }
}
