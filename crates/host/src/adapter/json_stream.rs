//! Reads the records of a JSON response while it streams in, so memory does not grow with the data.

use std::fmt;
use std::io::{self, BufReader, Read};

use aegis_updates_core::data::unknown::Unknown;
use axum::body::Bytes;
use serde::de::{
    DeserializeOwned, DeserializeSeed, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor,
};
use tokio::runtime::Handle;

/// The object in which Aegis nests the result of a query.
const ENVELOPE: &str = "data";

/// Passes each element of the array in `field` to `add`, which may block.
pub async fn fold<T: DeserializeOwned, S: Send + 'static>(
    response: reqwest::Response,
    field: &'static str,
    state: S,
    add: impl Fn(&mut S, T) + Send + 'static,
) -> Result<S, Unknown> {
    let mut arrays = fold_all(response, vec![(field.to_owned(), state)], add).await?;
    Ok(arrays.remove(0).1)
}

/// Like `fold`, for several fields with a state each. An empty name stands for the response itself.
pub async fn fold_all<T: DeserializeOwned, S: Send + 'static>(
    response: reqwest::Response,
    arrays: Vec<(String, S)>,
    add: impl Fn(&mut S, T) + Send + 'static,
) -> Result<Vec<(String, S)>, Unknown> {
    let body = BlockingBody {
        response,
        runtime: Handle::current(),
        chunk: Bytes::new(),
    };
    let folded =
        tokio::task::spawn_blocking(move || fold_reader(BufReader::new(body), arrays, add));
    folded
        .await
        .map_err(|error| Unknown::failed(error.to_string()))?
}

fn fold_reader<T: DeserializeOwned, S>(
    reader: impl Read,
    mut arrays: Vec<(String, S)>,
    add: impl Fn(&mut S, T),
) -> Result<Vec<(String, S)>, Unknown> {
    let (parser, add) = (&mut serde_json::Deserializer::from_reader(reader), &add);
    let found = match &mut arrays[..] {
        [(name, state)] if name.is_empty() => Array { state, add }.deserialize(parser).map(|()| 1),
        arrays => Object { arrays, add }.deserialize(parser),
    };
    // The parser's own message could quote a stored value.
    match found {
        Ok(found) if found == arrays.len() => Ok(arrays),
        Err(error) if error.is_io() => Err(Unknown::NoResponse {
            detail: "the response is incomplete".to_owned(),
        }),
        _ => {
            let names = arrays
                .iter()
                .map(|it| if it.0.is_empty() { "records" } else { &it.0 });
            let names = Vec::from_iter(names).join(" and ");
            let detail = format!("the response does not list {names}");
            Err(Unknown::BadResponse { detail })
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

/// Visits an object, and returns how many of the arrays it has.
struct Object<'a, T, S> {
    arrays: &'a mut [(String, S)],
    add: &'a dyn Fn(&mut S, T),
}

impl<'de, T: DeserializeOwned, S> DeserializeSeed<'de> for Object<'_, T, S> {
    type Value = usize;

    fn deserialize<D: Deserializer<'de>>(self, parser: D) -> Result<usize, D::Error> {
        parser.deserialize_map(self)
    }
}

impl<'de, T: DeserializeOwned, S> Visitor<'de> for Object<'_, T, S> {
    type Value = usize;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<usize, A::Error> {
        let (Self { arrays, add }, mut found) = (self, 0);
        while let Some(field) = map.next_key::<String>()? {
            if let Some((_, state)) = arrays.iter_mut().find(|(name, _)| *name == field) {
                map.next_value_seed(Array { state, add })?;
                found += 1;
            } else if field == ENVELOPE {
                found += map.next_value_seed(Object {
                    arrays: &mut *arrays,
                    add,
                })?;
            } else {
                map.next_value::<IgnoredAny>()?;
            }
        }
        Ok(found)
    }
}

struct Array<'a, T, S> {
    state: &'a mut S,
    add: &'a dyn Fn(&mut S, T),
}

impl<'de, T: DeserializeOwned, S> DeserializeSeed<'de> for Array<'_, T, S> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, parser: D) -> Result<(), D::Error> {
        parser.deserialize_seq(self)
    }
}

impl<'de, T: DeserializeOwned, S> Visitor<'de> for Array<'_, T, S> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an array")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<(), A::Error> {
        while let Some(element) = elements.next_element()? {
            (self.add)(self.state, element);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sums(json: &str) -> Result<[u64; 2], Unknown> {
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
}
