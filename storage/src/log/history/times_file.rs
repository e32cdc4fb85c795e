//! An open append times file, whose pages are binary-searched. An unreadable page is skipped, which
//! leaves a gap.

use std::io::{self, IoSlice};
use std::sync::Arc;

use super::format::{Frame, PAGE_BYTES, decode_page, encode_frames};
use crate::disk::DiskFile;

use ottla_protocol::append_times::Span;

pub(super) const NAME: &str = "append-times";

pub(super) struct TimesFile {
    pub(super) file: Arc<dyn DiskFile>,
    /// The valid length. Any bytes beyond it are ignored.
    pub(super) len_bytes: u64,
}

impl TimesFile {
    pub(super) fn pages(&self) -> u64 {
        self.len_bytes.div_ceil(PAGE_BYTES)
    }

    pub(super) fn frames(&self, page: u64) -> io::Result<Vec<Frame>> {
        let mut bytes = [0; PAGE_BYTES as usize];
        let position = page * PAGE_BYTES;
        let wanted = self.len_bytes.saturating_sub(position).min(PAGE_BYTES) as usize;
        let read = self.file.read_at(position, &mut bytes[..wanted])?;
        Ok(decode_page(&bytes[..read]))
    }

    pub(super) fn spans(&self, page: u64) -> io::Result<Vec<Span>> {
        let frames = self.frames(page)?.into_iter();
        Ok(frames.flat_map(|frame| frame.spans).collect())
    }

    /// Returns the page with the last span for which `is_before` is true, or else the first page.
    pub(super) fn page_of(&self, is_before: impl Fn(&Span) -> bool) -> io::Result<u64> {
        let mut low = 0;
        let mut high = self.pages();
        // Most queries concern the end, so probe the last page first.
        let mut middle = high.saturating_sub(1);
        while low + 1 < high {
            let mut page = middle;
            let mut first = None;
            while first.is_none() && page < high {
                first = self.spans(page)?.first().copied();
                page += 1;
            }
            if first.as_ref().is_some_and(&is_before) {
                low = page - 1
            } else {
                high = middle
            }
            middle = low.midpoint(high);
        }
        Ok(low)
    }

    pub(super) fn append(&mut self, marker_skew_ms: Option<i64>, spans: &[Span]) -> io::Result<()> {
        let bytes = encode_frames(self.len_bytes, marker_skew_ms, spans);
        if !bytes.is_empty() {
            self.file
                .write_at(self.len_bytes, &[IoSlice::new(&bytes)])?;
            self.len_bytes += bytes.len() as u64;
        }
        Ok(())
    }
}
