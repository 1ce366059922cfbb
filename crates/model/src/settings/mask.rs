//! Describes command-line arguments without the secrets in them.

/// A shorter value, such as `true`, is too common in a text to be replaced there.
const MASKED_LENGTH_MIN: usize = 6;
const HIDDEN: &str = "(hidden)";
/// If a flag's name contains one of these words, its value is hidden in messages.
const SECRET_FLAG_WORDS: [&str; 6] = ["pass", "secret", "token", "key", "credential", "auth"];

/// Returns one word per argument, without the values of secret flags and the logins in URLs.
pub fn mask_arguments(arguments: &[String]) -> Vec<String> {
    let is_secret = |name: &str| {
        let name = name.to_ascii_lowercase();
        SECRET_FLAG_WORDS.iter().any(|word| name.contains(word))
    };
    let mut follows_secret_flag = false;
    let mask = |word: &String| {
        // A secret can start with a single dash.
        if follows_secret_flag && !word.starts_with("--") {
            return HIDDEN.to_owned();
        }
        let name = word.split('=').next().unwrap_or_default();
        follows_secret_flag = name.starts_with('-') && is_secret(name);
        let word = match word.contains('=') && is_secret(name) {
            true => format!("{name}={HIDDEN}"),
            false => word.clone(),
        };
        match word.split_once("://").zip(word.rsplit_once('@')) {
            Some(((scheme, _), (_, host))) => format!("{scheme}://{HIDDEN}@{host}"),
            None => word,
        }
    };
    arguments.iter().map(mask).collect()
}

pub fn mask_values<'a>(text: &str, values: impl Iterator<Item = &'a str>) -> String {
    let values = values.filter(|it| it.len() >= MASKED_LENGTH_MIN);
    values.fold(text.to_owned(), |text, value| text.replace(value, HIDDEN))
}

/// Describes how two different command lines differ, as in "with `--port 2` instead of `--port 1`".
pub fn describe_argument_change(before: &[String], after: &[String]) -> String {
    match (unmatched(after, before), unmatched(before, after)) {
        (None, None) => "with its arguments in a different order".to_owned(),
        (Some(added), None) => format!("with the additional arguments `{added}`"),
        (None, Some(removed)) => format!("without `{removed}`"),
        (Some(added), Some(removed)) if added == removed => {
            format!("with another value for `{added}`")
        }
        (Some(added), Some(removed)) => format!("with `{added}` instead of `{removed}`"),
    }
}

/// Returns the flags, with their masked values, that only `these` has.
fn unmatched(these: &[String], those: &[String]) -> Option<String> {
    let is_value = |_: &String, next: &String| !next.starts_with('-');
    let (mut masked, mut words) = (mask_arguments(these).into_iter(), Vec::new());
    for flag in these.chunk_by(is_value) {
        let shown: Vec<String> = masked.by_ref().take(flag.len()).collect();
        if !those.chunk_by(is_value).any(|other| other == flag) {
            words.extend(shown);
        }
    }
    (!words.is_empty()).then(|| words.join(" "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changed_arguments_are_described_without_secrets() {
        let words = |line: &str| line.split(' ').map(str::to_owned).collect::<Vec<_>>();
        for (before, after, expected) in [
            (
                "--port 1",
                "--port 2",
                "with `--port 2` instead of `--port 1`",
            ),
            ("-a -b", "-b -a", "with its arguments in a different order"),
            ("-a --token=hush", "-a", "without `--token=(hidden)`"),
            (
                "--password hush",
                "--password other",
                "with another value for `--password (hidden)`",
            ),
            (
                "-a",
                "-a --api-key -hush --b 1",
                "with the additional arguments `--api-key (hidden) --b 1`",
            ),
            (
                "-a --to s3://me:hush@b/c",
                "-a",
                "without `--to s3://(hidden)@b/c`",
            ),
            (
                "-a -e DB_SECRET=hush",
                "-a",
                "without `-e DB_SECRET=(hidden)`",
            ),
        ] {
            assert_eq!(
                describe_argument_change(&words(before), &words(after)),
                expected
            );
        }
    }
}
