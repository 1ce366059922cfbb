//! Recognizes compression formats by their magic numbers, and decompresses them.

use std::io::{self, BufRead, BufReader, Cursor, Read};

use bzip2::read::MultiBzDecoder;
use flate2::read::MultiGzDecoder;
use lzma_rust2::XzReader;
use ruzstd::decoding::errors::{FrameDecoderError, ReadFrameHeaderError};
use ruzstd::decoding::{BlockDecodingStrategy, FrameDecoder};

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
            Self::Zstandard => Box::new(MultiZstdDecoder {
                input: BufReader::new(input),
                frame: FrameDecoder::new(),
            }),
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

/// Decodes concatenated Zstandard frames. ruzstd's `StreamingDecoder` ends after the first, and its
/// `decode_all` needs the whole archive in memory.
struct MultiZstdDecoder<R> {
    input: R,
    frame: FrameDecoder,
}

impl<R: BufRead> Read for MultiZstdDecoder<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let Self { input, frame } = self;
        while frame.can_collect() == 0 {
            if !frame.is_finished() {
                let decoded =
                    frame.decode_blocks(&mut *input, BlockDecodingStrategy::UptoBlocks(1));
                decoded.map_err(io::Error::other)?;
            } else if input.fill_buf()?.is_empty() {
                break;
            } else {
                match frame.init(&mut *input) {
                    Err(FrameDecoderError::ReadFrameHeaderError(
                        ReadFrameHeaderError::SkipFrame { length, .. },
                    )) => {
                        io::copy(&mut input.take(length.into()), &mut io::sink())?;
                    }
                    started => started.map_err(io::Error::other)?,
                }
            }
        }
        frame.read(buffer)
    }
}

#[cfg(test)]
mod tests {
    use ruzstd::encoding::{CompressionLevel, compress_to_vec};

    use super::*;

    #[test]
    fn zstandard_frames_are_joined_and_skippable_ones_ignored() {
        let read = |bytes: &[u8]| io::read_to_string(decompress(Box::new(bytes))?.1);
        let frame = |text: &str| compress_to_vec(text.as_bytes(), CompressionLevel::Fastest);
        let skippable = b"\x50\x2a\x4d\x18\x02\0\0\0ab".as_slice();
        let long = "block ".repeat(50_000);
        let frames = [
            skippable,
            &frame(&long),
            skippable,
            &frame(""),
            &frame("end"),
        ]
        .concat();
        assert_eq!(read(&frames).unwrap(), long + "end");
        read(&frames[..frames.len() - 1]).unwrap_err();
        read(&[frames.as_slice(), b"garbage"].concat()).unwrap_err();
    }
}
