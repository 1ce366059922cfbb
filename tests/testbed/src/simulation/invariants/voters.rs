//! I3 of the voters, judged when the leader decides: those who truly answer, without the candidate's and every slot
//! holder's, are a majority of the configured ones.

use aegis_updates_core::base::numbers::majority;

pub fn stay(answering: usize, configured: usize) -> Result<(), String> {
    let needed = majority(configured);
    if configured < 3 || answering >= needed {
        return Ok(());
    }
    Err(format!(
        "a take was decided with {answering} answering voters besides, {needed} of {configured} are needed"
    ))
}
