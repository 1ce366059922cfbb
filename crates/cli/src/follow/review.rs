//! Asks an operator in a terminal whether to continue a plan that is paused for a review.
//!
//! The cluster pauses the plan for every caller, so the question survives a closed terminal and a change
//! of leader. It only saves typing `plan resume` or `plan cancel`.

use std::io::{Write as _, stderr, stdin};

use aegis_updates_api::plan::PlanStatus;
use aegis_updates_model::plans::spec::Kind;
use tokio::sync::oneshot;

use super::findings::{awaits_review, fetch};
use super::watch;
use crate::confirm::is_interactive;
use crate::exit::Exit;
use crate::output::term::{note, remark};
use crate::session::{CommandResult, Session};

/// Follows a plan to its end, and asks the operator if it pauses for a review.
pub(crate) async fn watch_and_review(session: &Session, id: &str) -> CommandResult {
    let exit = watch::watch(session, id, PlanStatus::Completed).await?;
    if exit != Exit::NeedsOperator || !is_interactive(session) {
        return Ok(exit);
    }
    let plan = fetch(session, id).await?;
    if !awaits_review(&plan) {
        return Ok(exit);
    }
    let Some(is_confirmed) = ask(plan.kind).await else {
        remark("");
        note!("no decision was made, so {id} stays paused");
        return Ok(exit);
    };
    // The reply must not end a later pause, such as that of a canary.
    if awaits_review(&fetch(session, id).await?) {
        let action = if is_confirmed { "resume" } else { "cancel" };
        // The request that created the plan has used the key from `--idempotency-key`.
        let key = session.globals.idempotency_key.as_ref();
        let key = key.map(|key| format!("{key}-{action}"));
        if is_confirmed {
            session.client.resume_plan_keyed(id, key).await?;
        } else {
            session.client.cancel_plan_keyed(id, key).await?;
        }
    } else {
        note!("your reply was not applied, because {id} was resumed or ended in the meantime");
    }
    watch::watch(session, id, PlanStatus::Completed).await
}

/// Returns the operator's decision, or `None` after Ctrl-C or the end of the input.
async fn ask(kind: Kind) -> Option<bool> {
    let verb = match kind {
        Kind::Restart => "Restart",
        _ => "Roll",
    };
    let reply = async {
        let (sender, receiver) = oneshot::channel();
        // A blocking task would keep the runtime from shutting down after Ctrl-C.
        std::thread::spawn(move || sender.send(read_decision(verb)));
        receiver.await.ok().flatten()
    };
    tokio::select! {
        // Listen for Ctrl-C before the question appears.
        biased;
        _ = tokio::signal::ctrl_c() => None,
        decision = reply => decision,
    }
}

/// Asks until the reply is clear, so that an Enter pressed during the rehearsal decides nothing.
fn read_decision(verb: &str) -> Option<bool> {
    loop {
        let _ = write!(stderr(), "{verb} anyway? [y/n] ");
        let line = stdin().lines().next()?.ok()?;
        match line.trim().to_lowercase().as_str() {
            "y" | "yes" => return Some(true),
            "n" | "no" => return Some(false),
            _ => {}
        }
    }
}
