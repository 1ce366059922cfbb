//! Parses `database.environment_file` the way systemd parses an `EnvironmentFile=`
//! (systemd.exec(5)), so that the database gets the same values under systemd and the built-in
//! supervisor.
//!
//! A line that systemd would silently ignore is an error here, because the database could otherwise
//! start without its password.

/// A syntax error and its line number.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    pub line: usize,
    pub why: String,
}

/// The parser's position within a line.
#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    LineStart,
    Name,
    /// After the `=` or a closing quote, where whitespace is skipped and a quote may open.
    BeforeValue,
    Value,
    /// After a backslash in an unquoted value.
    Escaped,
    SingleQuoted,
    DoubleQuoted,
    /// After a backslash inside double quotes.
    DoubleEscaped,
    Comment,
    /// After a backslash in a comment.
    CommentEscaped,
}

/// Returns the variables in the order in which they appear.
pub fn parse(text: &str) -> Result<Vec<(String, String)>, Problem> {
    let mut parser = Parser {
        variables: Vec::new(),
        name: String::new(),
        value: String::new(),
        trimmed_len: 0,
        line: 1,
    };
    let mut state = State::LineStart;
    for char in text.chars() {
        state = parser.feed(state, char)?;
        parser.line += usize::from(char == '\n');
    }
    match state {
        State::LineStart | State::Comment | State::CommentEscaped => {}
        State::SingleQuoted | State::DoubleQuoted | State::DoubleEscaped => {
            return Err(parser.error("unterminated quote"));
        }
        _ => parser.finish_variable(state)?,
    }
    Ok(parser.variables)
}

struct Parser {
    variables: Vec<(String, String)>,
    name: String,
    value: String,
    /// The length of `value` without its trailing unquoted whitespace, which is trimmed.
    trimmed_len: usize,
    line: usize,
}

impl Parser {
    /// Consumes one character and returns the next state.
    fn feed(&mut self, state: State, char: char) -> Result<State, Problem> {
        let (is_line_end, is_blank) = (matches!(char, '\n' | '\r'), matches!(char, ' ' | '\t'));
        Ok(match state {
            State::LineStart => match char {
                '#' | ';' => State::Comment,
                _ if is_line_end || is_blank => State::LineStart,
                _ => {
                    self.name.push(char);
                    State::Name
                }
            },
            State::Name | State::BeforeValue | State::Value if is_line_end => {
                self.finish_variable(state)?;
                State::LineStart
            }
            State::Name if char == '=' => State::BeforeValue,
            State::Name => {
                self.name.push(char);
                State::Name
            }
            State::BeforeValue | State::Value if char == '\\' => State::Escaped,
            State::BeforeValue if char == '\'' => State::SingleQuoted,
            State::BeforeValue if char == '"' => State::DoubleQuoted,
            State::BeforeValue if is_blank => State::BeforeValue,
            State::BeforeValue | State::Value => {
                self.push(char, !is_blank);
                State::Value
            }
            State::Escaped => {
                if !is_line_end {
                    self.push(char, true);
                }
                State::Value
            }
            State::SingleQuoted if char == '\'' => State::BeforeValue,
            State::DoubleQuoted if char == '"' => State::BeforeValue,
            State::DoubleQuoted if char == '\\' => State::DoubleEscaped,
            State::SingleQuoted | State::DoubleQuoted => {
                self.push(char, true);
                state
            }
            State::DoubleEscaped => {
                match char {
                    '"' | '\\' | '`' | '$' => self.push(char, true),
                    '\n' => {}
                    _ => {
                        self.push('\\', true);
                        self.push(char, true);
                    }
                }
                State::DoubleQuoted
            }
            State::Comment if char == '\\' => State::CommentEscaped,
            State::Comment if is_line_end => State::LineStart,
            State::CommentEscaped if is_line_end => {
                return Err(self.error(
                    "the comment ends in a backslash, so systemd before version 254 would ignore the next line; remove the backslash",
                ));
            }
            State::Comment | State::CommentEscaped => State::Comment,
        })
    }

    /// Appends a character to the value. `significant` is false only for unquoted whitespace, which
    /// is trimmed from the end.
    fn push(&mut self, char: char, significant: bool) {
        self.value.push(char);
        if significant {
            self.trimmed_len = self.value.len();
        }
    }

    fn finish_variable(&mut self, state: State) -> Result<(), Problem> {
        let name = std::mem::take(&mut self.name);
        let mut value = std::mem::take(&mut self.value);
        value.truncate(std::mem::take(&mut self.trimmed_len));
        let name = name.trim_end();
        if state == State::Name {
            return Err(self.error("expected NAME=value"));
        }
        let mut letters = name.chars();
        let has_valid_start = letters
            .next()
            .is_some_and(|first| first.is_ascii_alphabetic() || first == '_');
        if !has_valid_start
            || !letters.all(|letter| letter.is_ascii_alphanumeric() || letter == '_')
        {
            let exported = name.starts_with("export ");
            let why = if exported {
                "systemd ignores lines that start with `export`; use NAME=value".to_owned()
            } else {
                let name = name.escape_debug();
                format!("`{name}` is not a valid variable name, so systemd would ignore it")
            };
            return Err(self.error(&why));
        }
        self.variables.push((name.to_owned(), value));
        Ok(())
    }

    fn error(&self, why: &str) -> Problem {
        Problem {
            line: self.line,
            why: why.to_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn value(text: &str) -> String {
        let variables = parse(text).unwrap();
        assert_eq!(variables.len(), 1, "{text:?}");
        assert_eq!(variables[0].0, "PASSWORD");
        variables[0].1.clone()
    }

    /// The expected values are those that `systemd-run --property=EnvironmentFile=` produces.
    #[test]
    fn values_match_systemd() {
        for (text, expected) in [
            ("PASSWORD=horse", "horse"),
            ("PASSWORD=\"horse\"\n", "horse"),
            ("PASSWORD='ho\\rse'\r\n", "ho\\rse"),
            ("PASSWORD=horse   \n", "horse"),
            ("PASSWORD=\"horse  \"  \n", "horse  "),
            ("  # PASSWORD=no\n\n;x\nPASSWORD = a b ", "a b"),
            ("PASSWORD=a#b", "a#b"),
            ("PASSWORD=\"a\\\"b\\nc\"", "a\"b\\nc"),
            ("PASSWORD=a\\\nb", "ab"),
            ("PASSWORD=a=b", "a=b"),
            ("PASSWORD=", ""),
        ] {
            assert_eq!(value(text), expected, "{text:?}");
        }
    }

    #[test]
    fn lines_that_systemd_ignores_are_errors() {
        for (text, line) in [
            ("\u{feff}PASSWORD=x", 1),
            ("\u{feff}# comment\nPASSWORD=x", 1),
            ("A=1\nexport PASSWORD=x", 2),
            ("A=1\n\nPASSWORD", 3),
            ("PASS-WORD=x\n", 1),
            ("A=1\nPASSWORD=\"x\n", 3),
        ] {
            assert_eq!(parse(text).unwrap_err().line, line, "{text:?}");
        }
    }
}
