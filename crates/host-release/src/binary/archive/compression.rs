//! Recognizes compression formats by their magic numbers, and decompresses them.

use std::io::{self, BufRead, BufReader, Chain, Cursor, Read};

use bzip2::read::MultiBzDecoder;
use flate2::read::MultiGzDecoder;
use lzma_rust2::XzReader;
use ruzstd::decoding::{FrameDecoder, StreamingDecoder};

/// Enough for a tar header, the longest signature.
pub(crate) const SIGNATURE_SIZE: usize = 512;
/// A web server may compress a file that is already compressed.
const LAYERS_MAX: usize = 2;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Compression {
    Gzip,
    Zstandard,
    Xz,
    Bzip2,
}

pub(crate) type Stream<'a> = Box<dyn Read + 'a>;

impl Compression {
    pub(crate) const fn detect(start: &[u8]) -> Option<Self> {
        match start {
            [0x1f, 0x8b, 8, ..] => Some(Self::Gzip),
            // The second pattern is a skippable frame, with which `pzstd` starts its output.
            [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => {
                Some(Self::Zstandard)
            }
            [0xfd, b'7', b'z', b'X', b'Z', 0, ..] => Some(Self::Xz),
            [b'B', b'Z', b'h', b'1'..=b'9', ..] => Some(Self::Bzip2),
            _ => None,
        }
    }

    /// Each decoder also reads concatenated streams, which parallel compressors write.
    pub(crate) fn decoder(self, input: Stream<'_>) -> Stream<'_> {
        match self {
            Self::Gzip => Box::new(MultiGzDecoder::new(input)),
            Self::Zstandard => Box::new(ZstandardFrames::Between(BufReader::new(input))),
            Self::Xz => Box::new(XzReader::new(input, true)),
            Self::Bzip2 => Box::new(MultiBzDecoder::new(input)),
        }
    }
}

/// Removes any compression. Returns the first bytes of the content, and a reader for all of it.
pub(crate) fn decompress(mut stream: Stream<'_>) -> io::Result<(Vec<u8>, Stream<'_>)> {
    let mut layers = 0;
    loop {
        let mut start = Vec::new();
        stream
            .by_ref()
            .take(SIGNATURE_SIZE as u64)
            .read_to_end(&mut start)?;
        stream = Box::new(Cursor::new(start.clone()).chain(stream));
        match Compression::detect(&start).filter(|_| layers < LAYERS_MAX) {
            Some(compression) => stream = compression.decoder(stream),
            None => return Ok((start, stream)),
        }
        layers += 1;
    }
}

/// Decodes one frame. Its input starts with the magic number, which has already been consumed.
type Frame<R> = StreamingDecoder<Chain<Cursor<[u8; 4]>, R>, FrameDecoder>;

/// Decodes a sequence of Zstandard frames. `StreamingDecoder` ends after one.
enum ZstandardFrames<R: BufRead> {
    Between(R),
    Inside(Box<Frame<R>>),
    Failed,
}

impl<R: BufRead> ZstandardFrames<R> {
    fn next_frame(mut input: R) -> io::Result<Self> {
        let mut word = [0; 4];
        input.read_exact(&mut word)?;
        if let [0x50..=0x5f, 0x2a, 0x4d, 0x18] = word {
            input.read_exact(&mut word)?;
            let length = u32::from_le_bytes(word).into();
            io::copy(&mut input.by_ref().take(length), &mut io::sink())?;
            return Ok(Self::Between(input));
        }
        let frame = StreamingDecoder::new(Cursor::new(word).chain(input));
        Ok(Self::Inside(Box::new(frame.map_err(io::Error::other)?)))
    }
}

impl<R: BufRead> Read for ZstandardFrames<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while !buffer.is_empty() {
            *self = match std::mem::replace(self, Self::Failed) {
                Self::Inside(mut frame) => match frame.read(buffer)? {
                    0 => Self::Between(frame.into_inner().into_inner().1),
                    read => {
                        *self = Self::Inside(frame);
                        return Ok(read);
                    }
                },
                Self::Between(mut input) => {
                    if input.fill_buf()?.is_empty() {
                        *self = Self::Between(input);
                        break;
                    }
                    Self::next_frame(input)?
                }
                Self::Failed => return Err(io::Error::other("the Zstandard stream is corrupt")),
            };
        }
        Ok(0)
    }
}
