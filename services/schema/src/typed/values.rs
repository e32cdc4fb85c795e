//! The decoded values of one record. The buffers are reused, so decoding allocates nothing for a
//! value.

use std::cmp::Ordering;
use std::fmt::{Display, Write as _};

use crate::avro::PathError;
use crate::tree::Quoted;

/// A value. The numbers in the last four variants refer to [`Values`].
///
/// Every field is one 64-bit integer, so the compiler keeps a cell in two registers. With fields of
/// other types it copies cells through memory, and the processor stalls on each copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cell {
    Null,
    False,
    True,
    Integer(i64),
    /// The bits of an `f64`.
    Real(u64),
    Decimal(usize),
    /// The start and the end of the bytes.
    Bytes(Pair),
    /// The slot of the first member. The other members follow it.
    Struct(usize),
    /// The first and the last item of a list or a map.
    Items(Pair),
}

/// Two indexes of 32 bits each.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pair(u64);

impl Pair {
    #[inline]
    fn new(first: usize, second: usize) -> Pair {
        Pair((first as u64) << 32 | second as u64)
    }

    #[inline]
    fn first(self) -> usize {
        (self.0 >> 32) as usize
    }

    #[inline]
    fn second(self) -> usize {
        self.0 as u32 as usize
    }
}

impl Cell {
    pub const NO_ITEMS: Cell = Cell::Items(Pair(u64::MAX));

    #[inline]
    pub fn boolean(value: bool) -> Cell {
        if value { Cell::True } else { Cell::False }
    }

    #[inline]
    pub fn real(number: f64) -> Cell {
        Cell::Real(number.to_bits())
    }
}

/// What becomes of a single value that its type cannot hold.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Tolerance {
    /// The whole record is invalid.
    #[default]
    None,
    /// The cell is null, and the value is unmapped data.
    Null,
    /// Like `Null`, also for the numbers that stand for infinite dates and timestamps. A time may
    /// be outside the day, because the caller stores it as text.
    Portable,
}

#[derive(Default)]
pub struct Values {
    pub tolerance: Tolerance,
    /// An item takes one slot that refers to the next item, and then one slot, or two in a map.
    slots: Vec<Cell>,
    bytes: Vec<u8>,
    items: usize,
    /// The paths and JSON texts of the data for which the shape has no place, with true for
    /// the value of a cell that was set to null.
    unmapped: Vec<(String, String, bool)>,
    unmapped_bytes: usize,
    max_bytes: usize,
    sorted_keys: Vec<usize>,
}

impl Values {
    /// Prepares for a record. Its size limits the size of the decoded values.
    pub fn clear(&mut self, record_bytes: usize) {
        self.slots.clear();
        self.bytes.clear();
        self.unmapped.clear();
        self.items = 0;
        self.unmapped_bytes = 0;
        self.max_bytes = record_bytes + record_bytes.saturating_mul(256).clamp(4 << 20, 64 << 20);
    }

    pub fn size_bytes(&self) -> usize {
        self.slots.len() * size_of::<Cell>() + self.bytes.len() + self.unmapped_bytes
    }

    /// Returns the number of items in all lists and maps.
    pub fn item_count(&self) -> usize {
        self.items
    }

    #[inline]
    pub(crate) fn check_size(&self) -> Result<(), PathError> {
        if self.size_bytes() > self.max_bytes {
            return Err(format!("the decoded record has over {} bytes", self.max_bytes).into());
        }
        Ok(())
    }

    #[inline]
    pub fn get(&self, slot: usize) -> Cell {
        self.slots[slot]
    }

    #[inline]
    pub fn set(&mut self, slot: usize, cell: Cell) {
        self.slots[slot] = cell;
    }

    /// Returns a member of a struct. The members of null are null.
    #[inline]
    pub fn member(&self, of: Cell, index: usize) -> Cell {
        match of {
            Cell::Struct(first) => self.slots[first + index],
            _ => Cell::Null,
        }
    }

    /// Adds `count` null slots, and returns the first.
    #[inline]
    pub fn reserve(&mut self, count: usize) -> usize {
        let first = self.slots.len();
        self.slots.resize(first + count, Cell::Null);
        first
    }

    #[inline]
    pub fn put(&mut self, bytes: &[u8]) -> Cell {
        let start = self.bytes.len();
        self.bytes.extend_from_slice(bytes);
        Cell::Bytes(Pair::new(start, self.bytes.len()))
    }

    /// Returns the bytes of a string or a binary value, and nothing for other values.
    #[inline]
    pub fn bytes(&self, cell: Cell) -> &[u8] {
        match cell {
            Cell::Bytes(range) => &self.bytes[range.first()..range.second()],
            _ => &[],
        }
    }

    pub(crate) fn put_decimal(&mut self, unscaled: i128) -> Cell {
        self.bytes.extend(unscaled.to_le_bytes());
        Cell::Decimal(self.bytes.len() - 16)
    }

    /// Returns the unscaled value of a [`Cell::Decimal`].
    #[inline]
    pub fn decimal(&self, at: usize) -> i128 {
        let bytes = self.bytes[at..].first_chunk();
        bytes.map_or(0, |bytes| i128::from_le_bytes(*bytes))
    }

    /// Appends an item of `width` null slots to a list or a map, and returns the first of them.
    #[inline]
    pub fn append(&mut self, items: &mut Cell, width: usize) -> usize {
        self.items += 1;
        let slot = self.reserve(1 + width) + 1;
        self.link(items, slot);
        slot
    }

    #[inline]
    fn link(&mut self, items: &mut Cell, slot: usize) {
        self.slots[slot - 1] = Cell::Null;
        *items = match *items {
            Cell::Items(ends) if *items != Cell::NO_ITEMS => {
                self.slots[ends.second() - 1] = Cell::Struct(slot);
                Cell::Items(Pair::new(ends.first(), slot))
            }
            _ => Cell::Items(Pair::new(slot, slot)),
        };
    }

    /// Returns the first slot of each item of a list or a map.
    #[inline]
    pub fn items(&self, items: Cell) -> impl Iterator<Item = usize> {
        let first = match items {
            Cell::Items(ends) if items != Cell::NO_ITEMS => Some(ends.first()),
            _ => None,
        };
        std::iter::successors(first, |slot| match self.slots[slot - 1] {
            Cell::Struct(next) => Some(next),
            _ => None,
        })
    }

    /// Keeps only the last entry of each key, as Avro and Protobuf specify. SQL engines fail on a
    /// map that has a key twice.
    pub(crate) fn without_repeated_keys(&mut self, mut map: Cell) -> Cell {
        let mut slots = std::mem::take(&mut self.sorted_keys);
        slots.clear();
        slots.extend(self.items(map));
        let count = slots.len();
        slots.sort_unstable_by(|a, b| self.compare_keys(*a, *b).then(b.cmp(a)));
        slots.dedup_by(|a, b| self.compare_keys(*a, *b).is_eq());
        if slots.len() < count {
            slots.sort_unstable();
            map = Cell::NO_ITEMS;
            slots.iter().for_each(|slot| self.link(&mut map, *slot));
        }
        self.sorted_keys = slots;
        map
    }

    fn compare_keys(&self, a: usize, b: usize) -> Ordering {
        match (self.slots[a], self.slots[b]) {
            (Cell::Integer(a), Cell::Integer(b)) => a.cmp(&b),
            (Cell::False, Cell::True) => Ordering::Less,
            (Cell::True, Cell::False) => Ordering::Greater,
            (Cell::Decimal(a), Cell::Decimal(b)) => self.decimal(a).cmp(&self.decimal(b)),
            (a, b) => self.bytes(a).cmp(self.bytes(b)),
        }
    }

    /// Notes JSON text that the current value has no place for. `step` is a member's name.
    pub(crate) fn leave(&mut self, step: Option<&str>, json: String) {
        self.unmapped_bytes += json.len() + size_of::<(String, String)>();
        self.unmapped.push((String::new(), json, false));
        if let Some(step) = step {
            self.prefix_paths(self.unmapped.len() - 1, step);
        }
    }

    /// Runs `read` for a part of a value, and adds `step` to the paths of its error and of its
    /// unmapped data.
    #[inline]
    pub(crate) fn at<T>(
        &mut self,
        step: impl Display,
        read: impl FnOnce(&mut Values) -> Result<T, PathError>,
    ) -> Result<T, PathError> {
        let before = self.unmapped.len();
        let cell = read(self).map_err(|error| error.within(&step.to_string()))?;
        if self.unmapped.len() > before {
            self.prefix_paths(before, &step.to_string());
            self.check_size()?;
        }
        Ok(cell)
    }

    /// Runs `read` for a record's key or value, which `name` names in paths. If `read` returns no
    /// value, its unmapped data is dropped.
    #[inline]
    pub fn part<T, E>(
        &mut self,
        name: &str,
        read: impl FnOnce(&mut Values) -> Result<T, E>,
    ) -> Result<T, E> {
        let before = self.unmapped.len();
        let outcome = read(self);
        match outcome {
            Ok(_) if self.unmapped.len() > before => self.prefix_paths(before, name),
            Ok(_) => {}
            Err(_) => self.forget_unmapped(before),
        }
        outcome
    }

    #[cold]
    fn prefix_paths(&mut self, from: usize, step: &str) {
        let step = crate::truncated(step, 1_000);
        let step = format!("/{}", step.replace('~', "~0").replace('/', "~1"));
        for (path, ..) in &mut self.unmapped[from..] {
            // The caller then fails on the size, and the paths must not grow further before that.
            if self.unmapped_bytes > self.max_bytes {
                return;
            }
            self.unmapped_bytes += step.len();
            path.insert_str(0, &step);
        }
    }

    /// Returns the cell for a value that its type cannot hold, or else `error`.
    #[cold]
    pub(crate) fn unfit(&mut self, json: String, error: PathError) -> Result<Cell, PathError> {
        if self.tolerance == Tolerance::None {
            return Err(error);
        }
        self.unmapped_bytes += json.len() + size_of::<(String, String)>();
        self.unmapped.push((String::new(), json, true));
        self.check_size().map(|()| Cell::Null)
    }

    /// Returns the paths of the cells that are null because their values did not fit.
    pub fn unfit_paths(&self) -> impl Iterator<Item = &str> {
        self.unmapped.iter().filter(|it| it.2).map(|it| &it.0[..])
    }

    /// Whether the record's value has a property of this name that its schema does not declare.
    pub fn has_undeclared(&self, name: &str) -> bool {
        let mut names = self
            .unmapped
            .iter()
            .filter_map(|it| it.0.strip_prefix("/value/"));
        names.any(|it| it.replace("~1", "/").replace("~0", "~") == name)
    }

    pub fn retain_unmapped(&mut self, is_wanted: impl Fn(&str) -> bool) {
        self.unmapped.retain(|it| is_wanted(&it.0));
    }

    pub fn unmapped_count(&self) -> usize {
        self.unmapped.len()
    }

    pub fn forget_unmapped(&mut self, from: usize) {
        self.unmapped.truncate(from);
    }

    /// Returns the unmapped data as a JSON object whose names are JSON pointers, or null.
    pub fn put_unmapped(&mut self) -> Cell {
        if self.unmapped.is_empty() {
            return Cell::Null;
        }
        let mut text = String::new();
        for (path, json, _) in &self.unmapped {
            let mark = if text.is_empty() { '{' } else { ',' };
            let _ = write!(text, "{mark}{}:{json}", Quoted(path));
        }
        text.push('}');
        self.put(text.as_bytes())
    }
}
