//! Runs Aegis's own shield for the stand-in of later versions, in `tests/e2e/real_aegis/stand_in`.
//!
//! Each line of input is a JSON array of an event, the client's address and a text. Each line of output is
//! the shield's verdict on that event.

use std::io;

use aegis_shield::{RequestContext, ShieldConfig, ShieldEngine, ShieldVerdict};
use serde::Deserialize;

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum Event {
    /// The text is the user agent.
    Request,
    /// The text is the SQL.
    Query,
    /// The text is the user's name.
    FailedLogin,
}

fn main() -> anyhow::Result<()> {
    let shield = ShieldEngine::new(ShieldConfig::default());
    for line in io::stdin().lines() {
        let (event, source_ip, text): (Event, String, String) = serde_json::from_str(&line?)?;
        let mut context = RequestContext {
            source_ip,
            // Only an operator's own rules depend on the route.
            path: String::new(),
            method: String::new(),
            user_agent: None,
            auth_user: None,
            body_size: 0,
            headers: Default::default(),
        };
        let verdict = match event {
            Event::Request => {
                context.user_agent = Some(text);
                shield.analyze_request(&context)
            }
            Event::Query => shield.analyze_query(&text, &context),
            Event::FailedLogin => {
                shield.record_failed_auth(&context.source_ip, &text);
                ShieldVerdict::Allow
            }
        };
        println!("{}", serde_json::to_string(&verdict)?);
    }
    Ok(())
}
