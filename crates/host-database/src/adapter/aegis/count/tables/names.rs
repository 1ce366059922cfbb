//! Decides which table names a query may contain.
//!
//! From 0.3.1, the shield searches each query for signs of an injection, even inside a quoted name, and
//! bans the sender. It would ban the table's own clients too, so such names are rare.

/// The shield objects to these words wherever they appear.
const WORDS: [&str; 3] = ["INFORMATION_SCHEMA", "SHUTDOWN", "XP_CMDSHELL"];
/// It objects to phrases with these words.
const PHRASE_WORDS: [&str; 6] = ["BY", "EXEC", "EXECUTE", "INTO", "UNION", "WAITFOR"];
/// It objects to calls of these functions.
const FUNCTIONS: [&str; 11] = [
    "BENCHMARK",
    "CAST",
    "CHAR",
    "CONCAT",
    "CONVERT",
    "EXTRACTVALUE",
    "IF",
    "LOAD_FILE",
    "PG_SLEEP",
    "SLEEP",
    "UPDATEXML",
];
/// Its patterns for statements, comments and escapes need one of these.
const FRAGMENTS: [&str; 5] = [";", "/*", "%25", "%u", "\\u"];
/// It objects to a comparison after one of these, even at the end of a word.
const CONDITIONS: [&str; 3] = ["AND", "HAVING", "OR"];
/// It objects to a hexadecimal literal of this length.
const HEX_DIGITS: usize = 8;

/// Whether a query may name the table.
pub(super) fn is_queryable(name: &str) -> bool {
    is_identifier(name) && !may_trip_shield(name)
}

/// Whether the name cannot extend a query. Aegis stores a quoted name with its quotes.
pub(super) fn is_identifier(name: &str) -> bool {
    let mut quote = None;
    for c in name.chars() {
        match (quote, c) {
            (None, '"' | '`') => quote = Some(c),
            (None, _) if !(c.is_alphanumeric() || c == '_' || c == '.') => return false,
            (Some(open), _) if c == open => quote = None,
            _ => {}
        }
    }
    quote.is_none()
}

fn may_trip_shield(name: &str) -> bool {
    let upper = name.to_uppercase();
    let words = || upper.split(|c: char| !c.is_alphanumeric() && c != '_');
    let has_any = |list: &[&str]| words().any(|word| list.contains(&word));
    let has_condition = words().any(|word| CONDITIONS.iter().any(|it| word.ends_with(it)));
    let count_digits = |text: &str| text.bytes().take_while(u8::is_ascii_hexdigit).count();
    let mut literals = name.match_indices("0x").map(|(at, _)| &name[at + 2..]);
    has_any(&WORDS)
        || has_any(&PHRASE_WORDS) && name.contains(char::is_whitespace)
        || has_any(&FUNCTIONS) && name.contains('(')
        || FRAGMENTS.iter().any(|fragment| name.contains(fragment))
        || has_condition && name.contains('=')
        || has_any(&["LIKE"]) && name.contains('%')
        || literals.any(|literal| count_digits(literal) >= HEX_DIGITS)
}
