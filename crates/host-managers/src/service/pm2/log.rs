//! Selects an application's last lines from the output of `pm2 logs`.

/// What Node.js prints when it runs with `--jitless`.
const JITLESS_WARNING: &str = "Warning: disabling flag";

/// `pm2 logs` reads only 200 bytes for each requested line, so its output can start in mid-line.
/// Requesting more moves that cut before the last `lines`, which are all that the caller keeps.
pub(super) const fn lines_to_request(lines: usize) -> usize {
    lines.saturating_mul(2).saturating_add(100)
}

/// Returns up to `lines` lines: the end of the output log, and then the end of the error log.
///
/// PM2 does not say which log is newer. The output log keeps a quarter of the lines, so that old errors
/// cannot hide it.
pub(super) fn merge(output: &[u8], errors: &[u8], lines: usize) -> String {
    let heading = format!("last {} lines", lines_to_request(lines));
    let is_logged = |line: &&str| {
        !line.is_empty() && !line.contains(&heading) && !line.starts_with(JITLESS_WARNING)
    };
    let (output, errors) = (
        String::from_utf8_lossy(output),
        String::from_utf8_lossy(errors),
    );
    let output: Vec<&str> = output.lines().filter(is_logged).collect();
    let errors: Vec<&str> = errors.lines().filter(is_logged).collect();
    let errors = last(&errors, lines - output.len().min(lines / 4));
    [last(&output, lines - errors.len()), errors]
        .concat()
        .join("\n")
}

fn last<T>(items: &[T], count: usize) -> &[T] {
    &items[items.len().saturating_sub(count)..]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neither_log_hides_the_other() {
        for (output, errors, expected) in [
            ("a\nb", "1\n2\n3\n4\n5", "b\n3\n4\n5"),
            ("a\nb\nc\nd\ne", "1", "c\nd\ne\n1"),
            (
                "db-out.log last 108 lines:\n\n",
                "1\n2\n3\n4\n5",
                "2\n3\n4\n5",
            ),
        ] {
            assert_eq!(merge(output.as_bytes(), errors.as_bytes(), 4), expected);
        }
    }

    #[test]
    fn long_log_lines_are_read_whole() {
        let line = "x".repeat(3000);
        let log = format!("{line}\n").repeat(20);
        // This is how PM2's `Log.tail` reads a file.
        let read = &log[log.len().saturating_sub(lines_to_request(4) * 200)..];
        let kept: Vec<&str> = read.lines().rev().take(4).collect();
        assert_eq!(kept, [line.as_str(); 4]);
    }
}
