//! Wraps messages for the terminal.

/// Prepends a wrapped `warning:` line to `text` for each warning.
pub(crate) fn with_warnings(text: String, cautions: &[String]) -> String {
    let caution = |caution: &String| {
        let lines = wrapped(&format!("warning: {caution}"), WIDTH, "    ");
        lines.join("\n") + "\n"
    };
    cautions.iter().map(caution).collect::<String>() + &text
}

/// Wraps text at spaces to `width` columns. Continuation lines start with `indent`.
///
/// Text in backticks is never split, so that a command can be copied.
#[cfg_attr(feature = "testing", visibility::make(pub))]
pub(crate) fn wrapped(text: &str, width: usize, indent: &str) -> Vec<String> {
    let mut lines = vec![String::new()];
    let mut length = 0;
    let mut backticks_left = text.matches('`').count();
    let (mut is_quoted, has_pairs) = (false, backticks_left.is_multiple_of(2));
    let words = text.split(|character| {
        if character == '`' {
            backticks_left -= 1;
            // With a stray backtick, anything between the first and the last may be a command.
            is_quoted = if has_pairs {
                !is_quoted
            } else {
                backticks_left > 0
            };
        }
        character == ' ' && !is_quoted
    });
    for (number, word) in words.enumerate() {
        let word_width = word.chars().count();
        if number > 0 && length + 1 + word_width > width {
            lines.push(indent.to_owned());
            length = indent.len();
        } else if number > 0 {
            length += 1;
            if let Some(line) = lines.last_mut() {
                line.push(' ');
            }
        }
        length += word_width;
        if let Some(line) = lines.last_mut() {
            line.push_str(word);
        }
    }
    lines
}

/// The column at which text is wrapped. Most terminals are at least this wide, and longer lines are
/// hard to read.
pub(crate) const WIDTH: usize = 100;
