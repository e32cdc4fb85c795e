//! An open file of writers. It consists of pages, which are binary-searched. Each page defines the
//! names that it uses, so damage loses only the rest of one page, and no table of names grows.

use std::io::{self, IoSlice};
use std::sync::Arc;

use bytes::{BufMut, BytesMut};
use ottla_protocol::append_times::optional;
use ottla_protocol::types::Offset;
use ottla_protocol::wire::{Reader, put_varlong};
use ottla_protocol::writers::{RunDecoder, RunEncoder, WriterRun};

use super::format::{FRAME_HEAD_BYTES, frame_body, put_frame};
use crate::disk::DiskFile;

pub(super) const PAGE_BYTES: u64 = 16 << 10;

pub(super) struct WritersFile {
    pub(super) file: Arc<dyn DiskFile>,
    /// The valid length. Any bytes beyond it are ignored.
    pub(super) len_bytes: u64,
}

/// The runs that one write has added to a page.
struct Frame {
    /// The frame's end in the file.
    end_bytes: u64,
    /// None of the runs was appended to the log after this time.
    time_ms: i64,
    runs: Vec<WriterRun>,
}

impl WritersFile {
    fn pages(&self) -> u64 {
        self.len_bytes.div_ceil(PAGE_BYTES)
    }

    fn read(&self, page: u64) -> io::Result<Vec<u8>> {
        let position = page * PAGE_BYTES;
        let mut bytes = vec![0; self.len_bytes.saturating_sub(position).min(PAGE_BYTES) as usize];
        let len = self.file.read_at(position, &mut bytes)?;
        bytes.truncate(len);
        Ok(bytes)
    }

    /// Decodes a page, up to its padding or the first damage.
    fn frames(&self, page: u64) -> io::Result<(Vec<Frame>, RunDecoder)> {
        let bytes = self.read(page)?;
        let mut reader = Reader::new(&bytes);
        let mut decoder = RunDecoder::default();
        let frames = Vec::from_iter(std::iter::from_fn(|| {
            let body = &mut frame_body(&mut reader)?;
            Some(Frame {
                end_bytes: page * PAGE_BYTES + reader.position() as u64,
                time_ms: optional(body)??,
                runs: decoder.read(body)?,
            })
        }));
        Ok((frames, decoder))
    }

    /// Returns the start of a page's first run, without decoding the others.
    fn first_offset(&self, page: u64) -> io::Result<Option<Offset>> {
        let bytes = self.read(page)?;
        Ok(frame_body(&mut Reader::new(&bytes)).and_then(|mut body| {
            optional(&mut body)?;
            optional(&mut body)?.map(Offset)
        }))
    }

    /// Returns the last page that starts at or below `offset`, or else the first page.
    fn page_of(&self, offset: Offset) -> io::Result<u64> {
        let mut low = 0;
        let mut high = self.pages();
        while low + 1 < high {
            let middle = low.midpoint(high);
            let mut page = middle;
            let mut first = None;
            while first.is_none() && page < high {
                first = self.first_offset(page)?;
                page += 1;
            }
            if first.is_some_and(|first| first <= offset) {
                low = page - 1
            } else {
                high = middle
            }
        }
        Ok(low)
    }

    /// Returns the runs that end above `offset`, from the first page that has any.
    pub(super) fn runs_from(&self, offset: Offset) -> io::Result<Vec<WriterRun>> {
        for page in self.page_of(offset)?..self.pages() {
            let (frames, _) = self.frames(page)?;
            let runs = frames.into_iter().flat_map(|frame| frame.runs);
            let runs = Vec::from_iter(runs.filter(|run| run.end > offset));
            if !runs.is_empty() {
                return Ok(runs);
            }
        }
        Ok(Vec::new())
    }

    pub(super) fn append(&mut self, mut runs: &[WriterRun], time_ms: i64) -> io::Result<()> {
        let (frames, decoder) = self.frames(self.len_bytes / PAGE_BYTES)?;
        let mut encoder = decoder.into_encoder();
        let mut start = self.len_bytes;
        if frames.last().is_none_or(|last| last.end_bytes != start) {
            // A reader would not find a frame that follows damage in its page.
            start = start.next_multiple_of(PAGE_BYTES);
            encoder = RunEncoder::default();
        }
        let mut out = BytesMut::new();
        let mut body = BytesMut::new();
        while !runs.is_empty() {
            let page_end = (start + out.len() as u64 + 1).next_multiple_of(PAGE_BYTES);
            let out_end = (page_end - start) as usize;
            body.clear();
            put_varlong(&mut body, time_ms.max(0));
            let max_bytes = (out_end - out.len()).saturating_sub(FRAME_HEAD_BYTES);
            let time_bytes = body.len();
            runs = &runs[encoder.put(&mut body, runs, max_bytes)..];
            if body.len() > time_bytes {
                put_frame(&mut out, &body);
            }
            if !runs.is_empty() {
                out.put_bytes(0, out_end - out.len());
            }
            encoder = RunEncoder::default();
        }
        self.file.write_at(start, &[IoSlice::new(&out)])?;
        self.len_bytes = start + out.len() as u64;
        Ok(())
    }

    /// Removes the offsets from `end` on, and anything after the last valid frame, without a sync.
    /// Returns the time of the last remaining frame.
    pub(super) fn truncate(&mut self, end: Offset) -> io::Result<i64> {
        let mut last = None;
        let mut cut = None;
        for page in (0..=self.page_of(end)?).rev() {
            let (mut frames, _) = self.frames(page)?;
            let is_cut = |frame: &mut Frame| frame.runs.last().is_some_and(|run| run.end > end);
            while let Some(frame) = frames.pop_if(is_cut) {
                cut = Some(frame);
            }
            last = frames.pop();
            if last.is_some() {
                break;
            }
        }
        let (len_bytes, mut time_ms) = last.map_or((0, 0), |last| (last.end_bytes, last.time_ms));
        if self.file.len_bytes()? > len_bytes {
            self.file.truncate(len_bytes)?;
        }
        self.len_bytes = len_bytes;
        if let Some(mut frame) = cut {
            clip(&mut frame.runs, end);
            // On a full disk these writers become unknown, because the log must still open.
            if !frame.runs.is_empty() && self.append(&frame.runs, frame.time_ms).is_ok() {
                time_ms = frame.time_ms;
            }
        }
        Ok(time_ms)
    }
}

/// Removes the offsets from `end` on.
pub(super) fn clip(runs: &mut Vec<WriterRun>, end: Offset) {
    runs.truncate(runs.partition_point(|run| run.from < end));
    if let Some(last) = runs.last_mut() {
        last.end = last.end.min(end);
    }
}
