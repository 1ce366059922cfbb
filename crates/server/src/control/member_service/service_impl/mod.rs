//! Implements the traits in `control::service` for `MemberService`, one trait per file.

mod artifacts;
mod hosts;
mod membership;
mod planning;
mod repository;
mod state;
mod status;
