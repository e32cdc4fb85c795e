//! Reads standard input line by line on a separate thread. Accepts Unix, Windows and classic Mac
//! line endings, in UTF-8 or UTF-16.
//!
//! The input is transcoded only if it starts with a byte-order mark. Otherwise all bytes pass
//! unchanged, because values may be binary.

use std::collections::VecDeque;
use std::io::{self, BufRead, BufReader, IsTerminal as _, Read};
use std::sync::mpsc::{Receiver, sync_channel};

use ottla_config::text::{Encoding, Unreadable};

use crate::fault::{Exit, Fault, Outcome};
use crate::output::log_notice;

/// Longer lines are rejected. They could not be produced with the default limits anyway.
pub(super) const LINE_SIZE_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Lines are passed to the sender in chunks of about this size.
const CHUNK_SIZE_BYTES: usize = 256 * 1024;
/// The number of chunks to read ahead of the sender.
const CHUNKS_AHEAD: usize = 4;

/// A line without its line ending, or the reason why it cannot be read. Lines are numbered from 1.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::commands) struct Line {
    pub(in crate::commands) number: u64,
    pub(in crate::commands) content: Result<Vec<u8>, String>,
}

/// The line endings to recognize.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::commands) enum LineEndings {
    /// LF or CR LF. A lone CR is part of the value, as in HL7 messages.
    Lf,
    /// LF or CR LF, and also CR if the input contains no LF.
    Any,
    /// Like `Any`, but lines keep their LF or CR LF, which in CSV may be part of a cell.
    Kept,
}

/// Starts a thread that reads standard input and sends the lines to the returned channel. The
/// channel closes at the end of the input, or after a read error has been sent.
pub(super) fn lines_of_stdin(ends: LineEndings) -> Receiver<Outcome<Vec<Line>>> {
    if io::stdin().is_terminal() {
        log_notice("enter one record per line; press Ctrl-D to finish");
    }
    let (sender, receiver) = sync_channel(CHUNKS_AHEAD);
    std::thread::spawn(move || {
        let input = BufReader::with_capacity(CHUNK_SIZE_BYTES, io::stdin().lock());
        let mut lines = Lines::new(input);
        lines.ends = ends;
        loop {
            let (chunk, end) = lines.chunk();
            let is_wanted = chunk.is_empty() || sender.send(Ok(chunk)).is_ok();
            match end {
                None if is_wanted => {}
                Some(End::Failed(fault)) => return drop(sender.send(Err(fault))),
                _ => return,
            }
        }
    });
    receiver
}

/// The reason why there are no more lines.
enum End {
    OfInput,
    Failed(Fault),
}

pub(in crate::commands) struct Lines<R> {
    input: BufReader<R>,
    /// Detected from the first line.
    encoding: Option<Encoding>,
    read: u64,
    ends: LineEndings,
    /// The remaining input, if its lines end with a lone CR.
    waiting: VecDeque<u8>,
}

impl<R: Read> Lines<R> {
    pub(in crate::commands) fn new(input: BufReader<R>) -> Self {
        Lines {
            input,
            encoding: None,
            read: 0,
            ends: LineEndings::Any,
            waiting: VecDeque::new(),
        }
    }

    /// Returns the next lines that can be read without blocking, up to about `CHUNK_SIZE_BYTES`.
    fn chunk(&mut self) -> (Vec<Line>, Option<End>) {
        let mut lines = Vec::new();
        let mut size_bytes = 0;
        while size_bytes < CHUNK_SIZE_BYTES {
            match self.next() {
                Ok(None) => return (lines, Some(End::OfInput)),
                Err(fault) => return (lines, Some(End::Failed(fault))),
                Ok(Some(line)) => {
                    size_bytes += line.content.as_ref().map_or(0, Vec::len) + size_of::<Line>();
                    lines.push(line);
                }
            }
            if !self.input.buffer().contains(&b'\n') {
                break;
            }
        }
        (lines, None)
    }

    pub(in crate::commands) fn next(&mut self) -> Outcome<Option<Line>> {
        if !self.waiting.is_empty() {
            return Ok(Some(self.next_waiting()));
        }
        let mut line = Vec::new();
        let mut begun = false;
        let mut too_long = false;
        let mut ended = false;
        while !ended {
            let mut chunk = (&mut self.input).take(CHUNK_SIZE_BYTES as u64);
            if chunk.read_until(b'\n', &mut line).map_err(not_read)? == 0 {
                break;
            }
            begun = true;
            if self.encoding.is_none() {
                let (encoding, mark_bytes) = Encoding::of(&line).map_err(unreadable)?;
                line.drain(..mark_bytes);
                self.encoding = Some(encoding);
            }
            ended = self.ends(&mut line).map_err(not_read)?;
            if line.len() > LINE_SIZE_BYTES_MAX {
                too_long = true;
                // Drop an even number of bytes, so that UTF-16 code units stay aligned.
                line.drain(..LINE_SIZE_BYTES_MAX);
            }
        }
        if !begun {
            return Ok(None);
        }
        let encoding = self.encoding.unwrap_or(Encoding::Bytes);
        let content = match (too_long, encoding.decode(line)) {
            (true, _) => Err("the line is longer than 64 MiB".to_owned()),
            (false, Ok(line)) if self.read == 0 && !ended && has_cr_ends(&line) => {
                if self.ends == LineEndings::Lf {
                    log_notice(
                        "warning: the input uses CR line endings without LF, so it is produced as \
                         one record; pipe it through tr '\\r' '\\n' to split it",
                    );
                    self.read = 1;
                    let content = Ok(line);
                    return Ok(Some(Line { number: 1, content }));
                }
                self.waiting = line.into();
                return Ok(Some(self.next_waiting()));
            }
            (false, Ok(line)) if self.ends == LineEndings::Kept => Ok(line),
            (false, Ok(line)) => Ok(without_line_end(line)),
            (false, Err(why)) => Err(why.to_string()),
        };
        self.read += 1;
        let number = self.read;
        Ok(Some(Line { number, content }))
    }

    fn next_waiting(&mut self) -> Line {
        let end = self.waiting.iter().position(|byte| *byte == b'\r');
        let line = self.waiting.drain(..end.unwrap_or(self.waiting.len()));
        let content = Ok(line.collect());
        self.waiting.pop_front();
        self.read += 1;
        let number = self.read;
        Line { number, content }
    }

    /// Whether `line`, which ends with the byte 0x0A or at a chunk boundary, is complete. In
    /// UTF-16, that byte may be half of another character.
    fn ends(&mut self, line: &mut Vec<u8>) -> io::Result<bool> {
        match self.encoding {
            Some(Encoding::Utf16Le) => {
                if !line.len().is_multiple_of(2) && line.last() == Some(&b'\n') {
                    (&mut self.input).take(1).read_to_end(line)?;
                    return Ok(line.ends_with(b"\n\0"));
                }
                Ok(false)
            }
            Some(Encoding::Utf16Be) => Ok(line.len().is_multiple_of(2) && line.ends_with(b"\0\n")),
            _ => Ok(line.last() == Some(&b'\n')),
        }
    }
}

/// Whether an input without LF is text with CR line endings. Other control characters indicate
/// binary data.
fn has_cr_ends(input: &[u8]) -> bool {
    let is_text = |text: &str| !text.contains(|it: char| it.is_control() && !it.is_whitespace());
    input.contains(&b'\r') && str::from_utf8(input).is_ok_and(is_text)
}

fn not_read(error: io::Error) -> Fault {
    Fault::new("E1304", Exit::Failed, "cannot read the input").why(error.to_string())
}

fn unreadable(why: Unreadable) -> Fault {
    let encoding = why.encoding;
    let what = format!("cannot read the input: its encoding is {encoding}");
    Fault::new("E1303", Exit::Failed, what)
        .why("only UTF-8 and UTF-16 are supported")
        .hint(format!(
            "save the input as UTF-8, or pipe it through iconv -f {encoding} -t UTF-8"
        ))
}

fn without_line_end(mut line: Vec<u8>) -> Vec<u8> {
    if line.last() == Some(&b'\n') {
        line.pop();
        if line.last() == Some(&b'\r') {
            line.pop();
        }
    }
    line
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads the lines of `input`, also one byte at a time, as from a slow pipe.
    fn lines(input: &[u8]) -> Vec<Result<Vec<u8>, String>> {
        let read = |capacity| {
            let mut lines = Lines::new(BufReader::with_capacity(capacity, input));
            let mut all = Vec::new();
            loop {
                let (chunk, end) = lines.chunk();
                all.extend(chunk);
                match end {
                    None => {}
                    Some(End::OfInput) => return all,
                    Some(End::Failed(fault)) => panic!("{fault}"),
                }
            }
        };
        let whole = read(1 << 16);
        assert_eq!(read(1), whole);
        assert!(
            (1..)
                .zip(&whole)
                .all(|(number, line)| line.number == number)
        );
        whole.into_iter().map(|line| line.content).collect()
    }

    fn utf16(text: &str, bytes_of: fn(u16) -> [u8; 2]) -> Vec<u8> {
        let marked = format!("\u{feff}{text}");
        marked.encode_utf16().flat_map(bytes_of).collect()
    }

    #[test]
    fn line_ends_are_removed_and_the_last_line_needs_none() {
        let expected = [Ok(b"a".to_vec()), Ok(Vec::new()), Ok(b"last".to_vec())];
        assert_eq!(lines(b"a\r\n\nlast"), expected);
        assert_eq!(lines(b"a\r\rlast\r"), expected);
        assert!(lines(b"").is_empty());
    }

    #[test]
    fn text_with_a_byte_order_mark_is_the_same_text_in_every_encoding() {
        // Two of these characters contain the byte 0x0A in UTF-16.
        let text = "gr\u{fc}\u{df}e\r\n\u{10a}\u{a00}\n\u{1f600}";
        let expected: Vec<_> = text.lines().map(|line| Ok(line.into())).collect();
        assert_eq!(lines(format!("\u{feff}{text}").as_bytes()), expected);
        assert_eq!(lines(&utf16(text, u16::to_le_bytes)), expected);
        assert_eq!(lines(&utf16(text, u16::to_be_bytes)), expected);
    }

    #[test]
    fn bytes_without_a_mark_pass_unchanged() {
        let value = b"\x00\xff\xfe\r\xef\xbb\xbf\x80".to_vec();
        assert_eq!(lines(&value), [Ok(value)]);
    }

    #[test]
    fn a_line_that_cannot_be_decoded_is_refused_alone_and_utf_32_altogether() {
        let mut input = utf16("a\nb\nc", u16::to_le_bytes);
        input[6..8].copy_from_slice(&0xd800_u16.to_le_bytes());
        let read = lines(&input);
        assert_eq!((&read[0], &read[2]), (&Ok(b"a".into()), &Ok(b"c".into())));
        assert!(read[1].as_ref().unwrap_err().contains("UTF-16LE"));
        let wide = b"\xff\xfe\0\0a\0\0\0";
        let (read, end) = Lines::new(BufReader::new(&wide[..])).chunk();
        assert!(read.is_empty());
        assert!(matches!(end, Some(End::Failed(fault)) if fault.what.contains("UTF-32LE")));
    }

    #[test]
    fn a_line_that_is_too_long_is_refused_alone() {
        let mut input = vec![b'x'; LINE_SIZE_BYTES_MAX + CHUNK_SIZE_BYTES];
        input.extend_from_slice(b"\nnext\n");
        let mut all = Lines::new(BufReader::new(&input[..]));
        assert!(all.next().unwrap().unwrap().content.is_err());
        assert_eq!(all.next().unwrap().unwrap().content, Ok(b"next".to_vec()));
    }

    #[test]
    fn lines_before_a_failure_are_not_lost() {
        struct Broken;
        impl Read for Broken {
            fn read(&mut self, _into: &mut [u8]) -> io::Result<usize> {
                Err(io::ErrorKind::ConnectionReset.into())
            }
        }
        let mut lines = Lines::new(BufReader::new(b"a\nb\nc".chain(Broken)));
        let (read, end) = lines.chunk();
        assert!(read.len() == 2 && matches!(end, None | Some(End::Failed(_))));
    }
}
