//! Describes why the database is not running.

/// The number of log lines that are kept of a failure.
pub const FAILURE_LOG_LINES: usize = 4;

/// What a process manager knows about a database that is down.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct FailureReport {
    /// The manager's own findings, which any caller may see.
    pub causes: Vec<String>,
    /// The database's last log lines, which must not be part of a message.
    pub log: Vec<String>,
}

impl FailureReport {
    pub fn new(last_exit: Option<String>, log: Vec<String>) -> Self {
        let exit = last_exit.map(|exit| format!("it last ended with {exit}"));
        let causes = Vec::from_iter(exit);
        Self { causes, log }
    }
}

/// PM2 and systemd keep one log across restarts, so it ends with older lines if a process printed
/// nothing.
pub(crate) fn with_age_notice(mut log: Vec<String>) -> Vec<String> {
    if log.iter().any(|line| !line.trim().is_empty()) {
        log.insert(0, "(may be from an earlier process)".to_owned());
    }
    log
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn age_notice_precedes_only_a_log_with_content() {
        let log = with_age_notice(vec!["stopped".to_owned()]);
        assert_eq!(log, ["(may be from an earlier process)", "stopped"]);
        assert_eq!(with_age_notice(vec![String::new()]), [""]);
    }
}
