//! Quotes words for the commands that messages advise.

/// Quotes `word` for a POSIX shell, unless it needs no quoting.
pub fn shell_quote(word: &str) -> String {
    let is_plain =
        |character: char| character.is_ascii_alphanumeric() || "/._-=:,@+".contains(character);
    if !word.is_empty() && word.chars().all(is_plain) {
        word.to_owned()
    } else {
        format!("'{}'", word.replace('\'', r"'\''"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_plain_words_stay_unquoted() {
        for (word, quoted) in [
            ("/opt/db-1.0+a", "/opt/db-1.0+a"),
            ("", "''"),
            ("R&D builds", "'R&D builds'"),
            ("$(id)", "'$(id)'"),
            ("it's", r"'it'\''s'"),
        ] {
            assert_eq!(shell_quote(word), quoted);
        }
    }
}
