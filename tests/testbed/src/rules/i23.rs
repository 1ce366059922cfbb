//! I23: a request without the required role changes nothing, and no searched location contains a
//! secret.

use crate::tape::{Line, Tape};

pub fn check(tape: &Tape) -> Vec<String> {
    let mut violations = Vec::new();
    for line in &tape.lines {
        let Line::Searched {
            place,
            bytes,
            found,
        } = line
        else {
            continue;
        };
        if *bytes == 0 {
            violations.push(format!("{place} could not be searched"));
        }
        violations.extend(
            found
                .iter()
                .map(|secret| format!("{place} contains {secret}")),
        );
    }
    let made = tape.tokens();
    for (token, status) in tape.writes() {
        let may_not = token.starts_with(INTRUDER) || matches!(status, 401 | 403);
        if may_not && made.contains(token) {
            violations.push(format!(
                "{token} was created for an unauthorized caller (HTTP {status})"
            ));
        }
    }
    violations
}

/// The name prefix of tokens that tests request without the admin role.
pub const INTRUDER: &str = "intruder";

#[cfg(test)]
mod tests {
    use super::super::fabricated::{good, token_made};
    use super::*;

    #[test]
    fn a_secret_that_lies_about_and_a_forbidden_write_are_found() {
        let searched = |bytes, found: &[&str]| Line::Searched {
            place: "a log".to_owned(),
            bytes,
            found: found.iter().map(ToString::to_string).collect(),
        };
        let write = |token: &str, status| Line::Write {
            token: token.to_owned(),
            status,
        };
        for (lines, violations) in [
            (vec![searched(10, &[]), write(INTRUDER, 403)], 0),
            (vec![searched(10, &["a token"])], 1),
            (vec![searched(0, &[])], 1),
            (vec![write("t", 403), token_made(50, "t")], 1),
            (vec![write(INTRUDER, 201), token_made(50, INTRUDER)], 1),
        ] {
            let mut tape = good();
            tape.lines.extend(lines.clone());
            assert_eq!(check(&tape).len(), violations, "{lines:?}");
        }
    }
}
