//! Translates RE2 syntax, as parsed by Kafka's RE2/J, to a small subset that has the same meaning
//! in `regex-automata`.
//!
//! Topic names use only 65 characters, so a character class is reduced to the ones among them that
//! it contains. This keeps expressions small and fast, and needs no Unicode tables. Match
//! preference (longest or first) is ignored, because only whole names are matched.

mod set;

use std::collections::BTreeSet;
use std::fmt::Write as _;

use set::Set;

/// The maximum count in a repetition.
const REPEAT_MAX: u32 = 1_000;

/// The reason why a pattern is not valid RE2.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub(super) struct NotRe2(&'static str);

const NO_CLASS: NotRe2 = NotRe2("unknown character class");
const NO_ESCAPE: NotRe2 = NotRe2("invalid escape sequence");
const NO_GROUP: NotRe2 = NotRe2("unknown group syntax (lookaround is not supported)");
const OPEN_CLASS: NotRe2 = NotRe2("missing closing ]");

/// Translates `pattern` to an equivalent expression that is matched without Unicode support.
pub(super) fn translated(pattern: &str) -> Result<String, NotRe2> {
    let mut reader = Reader {
        rest: pattern,
        out: String::with_capacity(pattern.len()),
        folds: false,
        groups: Vec::new(),
        names: BTreeSet::new(),
        repeatable: false,
        named_until: pattern
            .rfind(":]")
            .map_or(pattern.len(), |at| pattern.len() - at),
    };
    let mut was_repetition = false;
    while let Some(next) = reader.next() {
        let is_repetition = reader.item(next, was_repetition)?;
        was_repetition = is_repetition;
    }
    if reader.groups.is_empty() {
        Ok(reader.out)
    } else {
        Err(NotRe2("missing closing )"))
    }
}

struct Reader<'p> {
    rest: &'p str,
    out: String,
    /// Matching is case-insensitive.
    folds: bool,
    /// The value of `folds` before each open group.
    groups: Vec<bool>,
    names: BTreeSet<&'p str>,
    /// The preceding item can take a repetition operator.
    repeatable: bool,
    /// The length of the pattern's suffix that starts at the last `:]`. No named class can start
    /// within it.
    named_until: usize,
}

impl<'p> Reader<'p> {
    fn next(&mut self) -> Option<char> {
        let mut chars = self.rest.chars();
        let next = chars.next();
        self.rest = chars.as_str();
        next
    }

    fn skip(&mut self, prefix: &str) -> bool {
        let rest = self.rest.strip_prefix(prefix);
        self.rest = rest.unwrap_or(self.rest);
        rest.is_some()
    }

    fn until(&mut self, end: &str) -> Option<&'p str> {
        let (inner, rest) = self.rest.split_once(end)?;
        self.rest = rest;
        Some(inner)
    }

    /// Translates the item that starts with `next`. Returns true if it was a repetition.
    fn item(&mut self, next: char, was_repetition: bool) -> Result<bool, NotRe2> {
        match next {
            '(' => self.open()?,
            ')' => {
                self.folds = self.groups.pop().ok_or(NotRe2("unexpected )"))?;
                self.put(")");
            }
            '|' => {
                self.out.push('|');
                self.repeatable = false;
            }
            '*' | '+' | '?' => return self.repeat(&next.to_string(), was_repetition),
            '{' => {
                if let Some(counts) = self.counts()? {
                    return self.repeat(&counts, was_repetition);
                }
                self.put_set(Set::NONE);
                // RE2/J does not allow a repetition operator after a literal brace.
                return Ok(true);
            }
            '[' => {
                let set = self.class()?;
                self.put_set(set);
            }
            '.' => self.put_set(Set::ALL),
            '^' => self.put(r"\A"),
            '$' => self.put(r"\z"),
            '\\' => self.escaped()?,
            other => self.put_set(Set::of_chars(other, other, self.folds)),
        }
        Ok(false)
    }

    fn put(&mut self, what: &str) {
        self.out.push_str(what);
        self.repeatable = true;
    }

    fn put_set(&mut self, set: Set) {
        match set {
            Set::NONE => self.put("[^\\x00-\\xff]"),
            Set::ALL => self.put("."),
            Set(bits) if bits.count_ones() == 1 => self.put(&format!("\\x{:02x}", bits.ilog2())),
            _ => {
                self.out.push('[');
                let mut from = 0;
                while let Some(first) = (from..128).find(|byte| set.has(*byte)) {
                    let end = (first..128).find(|byte| !set.has(*byte)).unwrap_or(128);
                    let _ = write!(self.out, "\\x{first:02x}-\\x{:02x}", end - 1);
                    from = end;
                }
                self.put("]");
            }
        }
    }

    fn repeat(&mut self, how: &str, was_repetition: bool) -> Result<bool, NotRe2> {
        if was_repetition || !self.repeatable {
            return Err(NotRe2(
                "a repetition operator has no operand, or follows another repetition",
            ));
        }
        // A non-greedy repetition matches the same whole names, so the `?` is dropped.
        self.skip("?");
        self.put(how);
        Ok(true)
    }

    /// Parses `{2}`, `{2,}` or `{2,3}` after the opening brace. Returns `None` for anything else,
    /// which makes the brace a literal.
    fn counts(&mut self) -> Result<Option<String>, NotRe2> {
        // Scan only digits and commas, to stay linear: the pattern may consist entirely of braces.
        let is_count = |byte: &u8| byte.is_ascii_digit() || *byte == b',';
        let len = self.rest.bytes().take_while(is_count).count();
        let (inner, rest) = self.rest.split_at(len);
        let Some(rest) = rest.strip_prefix('}') else {
            return Ok(None);
        };
        let (least, most) = inner.split_once(',').unwrap_or((inner, inner));
        let is_number = |text: &str| {
            let has_zero = text.len() > 1 && text.starts_with('0');
            !has_zero && text.bytes().all(|byte| byte.is_ascii_digit())
        };
        if least.is_empty() || !is_number(least) || !is_number(most) {
            return Ok(None);
        }
        let count = |text: &str| {
            let count: Option<u32> = text.parse().ok();
            count.filter(|count| *count <= REPEAT_MAX)
        };
        let is_right = match (count(least), most) {
            (least, "") => least.is_some(),
            (least, most) => least.is_some() && least <= count(most),
        };
        if !is_right {
            return Err(NotRe2("invalid repeat count: the maximum is 1000"));
        }
        self.rest = rest;
        Ok(Some(format!("{{{inner}}}")))
    }

    /// Translates the start of a group, or flags that apply to the rest of the current group.
    fn open(&mut self) -> Result<(), NotRe2> {
        let outside = self.folds;
        if self.skip("?P<") || self.skip("?<") {
            let name = self.until(">").ok_or(NO_GROUP)?;
            let is_word = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'_';
            if name.is_empty() || !name.bytes().all(is_word) || !self.names.insert(name) {
                return Err(NotRe2("invalid or duplicate group name"));
            }
        } else if self.skip("?") && !self.flags()? {
            return Ok(());
        }
        self.groups.push(outside);
        self.out.push_str("(?:");
        self.repeatable = false;
        Ok(())
    }

    /// Parses flags such as `i-ms:` or `i-ms)`. Returns true if they open a group.
    fn flags(&mut self) -> Result<bool, NotRe2> {
        let mut to = true;
        let mut is_complete = true;
        loop {
            match self.next() {
                Some('i') => self.folds = to,
                // These flags affect only line handling and match preference.
                Some('m' | 's' | 'U') => {}
                Some('-') if to => {
                    to = false;
                    is_complete = false;
                    continue;
                }
                Some(end @ (':' | ')')) if is_complete => return Ok(end == ':'),
                _ => return Err(NO_GROUP),
            }
            is_complete = true;
        }
    }

    /// Translates an escape sequence outside a character class, after the backslash.
    fn escaped(&mut self) -> Result<(), NotRe2> {
        if self.skip("Q") {
            let quoted = self
                .until(r"\E")
                .unwrap_or_else(|| std::mem::take(&mut self.rest));
            for char in quoted.chars() {
                self.put_set(Set::of_chars(char, char, self.folds));
            }
            return Ok(());
        }
        for (letter, same) in [("A", r"\A"), ("b", r"\b"), ("B", r"\B"), ("z", r"\z")] {
            if self.skip(letter) {
                self.put(same);
                return Ok(());
            }
        }
        let set = match self.escaped_class()? {
            Some(set) => set,
            None => {
                let char = self.escaped_char()?;
                Set::of_chars(char, char, self.folds)
            }
        };
        self.put_set(set);
        Ok(())
    }

    /// Parses a class such as `d`, `pL` or `p{Greek}` after a backslash.
    fn escaped_class(&mut self) -> Result<Option<Set>, NotRe2> {
        let before = self.rest;
        let Some(letter) = self.next() else {
            return Err(NotRe2("trailing backslash"));
        };
        if let Some(set) = Set::of_letter(letter) {
            return Ok(Some(set));
        }
        if !matches!(letter, 'p' | 'P') {
            self.rest = before;
            return Ok(None);
        }
        let name = if self.skip("{") {
            self.until("}").ok_or(NO_CLASS)?
        } else {
            let name = self.rest;
            let len = self.next().map_or(0, char::len_utf8);
            name.get(..len).unwrap_or_default()
        };
        let (name, is_not) = match name.strip_prefix('^') {
            Some(name) => (name, true),
            None => (name, false),
        };
        let set = Set::of_unicode(name, self.folds).ok_or(NO_CLASS)?;
        Ok(Some(set.negated_if((letter == 'P') != is_not)))
    }

    /// Parses an escaped character after a backslash.
    fn escaped_char(&mut self) -> Result<char, NotRe2> {
        let is_octal = |char: &char| ('0'..='7').contains(char);
        let digits = self.rest.chars().take(3).take_while(is_octal).count();
        // A single non-zero digit would be a backreference.
        if digits > 1 || self.rest.starts_with('0') {
            return self.number(digits, 8);
        }
        match self.next() {
            Some('a') => Ok('\x07'),
            Some('f') => Ok('\x0c'),
            Some('n') => Ok('\n'),
            Some('r') => Ok('\r'),
            Some('t') => Ok('\t'),
            Some('v') => Ok('\x0b'),
            Some('x') if self.skip("{") => {
                let len = self.rest.find('}').ok_or(NO_ESCAPE)?;
                let char = self.number(len, 16);
                self.skip("}");
                char
            }
            Some('x') => self.number(2, 16),
            Some(other) if !other.is_ascii_alphanumeric() => Ok(other),
            _ => Err(NO_ESCAPE),
        }
    }

    fn number(&mut self, len: usize, radix: u32) -> Result<char, NotRe2> {
        let (digits, rest) = self.rest.split_at_checked(len).ok_or(NO_ESCAPE)?;
        self.rest = rest;
        let is_number = digits.chars().all(|char| char.is_digit(radix));
        let code = u32::from_str_radix(digits, radix);
        let code = code.ok().filter(|_| is_number).ok_or(NO_ESCAPE)?;
        char::from_u32(code).ok_or(NO_ESCAPE)
    }

    /// Parses a character class after its opening bracket.
    fn class(&mut self) -> Result<Set, NotRe2> {
        let is_not = self.skip("^");
        let mut set = Set::NONE;
        let mut is_first = true;
        while is_first || !self.skip("]") {
            is_first = false;
            set = set.or(self.part_of_class()?);
        }
        Ok(set.negated_if(is_not))
    }

    fn part_of_class(&mut self) -> Result<Set, NotRe2> {
        if self.rest.len() > self.named_until
            && self.rest.starts_with("[:")
            && let Some((name, rest)) = self.rest.get(1..).and_then(|rest| rest.split_once(":]"))
        {
            self.rest = rest;
            // `[:]` is a named class with no name, which is an error.
            let name = name.strip_prefix(':').ok_or(NO_CLASS)?;
            let plain = name.strip_prefix('^');
            let set = Set::of_posix(plain.unwrap_or(name), self.folds).ok_or(NO_CLASS)?;
            return Ok(set.negated_if(plain.is_some()));
        }
        let before = self.rest;
        if self.skip("\\")
            && let Some(set) = self.escaped_class()?
        {
            return Ok(set);
        }
        self.rest = before;
        let first = self.char_of_class()?;
        let mut last = first;
        if self.rest.starts_with('-') && !self.rest.starts_with("-]") {
            self.skip("-");
            last = self.char_of_class()?;
        }
        if last < first {
            return Err(NotRe2("a character range ends before it begins"));
        }
        Ok(Set::of_chars(first, last, self.folds))
    }

    fn char_of_class(&mut self) -> Result<char, NotRe2> {
        match self.next() {
            Some('\\') => self.escaped_char(),
            other => other.ok_or(OPEN_CLASS),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::regex::compile;

    const LOWER: &str = "abcdefghijklmnopqrstuvwxyz";

    /// Returns the words that an expression matches, in the format of the test data file.
    fn told(pattern: &str, words: &[&str]) -> String {
        let Ok(regex) = compile(pattern) else {
            return "refused".to_owned();
        };
        let matches = |name: &&str| regex.is_match(name);
        let upper = LOWER.to_ascii_uppercase();
        let legal = format!("{upper}{LOWER}0123456789._-");
        let chars = legal.split("").filter(|char| !char.is_empty());
        let chars: String = chars.filter(matches).collect();
        let chars = chars.replace(&upper, "A-Z").replace(LOWER, "a-z");
        let chars = (!chars.is_empty()).then(|| format!("[{chars}]"));
        let words = words.iter().copied().filter(matches).map(str::to_owned);
        let all: Vec<String> = chars.into_iter().chain(words).collect();
        match all.is_empty() {
            true => "nothing".to_owned(),
            false => all.join(" "),
        }
    }

    #[test]
    fn expressions_are_read_as_kafka_reads_them() {
        let words = [
            "ab",
            "aB",
            "orders-eu",
            "orders-1",
            "a.b",
            "a-b",
            "a_b",
            "__consumer_offsets",
            "aaa",
            "abcabc",
            "Orders.EU-2",
            "x00",
            "101",
        ];
        let lines = include_str!("re2j.txt").lines();
        let lines = lines.filter(|line| !line.starts_with("# "));
        let wrong = lines.filter_map(|line| {
            let (pattern, said) = line.split_once('\t')?;
            let seen = told(pattern, &words);
            (seen != said).then(|| format!("{pattern}: {seen}, but {said}"))
        });
        let wrong: Vec<String> = wrong.collect();
        assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    }
}
