//! Reads the records of a JSON response while it streams in, so memory does not grow with the data.

use std::io::{self, Read};

use aegis_updates_model::data::error::DataError;
use axum::body::Bytes;
use serde::de::{DeserializeOwned, IgnoredAny};
use tokio::runtime::Handle;

/// The object in which Aegis nests the result of a query.
const ENVELOPE: &str = "data";
const READ_BYTES: usize = 64 << 10;

/// Passes each element of the array in `field` to `add`, which may block.
pub(crate) async fn fold<T: DeserializeOwned, S: Send + 'static>(
    response: reqwest::Response,
    field: &'static str,
    state: S,
    add: impl Fn(&mut S, T) + Send + 'static,
) -> Result<S, DataError> {
    let mut arrays = fold_all(response, vec![(field.to_owned(), state)], add).await?;
    Ok(arrays.remove(0).1)
}

/// Like `fold`, for several fields with a state each. An empty name stands for the response itself.
pub(crate) async fn fold_all<T: DeserializeOwned, S: Send + 'static>(
    response: reqwest::Response,
    arrays: Vec<(String, S)>,
    add: impl Fn(&mut S, T) + Send + 'static,
) -> Result<Vec<(String, S)>, DataError> {
    let body = BlockingBody {
        response,
        runtime: Handle::current(),
        chunk: Bytes::new(),
    };
    let folded = tokio::task::spawn_blocking(move || fold_reader(body, arrays, add));
    folded
        .await
        .map_err(|error| DataError::failed(error.to_string()))?
}

fn fold_reader<T: DeserializeOwned, S>(
    reader: impl Read,
    mut arrays: Vec<(String, S)>,
    add: impl Fn(&mut S, T),
) -> Result<Vec<(String, S)>, DataError> {
    let mut input = Input {
        reader,
        buffer: Vec::new(),
        start: 0,
        end: 0,
    };
    let found = match &mut arrays[..] {
        [(name, state)] if name.is_empty() => input.array(|it| add(state, it)).map(|()| 1),
        arrays => input.object(arrays, &add, true),
    };
    match found {
        Ok(found) if found == arrays.len() => Ok(arrays),
        Err(Failure::Io) => Err(DataError::NoResponse {
            detail: "the response is incomplete".to_owned(),
        }),
        _ => {
            let names = arrays
                .iter()
                .map(|it| if it.0.is_empty() { "records" } else { &it.0 });
            let names = Vec::from_iter(names).join(" and ");
            let detail = format!("the response does not list {names}");
            Err(DataError::BadResponse { detail })
        }
    }
}

/// Exposes an async response body as a blocking reader, for the JSON parser.
struct BlockingBody {
    response: reqwest::Response,
    runtime: Handle,
    chunk: Bytes,
}

impl Read for BlockingBody {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.chunk.is_empty() {
            let next = self.runtime.block_on(self.response.chunk());
            match next.map_err(io::Error::other)? {
                Some(chunk) => self.chunk = chunk,
                None => return Ok(0),
            }
        }
        let length = self.chunk.len().min(buffer.len());
        self.chunk.split_to(length).as_ref().read(buffer)
    }
}

/// It omits the parser's message, which could quote a stored value.
enum Failure {
    Io,
    Syntax,
}

/// Walks the outer levels of a document, and parses each record from a slice. `serde_json` is several
/// times slower on a reader, and clients wait for that.
struct Input<R> {
    reader: R,
    buffer: Vec<u8>,
    /// `start..end` is the part of `buffer` that can be parsed next. It never ends within a number.
    start: usize,
    end: usize,
}

impl<R: Read> Input<R> {
    /// At least doubles the unparsed part, so that a large record takes few attempts.
    fn read_more(&mut self) -> Result<(), Failure> {
        self.buffer.drain(..std::mem::take(&mut self.start));
        let mut part = self
            .reader
            .by_ref()
            .take(self.buffer.len().max(READ_BYTES) as u64);
        let length = part
            .read_to_end(&mut self.buffer)
            .map_err(|_| Failure::Io)?;
        let last = self
            .buffer
            .iter()
            .rposition(|it| !b"0123456789+-.eE".contains(it));
        self.end = last.map_or(0, |index| index + 1);
        (length > 0).then_some(()).ok_or(Failure::Syntax)
    }

    /// Returns the next byte that is not whitespace.
    fn peek(&mut self) -> Result<u8, Failure> {
        loop {
            match self.buffer[self.start..self.end].first() {
                Some(byte) if byte.is_ascii_whitespace() => self.start += 1,
                Some(byte) => return Ok(*byte),
                None => self.read_more()?,
            }
        }
    }

    fn expect(&mut self, byte: u8) -> Result<(), Failure> {
        let found = self.peek()?;
        self.start += 1;
        (found == byte).then_some(()).ok_or(Failure::Syntax)
    }

    fn value<T: DeserializeOwned>(&mut self) -> Result<T, Failure> {
        loop {
            let mut values =
                serde_json::Deserializer::from_slice(&self.buffer[self.start..self.end])
                    .into_iter();
            match values.next() {
                Some(Ok(value)) => {
                    self.start += values.byte_offset();
                    return Ok(value);
                }
                Some(Err(error)) if !error.is_eof() => return Err(Failure::Syntax),
                _ => self.read_more()?,
            }
        }
    }

    /// Calls `item` at each comma-separated item between two brackets.
    fn items(
        &mut self,
        [open, close]: [u8; 2],
        mut item: impl FnMut(&mut Self) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        self.expect(open)?;
        let mut is_first = true;
        while self.peek()? != close {
            if !std::mem::take(&mut is_first) {
                self.expect(b',')?;
            }
            item(self)?;
        }
        self.expect(close)
    }

    fn array<T: DeserializeOwned>(&mut self, mut add: impl FnMut(T)) -> Result<(), Failure> {
        self.items(*b"[]", |input| input.value().map(&mut add))
    }

    /// Returns how many of the arrays the object has.
    fn object<T: DeserializeOwned, S>(
        &mut self,
        arrays: &mut [(String, S)],
        add: &impl Fn(&mut S, T),
        is_outer: bool,
    ) -> Result<usize, Failure> {
        let mut found = 0;
        self.items(*b"{}", |input| {
            let field: String = input.value()?;
            input.expect(b':')?;
            if let Some((_, state)) = arrays.iter_mut().find(|(name, _)| *name == field) {
                found += 1;
                input.array(|it| add(state, it))
            } else if field == ENVELOPE && is_outer {
                input.object(arrays, add, false).map(|inner| found += inner)
            } else if input.peek()? == b'[' {
                input.array(|IgnoredAny| {})
            } else {
                input.value().map(|IgnoredAny| {})
            }
        })?;
        Ok(found)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sums(json: &str) -> Result<[u64; 2], DataError> {
        fold_reader(
            json.as_bytes(),
            vec![("a".into(), 0), ("b".into(), 0)],
            |sum, n: u64| *sum += n,
        )
        .map(|sums| [sums[0].1, sums[1].1])
    }

    #[test]
    fn folds_only_the_named_arrays() {
        assert_eq!(
            sums(r#"{"a":[1,2],"c":{"b":[9]},"data":{"b":[4]}}"#),
            Ok([3, 4])
        );
    }

    #[test]
    fn unexpected_response_is_an_error_that_does_not_quote_it() {
        for json in [
            r#"{"a":["secret"],"b":[]}"#,
            r#"{"a":[1]}"#,
            r#"{"a":[],"b":[1"#,
        ] {
            assert_eq!(
                sums(json).unwrap_err().to_string(),
                "the response does not list a and b"
            );
        }
    }

    #[test]
    fn records_are_the_same_wherever_a_read_ends() {
        let records = r#"[-12.5e+3, true,null,{"a":[1.5e-2,false]},"é\"]\u00e9\ud83d\ude00" ,7]"#;
        let text = format!(r#"{{"n":-1.5e3,"other":{records},"rows":{records}}}"#);
        let expected: Vec<serde_json::Value> = serde_json::from_str(records).unwrap();
        let read = |text: &[u8]| {
            fold_reader(
                text,
                vec![("rows".to_owned(), Vec::<serde_json::Value>::new())],
                Vec::push,
            )
        };
        for length in 0..text.len() {
            let padded = " ".repeat(READ_BYTES - length) + &text;
            assert_eq!(read(padded.as_bytes()).unwrap()[0].1, expected, "{length}");
            assert!(read(&text.as_bytes()[..length]).is_err(), "{length}");
        }
        let large = "1".repeat(5 * READ_BYTES);
        assert_eq!(
            read(format!(r#"{{"rows":["{large}"]}}"#).as_bytes()).unwrap()[0].1,
            [large]
        );
        for bad in [r#"{"rows":[1,]}"#, r#"{"rows":[1 2]}"#, r#"{"rows":[,1]}"#] {
            assert!(read(bad.as_bytes()).is_err(), "{bad}");
        }
    }
}
