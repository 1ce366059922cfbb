//! Defines who made a request (`Principal`) and what they may do (`Role`). Access is denied by
//! default: a role has only its own rights and those of the roles that it includes.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::base::ids::MemberId;

/// The role of an API token, which determines what the token may do.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    Viewer,
    Operator,
    Approver,
    Admin,
    /// The role of the daemons' own actions. It cannot call any API route.
    Node,
    /// The role for applications. It can use the cache and nothing else.
    Cache,
}

/// The identity to which a log entry is attributed.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Principal {
    /// The holder of an API token.
    Token { id: String, role: Role },
    /// A user of a host's local control socket. `login` is the user's login name, if the kernel
    /// reports it.
    Host {
        member: MemberId,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        #[serde(rename = "person")]
        login: Option<String>,
    },
    /// A daemon acting on its own, as a host's agent or as the leader.
    Member { member: MemberId },
}

impl Role {
    pub const ALL: [Self; 6] = [
        Self::Viewer,
        Self::Operator,
        Self::Approver,
        Self::Admin,
        Self::Node,
        Self::Cache,
    ];

    pub const fn name(self) -> &'static str {
        match self {
            Self::Viewer => "viewer",
            Self::Operator => "operator",
            Self::Approver => "approver",
            Self::Admin => "admin",
            Self::Node => "node",
            Self::Cache => "cache",
        }
    }

    /// Returns whether this role has the rights of `other`. Admin includes every role except node.
    /// Operator and approver each include viewer. Node and cache include only themselves.
    pub const fn includes(self, other: Self) -> bool {
        match self {
            Self::Admin => !matches!(other, Self::Node),
            Self::Operator => matches!(other, Self::Operator | Self::Viewer),
            Self::Approver => matches!(other, Self::Approver | Self::Viewer),
            Self::Viewer => matches!(other, Self::Viewer),
            Self::Node => matches!(other, Self::Node),
            Self::Cache => matches!(other, Self::Cache),
        }
    }
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid role `{name}`: expected cache, viewer, operator, approver or admin")]
pub struct UnknownRole {
    name: String,
}

impl FromStr for Role {
    type Err = UnknownRole;

    fn from_str(text: &str) -> Result<Self, UnknownRole> {
        let matching_role = Self::ALL.into_iter().find(|role| role.name() == text);
        matching_role.ok_or_else(|| UnknownRole { name: text.into() })
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl Principal {
    /// Returns the principal's role. The control socket is protected by file permissions, so any
    /// user who can open it is an administrator.
    pub const fn role(&self) -> Role {
        match self {
            Self::Token { role, .. } => *role,
            Self::Host { .. } => Role::Admin,
            Self::Member { .. } => Role::Node,
        }
    }
}

impl fmt::Display for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Token { id, .. } => write!(f, "token {id}"),
            Self::Host { member, login } => {
                let login = login
                    .as_ref()
                    .map_or_else(String::new, |login| format!("{login} on the "));
                write!(f, "{login}host of member {member}")
            }
            Self::Member { member } => write!(f, "member {member}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_node_role_includes_node() {
        for role in Role::ALL {
            assert_eq!(role.includes(Role::Node), role == Role::Node);
            assert!(role.includes(role));
        }
        assert!(
            !Role::Operator.includes(Role::Approver) && !Role::Approver.includes(Role::Operator)
        );
    }
}
