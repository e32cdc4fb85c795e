//! Character classes restricted to the characters of topic names: RE2/J's named classes, and case
//! folding.

/// A set of topic name characters, with one bit per ASCII code.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Set(pub(super) u128);

impl Set {
    pub(super) const NONE: Set = Set(0);
    const UPPER: Set = Set::range(b'A', b'Z');
    const LOWER: Set = Set::range(b'a', b'z');
    const LETTERS: Set = Set::UPPER.or(Set::LOWER);
    const DIGITS: Set = Set::range(b'0', b'9');
    const UNDERSCORE: Set = Set::one(b'_');
    const WORD: Set = Set::LETTERS.or(Set::DIGITS).or(Set::UNDERSCORE);
    const MARKS: Set = Set::UNDERSCORE.or(Set::range(b'-', b'.'));
    pub(super) const ALL: Set = Set::WORD.or(Set::MARKS);

    const fn range(first: u8, last: u8) -> Set {
        Set((u128::MAX >> (127 - last)) & (u128::MAX << first))
    }

    const fn one(byte: u8) -> Set {
        Set::range(byte, byte)
    }

    pub(super) const fn or(self, other: Set) -> Set {
        Set(self.0 | other.0)
    }

    fn not(self) -> Set {
        Set(Set::ALL.0 & !self.0)
    }

    pub(super) fn negated_if(self, negated: bool) -> Set {
        if negated { self.not() } else { self }
    }

    pub(super) fn has(self, byte: u8) -> bool {
        self.0 >> byte & 1 == 1
    }

    /// The characters from `first` to `last`, in both cases if `folds`.
    pub(super) fn of_chars(first: char, last: char, folds: bool) -> Set {
        let ascii = |char: char| u8::try_from(char).unwrap_or(0x7f).min(0x7f);
        let mut set = Set::NONE;
        if first.is_ascii() {
            set = Set(Set::range(ascii(first), ascii(last)).0 & Set::ALL.0);
        }
        if !folds {
            return set;
        }
        // The ASCII codes of upper and lower case letters differ by 32.
        let upper = set.0 & Set::UPPER.0;
        let lower = set.0 & Set::LOWER.0;
        set = Set(set.0 | upper << 32 | lower >> 32);
        // The long s and the Kelvin sign case-fold to ASCII letters.
        for (foreign, upper, lower) in [('\u{17f}', b'S', b's'), ('\u{212a}', b'K', b'k')] {
            if (first..=last).contains(&foreign) {
                set = set.or(Set::one(upper)).or(Set::one(lower));
            }
        }
        set
    }

    /// Returns the Unicode class `\p{name}`, or `None` if the name is unknown.
    pub(super) fn of_unicode(name: &str, folds: bool) -> Option<Set> {
        Some(match name {
            "Any" => Set::ALL,
            "L" | "Latin" => Set::LETTERS,
            "Lu" if folds => Set::LETTERS,
            // RE2/J folds only the letters that have a third form, such as K with the Kelvin sign.
            "Ll" if folds => Set::LOWER.or(Set::one(b'K')).or(Set::one(b'S')),
            "Lu" => Set::UPPER,
            "Ll" => Set::LOWER,
            "N" | "Nd" => Set::DIGITS,
            "P" => Set::MARKS,
            "Pc" => Set::UNDERSCORE,
            "Pd" => Set::one(b'-'),
            "Po" => Set::one(b'.'),
            "Common" => Set::DIGITS.or(Set::MARKS),
            _ if EMPTY_UNICODE_CLASSES
                .split_ascii_whitespace()
                .any(|known| known == name) =>
            {
                Set::NONE
            }
            _ => return None,
        })
    }

    /// Returns the POSIX class `[:name:]`, or `None` if the name is unknown.
    pub(super) fn of_posix(name: &str, folds: bool) -> Option<Set> {
        Some(match name {
            "alnum" => Set::LETTERS.or(Set::DIGITS),
            "alpha" => Set::LETTERS,
            "ascii" | "graph" | "print" => Set::ALL,
            "blank" | "cntrl" | "space" => Set::NONE,
            "digit" => Set::DIGITS,
            "lower" | "upper" if folds => Set::LETTERS,
            "lower" => Set::LOWER,
            "punct" => Set::MARKS,
            "upper" => Set::UPPER,
            "word" => Set::WORD,
            "xdigit" => Set::DIGITS
                .or(Set::range(b'A', b'F'))
                .or(Set::range(b'a', b'f')),
            _ => return None,
        })
    }

    /// The Perl classes `\d`, `\s` and `\w`, and their negations.
    pub(super) fn of_letter(letter: char) -> Option<Set> {
        let set = match letter.to_ascii_lowercase() {
            'd' => Set::DIGITS,
            's' => Set::NONE,
            'w' => Set::WORD,
            _ => return None,
        };
        Some(set.negated_if(letter.is_ascii_uppercase()))
    }
}

/// The Unicode categories and scripts known to RE2/J 1.8 that contain no topic name character.
const EMPTY_UNICODE_CLASSES: &str = "
    C Cc Cf Co Cs Lm Lo Lt M Mc Me Mn Nl No Pe Pf Pi Ps S Sc Sk Sm So Z Zl Zp Zs
    Arabic Armenian Avestan Balinese Bamum Batak Bengali Bopomofo Brahmi Braille Buginese Buhid
    Canadian_Aboriginal Carian Cham Cherokee Coptic Cuneiform Cypriot Cyrillic Deseret Devanagari
    Egyptian_Hieroglyphs Ethiopic Georgian Glagolitic Gothic Greek Gujarati Gurmukhi Han Hangul
    Hanunoo Hebrew Hiragana Imperial_Aramaic Inherited Inscriptional_Pahlavi Inscriptional_Parthian
    Javanese Kaithi Kannada Katakana Kayah_Li Kharoshthi Khmer Lao Lepcha Limbu Linear_B Lisu Lycian
    Lydian Malayalam Mandaic Meetei_Mayek Mongolian Myanmar New_Tai_Lue Nko Ogham Ol_Chiki
    Old_Italic Old_Persian Old_South_Arabian Old_Turkic Oriya Osmanya Phags_Pa Phoenician Rejang
    Runic Samaritan Saurashtra Shavian Sinhala Sundanese Syloti_Nagri Syriac Tagalog Tagbanwa Tai_Le
    Tai_Tham Tai_Viet Tamil Telugu Thaana Thai Tibetan Tifinagh Ugaritic Unknown Vai Yi";
