//! The compression codecs of record batches, as streams with bounded output.
//!
//! A [`Decompressor`] yields at most its limit and then fails. It never allocates the size that a
//! header claims for the data. The codecs' own buffers are bounded too: a few LZ4 blocks of at most
//! 4 MiB, and a zstd window of at most 128 MiB, of which only the written part becomes resident.
//! The framing is Kafka's: a gzip stream, an LZ4 frame, a zstd frame with a window of at most 128
//! MiB, and for snappy either the framing of the xerial library (Java) or one raw block.

use std::io::{self, BufRead, BufReader, Read, Write};

use bytes::{BufMut, BytesMut};

use super::{RecordError, RecordLimits};
use crate::batch::Compression;

/// The largest accepted zstd window is 2^27 bytes, which the encoder's highest level uses.
const ZSTD_WINDOW_LOG_MAX: u32 = 27;
/// A zstd stream with at most this window, which covers levels up to 19, has the normal
/// decompression limit. A larger window could become fully resident, so it gets a lower limit.
const ZSTD_PLAIN_WINDOW_LOG_MAX: u32 = 23;
const ZSTD_MAGIC: [u8; 4] = [0x28, 0xb5, 0x2f, 0xfd];
/// Ottla writes zstd with a window of at most 2 MiB. The highest levels would otherwise allocate a
/// gigabyte, although a batch is rarely larger than the window.
const ZSTD_WRITE_WINDOW_LOG_MAX: u32 = 21;
/// From this level on, zstd's default window is larger than 2 MiB.
const ZSTD_WIDE_LEVEL: i32 = 6;
/// The block size of the xerial library's writer.
const SNAPPY_BLOCK_BYTES: usize = 32 * 1024;
const XERIAL_MAGIC: &[u8; 8] = b"\x82SNAPPY\0";
const XERIAL_HEADER: &[u8; 16] = b"\x82SNAPPY\0\0\0\0\x01\0\0\0\x01";
/// A snappy element of three bytes copies at most 64 bytes, so no valid block expands by more than
/// this ratio.
const SNAPPY_RATIO_MAX: usize = 22;
const BUFFER_BYTES: usize = 16 * 1024;
/// The LZ4 frame flag that marks the blocks as independent of each other.
const LZ4_INDEPENDENT: u8 = 1 << 5;

/// A codec and its level, as set by `compression.type` and the level keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Codec {
    pub compression: Compression,
    /// The codec's own compression level. It is ignored for codecs without levels.
    pub level: i32,
}

impl Codec {
    pub const GZIP_LEVEL: i32 = -1;
    /// Kafka's default level, which selects LZ4's fast compressor. Any other level selects the
    /// slower high-compression one.
    pub const LZ4_LEVEL: i32 = 9;
    pub const ZSTD_LEVEL: i32 = 3;

    /// Returns the codec with the default level of Kafka's clients.
    pub fn of(compression: Compression) -> Codec {
        let level = match compression {
            Compression::Gzip => Codec::GZIP_LEVEL,
            Compression::Lz4 => Codec::LZ4_LEVEL,
            Compression::Zstd => Codec::ZSTD_LEVEL,
            Compression::None | Compression::Snappy => 0,
        };
        Codec { compression, level }
    }
}

/// Returns true if Kafka's consumers can decompress this block. They do not support LZ4 frames with
/// dependent blocks.
pub fn is_common(codec: Compression, block: &[u8]) -> bool {
    // The flags follow the magic number.
    let flags = block.get(4).copied().unwrap_or(0);
    codec != Compression::Lz4 || flags & LZ4_INDEPENDENT != 0
}

/// A writer that appends to a batch, up to a size limit.
pub(crate) struct Output<'o> {
    bytes: &'o mut BytesMut,
    limit: usize,
    exceeded: bool,
}

impl<'o> Output<'o> {
    pub(crate) fn new(bytes: &'o mut BytesMut, limit: usize) -> Output<'o> {
        Output {
            bytes,
            limit,
            exceeded: false,
        }
    }

    /// Returns true if a write failed because of the size limit.
    pub(crate) fn exceeded(&self) -> bool {
        self.exceeded
    }
}

impl Write for Output<'_> {
    fn write(&mut self, buf: &[u8]) -> io::Result<usize> {
        if self.bytes.len() + buf.len() > self.limit {
            self.exceeded = true;
            return Err(io::ErrorKind::StorageFull.into());
        }
        self.bytes.put_slice(buf);
        Ok(buf.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A writer that compresses its input.
pub(crate) enum Compressor<W: Write> {
    Plain(W),
    Gzip(flate2::write::GzEncoder<W>),
    Snappy(Box<SnappyWriter<W>>),
    Lz4Fast(Box<lz4_flex::frame::FrameEncoder<W>>),
    Lz4High(lz4::Encoder<W>),
    Zstd(zstd::stream::write::Encoder<'static, W>),
}

impl<W: Write> Compressor<W> {
    pub(crate) fn new(codec: Codec, out: W) -> io::Result<Compressor<W>> {
        Ok(match codec.compression {
            Compression::None => Compressor::Plain(out),
            Compression::Gzip => Compressor::Gzip(flate2::write::GzEncoder::new(
                out,
                match u32::try_from(codec.level) {
                    Ok(level) => flate2::Compression::new(level.min(9)),
                    Err(_) => flate2::Compression::default(),
                },
            )),
            Compression::Snappy => Compressor::Snappy(Box::new(SnappyWriter::new(out)?)),
            Compression::Lz4 if codec.level == Codec::LZ4_LEVEL => {
                let info = lz4_flex::frame::FrameInfo::new()
                    .block_size(lz4_flex::frame::BlockSize::Max64KB)
                    .block_mode(lz4_flex::frame::BlockMode::Independent);
                Compressor::Lz4Fast(Box::new(lz4_flex::frame::FrameEncoder::with_frame_info(
                    info, out,
                )))
            }
            Compression::Lz4 => Compressor::Lz4High(
                lz4::EncoderBuilder::new()
                    .block_size(lz4::BlockSize::Max64KB)
                    .block_mode(lz4::BlockMode::Independent)
                    .checksum(lz4::ContentChecksum::NoChecksum)
                    // Levels below 3 would select the fast compressor.
                    .level(u32::try_from(codec.level).unwrap_or(0).clamp(3, 12))
                    .build(out)?,
            ),
            Compression::Zstd => {
                let mut encoder = zstd::stream::write::Encoder::new(out, codec.level)?;
                if codec.level >= ZSTD_WIDE_LEVEL {
                    encoder.window_log(ZSTD_WRITE_WINDOW_LOG_MAX)?;
                }
                Compressor::Zstd(encoder)
            }
        })
    }

    /// Writes the buffered data and the end of the stream.
    pub(crate) fn finish(self) -> io::Result<()> {
        match self {
            Compressor::Plain(_) => {}
            Compressor::Gzip(encoder) => drop(encoder.finish()?),
            Compressor::Snappy(mut writer) => writer.write_block()?,
            Compressor::Lz4Fast(mut encoder) => {
                // Without the flush, a frame of one block would state its size, unlike Kafka's.
                encoder.flush()?;
                encoder.finish()?;
            }
            Compressor::Lz4High(encoder) => encoder.finish().1?,
            Compressor::Zstd(encoder) => drop(encoder.finish()?),
        }
        Ok(())
    }
}

impl<W: Write> Write for Compressor<W> {
    fn write(&mut self, buf: &[u8]) -> io::Result<usize> {
        match self {
            Compressor::Plain(out) => out.write(buf),
            Compressor::Gzip(encoder) => encoder.write(buf),
            Compressor::Snappy(writer) => writer.write(buf),
            Compressor::Lz4Fast(encoder) => encoder.write(buf),
            Compressor::Lz4High(encoder) => encoder.write(buf),
            Compressor::Zstd(encoder) => encoder.write(buf),
        }
    }

    /// Does nothing: a block is written when it is full, or by `finish`.
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Appends `input` to `out`, compressed.
pub(crate) fn compress(codec: Codec, input: &[u8], out: &mut BytesMut) -> io::Result<()> {
    let mut output = Output::new(out, usize::MAX);
    let mut compressor = Compressor::new(codec, &mut output)?;
    compressor.write_all(input)?;
    compressor.finish()
}

/// The framing of the xerial library: blocks of 32 KiB, each with its length.
pub(crate) struct SnappyWriter<W> {
    out: W,
    encoder: snap::raw::Encoder,
    plain: Vec<u8>,
    block: Vec<u8>,
}

impl<W: Write> SnappyWriter<W> {
    fn new(mut out: W) -> io::Result<SnappyWriter<W>> {
        out.write_all(XERIAL_HEADER)?;
        Ok(SnappyWriter {
            out,
            encoder: snap::raw::Encoder::new(),
            plain: Vec::with_capacity(SNAPPY_BLOCK_BYTES),
            block: vec![0; snap::raw::max_compress_len(SNAPPY_BLOCK_BYTES)],
        })
    }

    fn write_block(&mut self) -> io::Result<()> {
        if self.plain.is_empty() {
            return Ok(());
        }
        let len = self.encoder.compress(&self.plain, &mut self.block)?;
        self.plain.clear();
        self.out.write_all(&(len as i32).to_be_bytes())?;
        self.out.write_all(&self.block[..len])
    }
}

impl<W: Write> Write for SnappyWriter<W> {
    fn write(&mut self, buf: &[u8]) -> io::Result<usize> {
        let spare = SNAPPY_BLOCK_BYTES - self.plain.len();
        let taken = buf.len().min(spare);
        self.plain.extend_from_slice(&buf[..taken]);
        if taken == spare {
            self.write_block()?;
        }
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Reads the decompressed bytes of a batch's records, up to a limit.
pub(crate) struct Decompressor<'a> {
    codec: Compression,
    limit_bytes: u64,
    reader: Input<'a>,
}

enum Input<'a> {
    /// Uncompressed input, which is read in place without copying.
    Plain(&'a [u8]),
    Compressed(BufReader<Limited<Box<dyn Read + Send + 'a>>>),
}

impl Read for Input<'_> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        match self {
            Input::Plain(bytes) => bytes.read(buf),
            Input::Compressed(reader) => reader.read(buf),
        }
    }
}

impl BufRead for Input<'_> {
    #[inline]
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        match self {
            Input::Plain(bytes) => Ok(bytes),
            Input::Compressed(reader) => reader.fill_buf(),
        }
    }

    #[inline]
    fn consume(&mut self, len: usize) {
        match self {
            Input::Plain(bytes) => bytes.consume(len),
            Input::Compressed(reader) => reader.consume(len),
        }
    }
}

impl<'a> Decompressor<'a> {
    pub(crate) fn new(
        codec: Compression,
        input: &'a [u8],
        limits: RecordLimits,
    ) -> io::Result<Self> {
        let mut limit = limits.for_compressed(input.len());
        let inner: Box<dyn Read + Send + 'a> = match codec {
            Compression::None => {
                return Ok(Decompressor {
                    codec,
                    limit_bytes: limit,
                    reader: Input::Plain(input),
                });
            }
            Compression::Gzip => Box::new(flate2::bufread::MultiGzDecoder::new(input)),
            Compression::Snappy => Box::new(SnappyReader::new(input)),
            // Use the `lz4` crate, because `lz4_flex` first zeroes a whole block, and Go clients
            // use blocks of 4 MiB. That takes longer than all other work on a small batch.
            Compression::Lz4 => Box::new(lz4::Decoder::new(Unended(input))?),
            Compression::Zstd => {
                let mut decoder = zstd::stream::read::Decoder::with_buffer(input)?;
                if zstd_window_log(input) > ZSTD_PLAIN_WINDOW_LOG_MAX {
                    limit = limits.plain_bytes;
                    decoder.window_log_max(ZSTD_WINDOW_LOG_MAX)?;
                } else {
                    decoder.window_log_max(ZSTD_PLAIN_WINDOW_LOG_MAX)?
                }
                Box::new(decoder)
            }
        };
        let limited = Limited {
            inner,
            left: limit,
            exceeded: false,
        };
        Ok(Decompressor {
            codec,
            limit_bytes: limit,
            reader: Input::Compressed(BufReader::with_capacity(BUFFER_BYTES, limited)),
        })
    }

    /// Returns the reason why a read failed: the limit was exceeded, or the data is damaged.
    pub(crate) fn error(&self) -> RecordError {
        if self.exceeded() {
            RecordError::TooLarge {
                limit_bytes: self.limit_bytes,
            }
        } else {
            RecordError::Decompress { codec: self.codec }
        }
    }

    /// Returns true if a read failed because the limit was exceeded.
    pub(crate) fn exceeded(&self) -> bool {
        match &self.reader {
            Input::Plain(_) => false,
            Input::Compressed(reader) => reader.get_ref().exceeded,
        }
    }

    /// The next byte, or `None` at the end.
    pub(crate) fn byte(&mut self) -> io::Result<Option<u8>> {
        let byte = self.reader.fill_buf()?.first().copied();
        if byte.is_some() {
            self.reader.consume(1);
        }
        Ok(byte)
    }

    /// Returns the currently buffered decompressed bytes. Empty at the end of the stream.
    pub(crate) fn chunk(&mut self) -> io::Result<&[u8]> {
        self.reader.fill_buf()
    }

    /// Marks `len` bytes of the current chunk as read.
    pub(crate) fn consume(&mut self, len: usize) {
        self.reader.consume(len);
    }

    /// Replaces the contents of `into` with the next `len` bytes. The buffer grows only as bytes
    /// arrive.
    pub(crate) fn fill(&mut self, len: usize, into: &mut Vec<u8>) -> io::Result<()> {
        into.clear();
        let read = (&mut self.reader).take(len as u64).read_to_end(into)?;
        if read < len {
            Err(io::ErrorKind::UnexpectedEof.into())
        } else {
            Ok(())
        }
    }
}

/// Returns the base-2 logarithm of the first frame's window size, or 0 if there is no frame.
fn zstd_window_log(input: &[u8]) -> u32 {
    let Some((descriptor, rest)) = input
        .strip_prefix(&ZSTD_MAGIC)
        .and_then(<[u8]>::split_first)
    else {
        return 0;
    };
    let single_segment = descriptor & 1 << 5 != 0;
    if !single_segment {
        let window = u32::from(rest.first().copied().unwrap_or(0));
        return 10 + (window >> 3) + u32::from(window & 7 != 0);
    }
    // In a single-segment frame the window size is the content size, which follows the dictionary
    // id.
    let dictionary = [0, 1, 2, 4][usize::from(descriptor & 3)];
    let size_bytes = 1usize << (descriptor >> 6);
    let size = rest.get(dictionary..dictionary + size_bytes).unwrap_or(&[]);
    let size = size
        .iter()
        .rev()
        .fold(0u64, |size, byte| size << 8 | u64::from(*byte));
    64 - size.saturating_add(256).leading_zeros()
}

/// Turns the end of the input into an error, for a decoder that would treat it as the end of the
/// stream. A decoder stops reading at the real end of the stream, so a read past the input means
/// that the stream is truncated.
struct Unended<'a>(&'a [u8]);

impl Read for Unended<'_> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        match self.0.read(buf)? {
            0 if !buf.is_empty() => Err(io::ErrorKind::UnexpectedEof.into()),
            read => Ok(read),
        }
    }
}

/// A reader that fails as soon as the inner reader has yielded more than the limit.
struct Limited<R> {
    inner: R,
    left: u64,
    exceeded: bool,
}

impl<R: Read> Read for Limited<R> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let read = self.inner.read(buf)?;
        match self.left.checked_sub(read as u64) {
            Some(left) => self.left = left,
            None => {
                self.exceeded = true;
                return Err(io::ErrorKind::InvalidData.into());
            }
        }
        Ok(read)
    }
}

/// Decompresses snappy blocks one at a time. A block's size is limited to `SNAPPY_RATIO_MAX` times
/// its compressed size.
struct SnappyReader<'a> {
    input: &'a [u8],
    framed: bool,
    block: Vec<u8>,
    position: usize,
}

impl<'a> SnappyReader<'a> {
    fn new(input: &'a [u8]) -> Self {
        let framed = input.starts_with(XERIAL_MAGIC);
        let input = if framed {
            input.get(XERIAL_HEADER.len()..).unwrap_or(&[])
        } else {
            input
        };
        SnappyReader {
            input,
            framed,
            block: Vec::new(),
            position: 0,
        }
    }

    fn next_block(&mut self) -> io::Result<()> {
        let compressed = if self.framed {
            let (len, rest) = self
                .input
                .split_first_chunk()
                .ok_or(io::ErrorKind::UnexpectedEof)?;
            let len = u32::from_be_bytes(*len) as usize;
            let block = rest.get(..len).ok_or(io::ErrorKind::UnexpectedEof)?;
            self.input = &rest[len..];
            block
        } else {
            std::mem::take(&mut self.input)
        };
        let len = snap::raw::decompress_len(compressed)?;
        if len > compressed.len().saturating_mul(SNAPPY_RATIO_MAX) {
            return Err(io::ErrorKind::InvalidData.into());
        }
        self.position = 0;
        self.block.clear();
        self.block.resize(len, 0);
        snap::raw::Decoder::new().decompress(compressed, &mut self.block)?;
        Ok(())
    }
}

impl Read for SnappyReader<'_> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        while self.position == self.block.len() {
            if self.input.is_empty() {
                return Ok(0);
            }
            self.next_block()?;
        }
        let rest = &self.block[self.position..];
        let len = rest.len().min(buf.len());
        buf[..len].copy_from_slice(&rest[..len]);
        self.position += len;
        Ok(len)
    }
}
