//! Replaces a long cause that was already printed with a reference to it.
//!
//! A node's failure is embedded in its plan's reason, its health error and the release's quarantine,
//! and several nodes may fail alike.

use aegis_updates_api::summary::Summary;
use aegis_updates_model::released_text;

/// Text below this length, about one line, is easier to read again than to look up.
const LONG_CAUSE: usize = 100;

/// The long messages that one output stream has shown.
#[derive(Default)]
pub(crate) struct Repeats(Vec<String>);

impl Repeats {
    /// Shortens a message that the caller then prints, and remembers it.
    pub(crate) fn shorten(&mut self, message: &str) -> String {
        let shortened = self.without_known_cause(message);
        if shortened.len() >= LONG_CAUSE {
            self.0.push(message.to_owned());
        }
        shortened
    }

    /// Shortens a summary's messages. Remembers only the headline, which every screen shows.
    pub(crate) fn shorten_summary(&mut self, summary: &Summary) -> Summary {
        let mut summary = summary.clone();
        summary.headline = self.shorten(&summary.headline);
        let reason = summary
            .newest_update
            .iter_mut()
            .flat_map(|it| &mut it.detail);
        let waits = summary.waits.iter_mut().map(|wait| &mut wait.detail);
        for message in reason.chain(waits) {
            *message = self.without_known_cause(message);
        }
        summary
    }

    /// Replaces the first long run of known clauses. The first clause names the subject, and stays.
    fn without_known_cause(&self, message: &str) -> String {
        let mut shortened = message.to_owned();
        if let Some(cause) = released_text::repeated_cause(message, &self.0, LONG_CAUSE) {
            shortened.replace_range(cause, "see above");
        }
        shortened
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_repeated_part_is_replaced() {
        let cause = "the start is held ".repeat(6);
        let mut repeats = Repeats::default();
        let first = format!("n1 failed: {cause}; run `a; b`");
        assert_eq!(repeats.shorten(&first), first);
        let second = repeats.shorten(&format!("n2 is down: no process; {cause}; run `a; c`"));
        assert_eq!(second, "n2 is down: no process; see above; run `a; c`");
        let short = "n3 failed: the start is held";
        assert_eq!(repeats.shorten(short), short);
    }
}
