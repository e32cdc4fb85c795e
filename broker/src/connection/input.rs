//! Buffers the bytes received from a client and splits them into frames, without trusting the
//! length prefixes.
//!
//! Small frames share one buffer, so that one read can take in many pipelined requests. A frame
//! larger than [`SMALL_FRAME_BYTES_MAX`] gets its own buffer, which grows as bytes arrive and ends
//! exactly at the end of the frame, so its record batches can be split off without copying.
//! Allocation depends on the bytes received, never on the claimed length: the shared buffer stays
//! small on a connection that sends little, and is released when the connection is idle for a
//! while. Memory beyond [`FREE_BYTES`] is claimed from a budget shared by all connections.

use std::sync::Arc;

use bytes::{Buf, BytesMut};
use ottla_protocol::frame::{FRAME_LEN_BYTES, FrameError, frame_len};

use crate::request::memory_budget::{Claim, MemoryBudget};

/// Frames up to this size are read into the shared buffer.
const SMALL_FRAME_BYTES_MAX: usize = 64 * 1024;
/// The initial size of the shared buffer. It doubles as long as reads fill it.
const READ_BYTES_MIN: usize = 4 * 1024;
const READ_BYTES_MAX: usize = 256 * 1024;
/// The memory that each connection may hold without claiming it from the shared budget.
const FREE_BYTES: usize = 8 * 1024;
/// The initial allocation for a large frame, before more of it has arrived.
const LARGE_FIRST_BYTES: usize = 1024 * 1024;
/// A large frame's buffer up to this size is reused for the next one, because a new buffer costs
/// one page fault per page.
const SPARE_BYTES_MAX: usize = 8 * 1024 * 1024;
/// The minimum spare capacity offered to a read.
const SPARE_BYTES_MIN: usize = 512;

/// A frame being received into its own buffer.
#[derive(Debug)]
struct Large {
    frame: BytesMut,
    len: usize,
    /// The buffer's capacity when the frame began. A reused buffer may be larger than the frame.
    buffer_bytes: usize,
    claim: Claim,
}

#[derive(Debug)]
pub(super) struct Input {
    small: BytesMut,
    large: Option<Large>,
    /// The empty tail of the last large frame's buffer. Once the request has released its part,
    /// this handle can reclaim the whole buffer for the next large frame.
    spare: Option<(BytesMut, Claim)>,
    read_bytes: usize,
    /// The length of `small` if the read in progress fills it completely.
    full_bytes: Option<usize>,
    frame_bytes_max: u32,
    memory: Arc<MemoryBudget>,
    /// The memory claim for reads larger than `READ_BYTES_MIN`.
    reads: Option<Claim>,
    /// The memory claim for a frame that forced the shared buffer to grow.
    frame: Option<Claim>,
    /// The claim of the last large frame, for as long as its request may hold it.
    last_frame: Option<Claim>,
    /// Whether a frame is waiting for memory. Nothing is read in the meantime.
    starved: bool,
}

impl Input {
    pub(super) fn new(frame_bytes_max: u32, memory: Arc<MemoryBudget>) -> Input {
        Input {
            small: BytesMut::new(),
            large: None,
            spare: None,
            read_bytes: READ_BYTES_MIN,
            full_bytes: None,
            frame_bytes_max,
            memory,
            reads: None,
            frame: None,
            last_frame: None,
            starved: false,
        }
    }

    /// Changes the frame size limit and the memory budget, starting with the next frame.
    pub(super) fn bound(&mut self, frame_bytes_max: u32, memory: &Arc<MemoryBudget>) {
        self.frame_bytes_max = frame_bytes_max;
        self.memory = Arc::clone(memory);
        self.read_bytes = READ_BYTES_MIN;
        self.reads = None;
    }

    /// Returns the buffer to read into. It always has spare capacity.
    pub(super) fn buffer(&mut self) -> &mut BytesMut {
        if self.large.is_none() {
            self.make_room();
        }
        match &mut self.large {
            Some(large) => {
                if large.frame.len() == large.frame.capacity() {
                    let missing = large.len.saturating_sub(large.frame.len());
                    large
                        .frame
                        .reserve(missing.clamp(1, large.frame.len().max(1)));
                }
                &mut large.frame
            }
            None => &mut self.small,
        }
    }

    /// Reserves capacity for a read. The same memory is reused: handled frames have been dropped,
    /// so the space before an incomplete frame is free. One read can then drain the socket, and a
    /// request causes neither allocations nor accesses to cold memory.
    fn make_room(&mut self) {
        let len = self.small.len();
        let spare = self.small.capacity() - len;
        if len == 0 || spare < SPARE_BYTES_MIN.max(self.read_bytes / 2) {
            let wanted = self.read_bytes.saturating_sub(len);
            self.small.reserve(wanted.max(SPARE_BYTES_MIN));
        }
        self.full_bytes = Some(self.small.capacity());
    }

    /// Doubles the read size if the last read filled the buffer, which means that the client sends
    /// faster than the broker reads.
    fn note_read(&mut self) {
        if self.full_bytes.take() != Some(self.small.len()) || self.read_bytes >= READ_BYTES_MAX {
            return;
        }
        if let Some(claim) = self.memory.claim_spare(2 * self.read_bytes) {
            self.reads = Some(claim);
            self.read_bytes *= 2;
        }
    }

    /// Removes the length of an empty frame, which [`Input::next_frame`] has refused.
    pub(super) fn skip_empty_frame(&mut self) {
        self.small.advance(FRAME_LEN_BYTES);
    }

    /// Returns the next complete frame without its length prefix, if it has arrived.
    pub(super) fn next_frame(&mut self) -> Result<Option<BytesMut>, FrameError> {
        self.release_last_frame();
        if self.large.is_some() {
            return Ok(self.finish_large());
        }
        self.note_read();
        let Some(len) = frame_len(&self.small, self.frame_bytes_max)? else {
            return Ok(None);
        };
        let whole = FRAME_LEN_BYTES + len;
        if self.small.len() >= whole {
            self.frame = None;
            self.spare = None;
            self.small.advance(FRAME_LEN_BYTES);
            return Ok(Some(self.small.split_to(len)));
        }
        if len > SMALL_FRAME_BYTES_MAX {
            let spare = self.spare.take().map(|(buffer, _)| buffer);
            let claim = self.memory.claim(len);
            self.starved = claim.is_none();
            if let Some(claim) = claim {
                self.start_large(len, claim, spare.unwrap_or_default());
            }
            return Ok(None);
        }
        let missing = whole - self.small.len();
        if missing > self.small.capacity() - self.small.len() {
            self.grow(whole, missing);
        }
        Ok(None)
    }

    /// Grows the shared buffer to fit the rest of a frame, if memory is available.
    fn grow(&mut self, whole: usize, missing: usize) {
        if whole > FREE_BYTES && self.frame.is_none() {
            self.frame = self.memory.claim(whole);
            self.starved = self.frame.is_none();
        }
        if !self.starved {
            self.small.reserve(missing.max(self.read_bytes));
        }
    }

    fn start_large(&mut self, len: usize, claim: Claim, mut frame: BytesMut) {
        self.small.advance(FRAME_LEN_BYTES);
        if !frame.try_reclaim(len) || frame.capacity() > 2 * len {
            frame = BytesMut::with_capacity(len.min(LARGE_FIRST_BYTES.max(2 * self.small.len())));
        }
        let buffer_bytes = frame.capacity();
        if buffer_bytes > len {
            drop(frame.split_off(len));
        }
        frame.extend_from_slice(&self.small);
        self.small.clear();
        if len > READ_BYTES_MAX {
            // The next frame is likely to be large too, and any part of it read into the shared
            // buffer has to be copied.
            self.release();
        }
        self.large = Some(Large {
            frame,
            len,
            buffer_bytes,
            claim,
        });
    }

    fn finish_large(&mut self) -> Option<BytesMut> {
        let large = self.large.take_if(|large| large.frame.len() >= large.len)?;
        let mut frame = large.frame;
        self.last_frame = Some(large.claim);
        let buffer_bytes = large.buffer_bytes.max(frame.capacity());
        if frame.len() > large.len {
            // The buffer had grown beyond the frame, so the extra bytes belong to the following
            // requests.
            let rest = frame.split_off(large.len);
            self.small.extend_from_slice(&rest);
        }
        if buffer_bytes <= SPARE_BYTES_MAX
            && let Some(claim) = self.memory.claim_spare(buffer_bytes)
        {
            self.spare = Some((frame.split_off(frame.capacity()), claim));
        }
        Some(frame)
    }

    /// Releases the claim of the last frame. Asking for the next frame does this too.
    pub(super) fn release_last_frame(&mut self) {
        self.last_frame = None;
    }

    /// Returns the received bytes that have not been consumed as a frame.
    pub(super) fn head(&self) -> &[u8] {
        &self.small
    }

    /// True while a frame is waiting for memory. The caller must not read; `next_frame` retries the
    /// claim.
    pub(super) fn is_starved(&self) -> bool {
        self.starved
    }

    /// Returns the length of the partially received frame (0 if not known yet), or `None` between
    /// frames.
    pub(super) fn partial_len(&self) -> Option<usize> {
        match &self.large {
            Some(large) => Some(large.len),
            None if self.small.is_empty() => None,
            None => frame_len(&self.small, self.frame_bytes_max)
                .ok()
                .flatten()
                .or(Some(0)),
        }
    }

    /// False if a frame is partially received or complete frames are waiting.
    pub(super) fn is_empty(&self) -> bool {
        self.small.is_empty() && self.large.is_none()
    }

    /// Releases unused buffer memory. Called when nothing has been received for a while.
    pub(super) fn release(&mut self) {
        self.read_bytes = READ_BYTES_MIN;
        self.reads = None;
        self.spare = None;
        self.full_bytes = None;
        if self.small.capacity() > 2 * self.small.len() {
            self.small = BytesMut::from(&self.small[..]);
        }
    }

    /// Whether [`Input::release`] would free any memory.
    pub(super) fn is_releasable(&self) -> bool {
        self.spare.is_some()
            || self.read_bytes > READ_BYTES_MIN
            || self.small.capacity() > 2 * self.small.len()
    }
}

#[cfg(test)]
mod tests {
    use bytes::BufMut;
    use proptest::prelude::*;

    use super::*;

    fn held_bytes(input: &Input) -> usize {
        input.small.capacity()
            + input
                .large
                .as_ref()
                .map_or(0, |large| large.frame.capacity())
    }

    fn feed(input: &mut Input, bytes: &[u8]) {
        let mut rest = bytes;
        while !rest.is_empty() {
            let buffer = input.buffer();
            let spare = buffer.capacity() - buffer.len();
            assert!(spare > 0, "the buffer always has spare capacity");
            let (now, later) = rest.split_at(rest.len().min(spare));
            buffer.put_slice(now);
            rest = later;
        }
    }

    #[test]
    fn a_lying_length_costs_no_memory() {
        let mut input = Input::new(100 * 1024 * 1024, MemoryBudget::new(1 << 30));
        feed(&mut input, &(100 * 1024 * 1024i32).to_be_bytes());
        assert_eq!(input.next_frame(), Ok(None));
        feed(&mut input, b"xyz");
        assert_eq!(input.next_frame(), Ok(None));
        assert!(
            held_bytes(&input) <= 2 * LARGE_FIRST_BYTES,
            "{}",
            held_bytes(&input)
        );
    }

    #[test]
    fn lengths_out_of_bounds_are_refused() {
        for bad in [-1i32, 0, 1001, i32::MIN] {
            let mut input = Input::new(1000, MemoryBudget::new(1 << 30));
            feed(&mut input, &bad.to_be_bytes());
            assert!(input.next_frame().is_err(), "{bad}");
        }
    }

    #[test]
    fn small_requests_of_many_connections_are_bounded_together() {
        let memory = MemoryBudget::new(1 << 20);
        let mut frame = 60_000i32.to_be_bytes().to_vec();
        frame.resize(60_000, 7);
        let mut inputs: Vec<Input> = (0..200)
            .map(|_| Input::new(1 << 20, Arc::clone(&memory)))
            .collect();
        for input in &mut inputs {
            for part in frame.chunks(1_000) {
                if !input.is_starved() {
                    feed(input, part);
                    assert_eq!(input.next_frame(), Ok(None));
                }
            }
        }
        let starved = inputs.iter().filter(|input| input.is_starved()).count();
        assert!((180..200).contains(&starved), "{starved}");
        let held: usize = inputs.iter().map(held_bytes).sum();
        assert!(held < 200 * 2 * FREE_BYTES + (1 << 20), "{held}");
        // A starved connection proceeds once the others are dropped, and no memory stays claimed.
        let mut last = inputs.pop().expect("200");
        assert!(last.is_starved());
        drop(inputs);
        assert_eq!(last.next_frame(), Ok(None));
        assert!(!last.is_starved());
        feed(&mut last, &[7; 60_004]);
        assert_eq!(last.next_frame().unwrap().unwrap().len(), 60_000);
        last.release();
        assert_eq!(memory.claimed_bytes(), 0);
    }

    #[test]
    fn a_connection_that_gets_no_memory_reads_in_smaller_pieces() {
        let memory = MemoryBudget::new(100);
        let mut input = Input::new(1 << 20, memory);
        let frames = [0, 0, 0, 1, 7].repeat(50_000);
        for part in frames.chunks(2_000) {
            feed(&mut input, part);
            while input.next_frame().unwrap().is_some() {}
        }
        assert!(input.is_empty());
        assert_eq!(input.read_bytes, READ_BYTES_MIN);
    }

    #[test]
    fn an_idle_connection_gives_its_buffer_back() {
        let mut input = Input::new(1000, MemoryBudget::new(1 << 30));
        feed(&mut input, &[0, 0, 0, 1, 7]);
        assert_eq!(input.next_frame().unwrap().unwrap()[..], [7]);
        assert!(held_bytes(&input) > 0 && input.is_releasable());
        input.release();
        assert_eq!(held_bytes(&input), 0);
        assert!(!input.is_releasable());
    }

    #[test]
    fn half_a_frame_keeps_no_more_than_itself_for_long() {
        let mut input = Input::new(1000, MemoryBudget::new(1 << 30));
        feed(&mut input, &[0, 0, 0, 3, 7, 8]);
        assert_eq!(input.next_frame(), Ok(None));
        input.release();
        assert!(held_bytes(&input) <= 12, "{}", held_bytes(&input));
        feed(&mut input, &[9]);
        assert_eq!(input.next_frame().unwrap().unwrap()[..], [7, 8, 9]);
    }

    #[test]
    fn a_busy_connection_reads_into_the_same_memory() {
        let mut input = Input::new(1 << 20, MemoryBudget::new(1 << 30));
        let frames: Vec<u8> = [&[0, 0, 0x40, 0][..], &[1; 0x4000]].concat().repeat(16);
        // The buffer reaches its final size after the first rounds, and a partial frame does not
        // change that size.
        let mut held = Vec::new();
        for round in 0..40 {
            feed(&mut input, &frames[..frames.len() - round]);
            while input.next_frame().unwrap().is_some() {}
            feed(&mut input, &frames[frames.len() - round..]);
            while input.next_frame().unwrap().is_some() {}
            assert!(input.is_empty());
            input.buffer();
            held.push(input.small.capacity());
        }
        assert!(
            held[20..].iter().all(|bytes| *bytes == held[20]),
            "{held:?}"
        );
        assert!(held[20] <= 2 * READ_BYTES_MAX, "{held:?}");
    }

    #[test]
    fn a_large_frame_gets_the_buffer_of_the_last_one_when_that_is_free() {
        let memory = MemoryBudget::new(1 << 30);
        let mut input = Input::new(1 << 20, Arc::clone(&memory));
        let mut receive = |len: usize, byte: u8| {
            feed(&mut input, &(len as i32).to_be_bytes());
            assert_eq!(input.next_frame(), Ok(None));
            feed(&mut input, &vec![byte; len]);
            input.next_frame().unwrap().unwrap()
        };
        let first = receive(500_000, 1).as_ptr();
        let second = receive(400_000, 2);
        // The reusable buffer counts, and so does the frame until its request has released it.
        assert_eq!((second.as_ptr(), memory.claimed_bytes()), (first, 900_000));
        let third = receive(400_000, 3);
        assert!(second == vec![2; 400_000] && third == vec![3; 400_000]);
        assert!(input.is_releasable());
        input.release();
        assert_eq!(memory.claimed_bytes(), 400_000);
        input.release_last_frame();
        assert_eq!(memory.claimed_bytes(), 0);
    }

    proptest! {
        /// The same frames are produced however the stream is split into reads.
        #[test]
        fn frames_survive_any_segmentation(
            lens in prop::collection::vec(prop_oneof![1usize..300, 60_000usize..200_000], 1..8),
            cuts in prop::collection::vec(1usize..100_000, 1..40),
        ) {
            let mut stream = Vec::new();
            for (n, len) in lens.iter().enumerate() {
                stream.extend_from_slice(&(*len as i32).to_be_bytes());
                stream.extend(std::iter::repeat_n(n as u8, *len));
            }
            let mut input = Input::new(1 << 20, MemoryBudget::new(1 << 30));
            let mut frames = Vec::new();
            let (mut rest, mut cuts) = (&stream[..], cuts.iter().cycle());
            while !rest.is_empty() {
                let at = (*cuts.next().unwrap()).min(rest.len());
                let spare = { let b = input.buffer(); b.capacity() - b.len() };
                let (now, later) = rest.split_at(at.min(spare));
                input.buffer().put_slice(now);
                rest = later;
                while let Some(frame) = input.next_frame().unwrap() {
                    frames.push(frame);
                }
            }
            prop_assert_eq!(frames.len(), lens.len());
            for (n, (frame, len)) in frames.iter().zip(&lens).enumerate() {
                prop_assert_eq!(frame.len(), *len);
                prop_assert!(frame.iter().all(|&byte| byte == n as u8));
            }
            prop_assert!(input.is_empty());
        }
    }
}
