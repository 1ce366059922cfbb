//! Reads a journal export or a cluster-state backup line by line, with a limit on each line.
//!
//! Without the limit, a wrong file such as a disk image would be loaded into memory whole.

use std::io::{self, BufRead, BufReader, Read};

use aegis_updates_host_os::text;

/// How the first line of a backup starts.
const HEADER_START: &str = "{\"backup\"";
/// A header holds the retained plans in addition to the state that is restored.
const HEADER_SIZE_MAX: usize = 128 << 20;
/// A record results from a request of at most 1 MiB, whose text it can quote several times.
const RECORD_SIZE_MAX: usize = 8 << 20;

/// Returns whether `line` is the header of a backup.
pub(super) fn is_header(line: impl AsRef<[u8]>) -> bool {
    line.as_ref()
        .trim_ascii_start()
        .starts_with(HEADER_START.as_bytes())
}

pub(super) fn is_blank(line: &[u8]) -> bool {
    line.trim_ascii().is_empty()
}

/// Returns the lines of `source` with their line endings, and converts UTF-16 to UTF-8. The caller
/// validates each line as JSON, and must stop at the first error.
pub(super) fn read(source: impl Read) -> impl Iterator<Item = io::Result<Vec<u8>>> {
    let mut source = BufReader::new(text::decoder(source));
    (1..).map_while(move |number| read_line(&mut source, number).transpose())
}

fn read_line(source: &mut impl BufRead, number: usize) -> io::Result<Option<Vec<u8>>> {
    let mut line = Vec::new();
    for size_max in [RECORD_SIZE_MAX, HEADER_SIZE_MAX] {
        let remaining = (size_max - line.len()) as u64;
        source.take(remaining).read_until(b'\n', &mut line)?;
        if line.len() < size_max || line.ends_with(b"\n") {
            return Ok((!line.is_empty()).then_some(line));
        }
        if !is_header(&line) {
            break;
        }
    }
    Err(io::Error::other(format!(
        "line {number} exceeds the limit of {} MiB; expected the output of `cluster backup` or `journal export`",
        line.len() >> 20
    )))
}

#[test]
fn only_a_header_may_exceed_the_record_limit() {
    let lengths = |start: &str, size: usize| {
        let text = format!("{start}{}\nend", " ".repeat(size - start.len() - 1));
        let lines = read(text.as_bytes()).map(|line| Some(line.ok()?.len()));
        lines.collect::<Option<Vec<_>>>()
    };
    let (limit, above) = (RECORD_SIZE_MAX, RECORD_SIZE_MAX + 1);
    assert_eq!(lengths("{", limit), Some(vec![limit, 3]));
    assert_eq!(lengths("{", above), None);
    assert_eq!(lengths(HEADER_START, above), Some(vec![above, 3]));
}
