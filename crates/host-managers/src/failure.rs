//! Describes why the database is not running.

use aegis_updates_model::base::text::quote_log;

/// The number of log lines in the description of a failure.
pub const FAILURE_LOG_LINES: usize = 4;

/// PM2 and systemd keep one log across restarts, so it ends with older lines if a process printed
/// nothing. The notice is part of the quotation, so that it is shown only where the log is.
pub(crate) fn with_age_notice(mut log: Vec<String>) -> Vec<String> {
    if quote_log(&log).is_some() {
        log.insert(0, "(may be from an earlier process)".to_owned());
    }
    log
}

/// Formats how the database last exited and what it last logged, for a one-line message.
pub fn format_failure(last_exit: Option<String>, log: &[String]) -> Option<String> {
    let exit = last_exit.map(|exit| format!("it last ended with {exit}"));
    let log = quote_log(log);
    let parts: Vec<String> = exit.into_iter().chain(log).collect();
    (!parts.is_empty()).then(|| parts.join("; "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failure_has_no_colour_codes() {
        let log = ["\x1b[1;32mINFO\x1b[0m took [5ms]".to_owned()];
        assert_eq!(
            super::format_failure(None, &log).unwrap(),
            "last log lines: «INFO took [5ms]»"
        );
    }

    #[test]
    fn age_notice_precedes_only_a_log_with_content() {
        let log = with_age_notice(vec!["stopped".to_owned()]);
        assert_eq!(log, ["(may be from an earlier process)", "stopped"]);
        assert_eq!(quote_log(&with_age_notice(vec![String::new()])), None);
    }
}
