//! Fuzzes the parsers for short strings in paths, files and flags: names, IDs, digests, durations,
//! roles, allowed download URLs (`Origins`) and join tickets. No parser may panic, and every value
//! except `Origins` must survive a round trip.

use std::fmt::{Debug, Display};
use std::str::FromStr;

use aegis_updates_model::access::principal::Role;
use aegis_updates_model::access::secret::JoinTicket;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::base::ids::{NodeName, PlanId};
use aegis_updates_model::plans::origins::Origins;

use crate::runner::{Target, Verdict};

#[test]
fn texts() {
    let digest = Digest::of(b"it");
    let ticket = format!("auj_{digest}.{digest}.127.0.0.1:7461");
    let texts = [
        "node-1",
        "p-17",
        "30s",
        "1h30m",
        "250ms",
        "admin",
        "https://ok.example/releases/",
        "file:///srv/",
        &digest.to_string(),
        &ticket,
    ];
    let target = Target {
        name: "texts",
        seeds: texts.map(|text| text.as_bytes().to_vec()).to_vec(),
        codec: None,
        inputs: 30_000,
        check: &|_, bytes| check_input(bytes),
    };
    target.run();
}

fn check_input(bytes: &[u8]) -> Result<Verdict, String> {
    let text = String::from_utf8_lossy(bytes);
    // A ticket is a secret, so its round trip uses `reveal` instead of `Display`.
    let ticket = JoinTicket::from_str(&text).ok();
    if let Some(ticket) = &ticket
        && JoinTicket::from_str(&ticket.reveal()).as_ref() != Ok(ticket)
    {
        return Err("the ticket changed in a round trip".to_owned());
    }
    let is_origin = Origins::parse(&[text.to_string()]).is_ok();
    let parsed = [
        parse_round_trip::<NodeName>(&text)?,
        parse_round_trip::<PlanId>(&text)?,
        parse_round_trip::<Digest>(&text)?,
        parse_round_trip::<Millis>(&text)?,
        parse_round_trip::<Role>(&text)?,
        ticket.is_some(),
        is_origin,
    ];
    if parsed.contains(&true) {
        Ok(Verdict::Accepted)
    } else {
        Ok(Verdict::Undecodable)
    }
}

/// Returns whether `text` parses as a `T`. Fails if the value's `Display` output does not parse to
/// the same value.
fn parse_round_trip<T: FromStr + Display + PartialEq + Debug>(text: &str) -> Result<bool, String> {
    let Ok(value) = text.parse::<T>() else {
        return Ok(false);
    };
    match value.to_string().parse::<T>() {
        Ok(reparsed) if reparsed == value => Ok(true),
        _ => Err(format!(
            "{value:?} is displayed as {value}, which does not parse to the same value"
        )),
    }
}
