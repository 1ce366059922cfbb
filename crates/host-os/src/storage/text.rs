//! Decodes the text that operators provide in files, variables and request bodies.
//!
//! Windows editors add a byte order mark, and PowerShell's `>` writes UTF-16. Line endings are left
//! to the parsers.

use std::io::{self, Read};

use encoding_rs_io::DecodeReaderBytesBuilder;

/// The input is not text in a supported encoding. It is not quoted, because it may be a secret.
#[derive(Debug, thiserror::Error)]
#[error("line {line} is not UTF-8, or UTF-16 with a byte order mark; save the text as UTF-8")]
pub struct EncodingError {
    line: usize,
}

/// Removes a byte order mark from a stream, and converts UTF-16 that has one to UTF-8. Other bytes
/// pass through unchecked.
pub fn decoder(source: impl Read) -> impl Read {
    DecodeReaderBytesBuilder::new()
        .utf8_passthru(true)
        .strip_bom(true)
        .build(source)
}

/// Decodes UTF-8, or UTF-16 with a byte order mark. A NUL is an error, because UTF-16 without the
/// mark would otherwise pass as UTF-8 and yield a wrong password.
pub fn decode(bytes: &[u8]) -> Result<String, EncodingError> {
    let bytes = to_utf8(bytes);
    let valid = bytes.utf8_chunks().next().map_or("", |chunk| chunk.valid());
    let text = valid.split('\0').next().unwrap_or_default();
    if text.len() < bytes.len() {
        let line = 1 + text.matches('\n').count();
        return Err(EncodingError { line });
    }
    Ok(text.to_owned())
}

/// Like `decode`, for formats such as PEM whose parsers skip what they do not recognize.
/// Concatenated files can have a byte order mark before each part.
pub fn decode_lossy(bytes: &[u8]) -> String {
    String::from_utf8_lossy(&to_utf8(bytes)).replace(['\u{feff}', '\0'], "")
}

fn to_utf8(bytes: &[u8]) -> Vec<u8> {
    let mut decoded = Vec::with_capacity(bytes.len());
    // Reading from a slice cannot fail.
    let _ = decoder(bytes).read_to_end(&mut decoded);
    decoded
}

impl From<EncodingError> for io::Error {
    fn from(error: EncodingError) -> Self {
        Self::new(io::ErrorKind::InvalidData, error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn utf16(text: &str, to_bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(to_bytes).collect()
    }

    #[test]
    fn marked_encodings_yield_the_same_text() {
        for text in ["", "a", "zo\u{eb} \u{1f511}\r\n"] {
            let marked = format!("\u{feff}{text}");
            for bytes in [
                text.into(),
                utf16(&marked, u16::to_le_bytes),
                utf16(&marked, u16::to_be_bytes),
                marked.into_bytes(),
            ] {
                assert_eq!(decode(&bytes).unwrap(), text, "{bytes:?}");
                assert_eq!(decode_lossy(&bytes), text, "{bytes:?}");
            }
        }
    }

    #[test]
    fn other_encodings_are_rejected_with_their_line() {
        for (bytes, line) in [
            (&b"a\nzo\xeb\n"[..], 2),
            (b"\xef\xbb\xbfa\n\n\xeb", 3),
            (b"a\0b\0", 1),
            (b"\xff\xfe\0\0a\0\0\0", 1),
            (b"a\n\xff\xfeb\0", 2),
        ] {
            assert_eq!(decode(bytes).unwrap_err().line, line, "{bytes:?}");
        }
    }
}
