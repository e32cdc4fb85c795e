//! Parses JAAS login configuration, `class flag name="value" ...;`, from the value of
//! `sasl.jaas.config` or from the sections of a file. Any token may be a password, so errors never
//! quote the input.

use std::collections::BTreeMap;
use std::iter::Peekable;
use std::str::Chars;

/// One login module entry.
#[derive(Clone, Default)]
pub struct Module {
    /// The class name without its package.
    pub class: String,
    pub options: BTreeMap<String, String>,
}

impl Module {
    /// Returns the entry as a value of `sasl.jaas.config`.
    pub fn to_line(&self) -> String {
        let quoted =
            |text: &str| format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\""));
        let options = self.options.iter();
        let options = options.map(|(name, value)| format!(" {}={}", quoted(name), quoted(value)));
        format!("{} required{};", self.class, String::from_iter(options))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0} is missing; the format of an entry is: CLASS required name=\"value\" ...;")]
pub struct Missing(&'static str);

#[derive(PartialEq)]
enum Token {
    Word(String),
    Sign(char),
}

const SIGNS: [char; 4] = ['=', ';', '{', '}'];

/// Parses the single entry of `sasl.jaas.config`.
pub fn line(text: &str) -> Result<Module, Missing> {
    let mut tokens = Tokens::of(text)?;
    let module = tokens.module()?;
    match tokens.0.next() {
        None => Ok(module),
        Some(_) => Err(Missing("the end of the value after the first semicolon")),
    }
}

/// Parses a JAAS file. Returns the entries by section name.
pub fn file(text: &str) -> Result<BTreeMap<String, Vec<Module>>, Missing> {
    let mut tokens = Tokens::of(text)?;
    let mut sections = BTreeMap::new();
    while tokens.0.peek().is_some() {
        let name = tokens.word("the name of a section")?;
        if !tokens.consume('{') {
            return Err(Missing("a { after the name of a section"));
        }
        let mut modules = Vec::new();
        while !tokens.consume('}') {
            modules.push(tokens.module()?);
        }
        tokens.consume(';');
        sections.insert(name, modules);
    }
    Ok(sections)
}

struct Tokens(Peekable<std::vec::IntoIter<Token>>);

impl Tokens {
    fn of(text: &str) -> Result<Tokens, Missing> {
        let mut tokens = Vec::new();
        let mut rest = text.trim_start();
        while let Some(first) = rest.chars().next() {
            rest = if rest.starts_with("//") {
                rest.split_once(['\n', '\r']).map_or("", |(_, rest)| rest)
            } else if let Some(comment) = rest.strip_prefix("/*") {
                comment
                    .split_once("*/")
                    .ok_or(Missing("the end of a comment"))?
                    .1
            } else if SIGNS.contains(&first) {
                tokens.push(Token::Sign(first));
                &rest[1..]
            } else if first == '"' || first == '\'' {
                let mut chars = rest[1..].chars();
                let word = quoted(&mut chars, first).ok_or(Missing("a closing quote"))?;
                tokens.push(Token::Word(word));
                chars.as_str()
            } else {
                let end = rest.find(|one: char| one.is_whitespace() || SIGNS.contains(&one));
                let (word, rest) = rest.split_at(end.unwrap_or(rest.len()));
                tokens.push(Token::Word(word.to_owned()));
                rest
            };
            rest = rest.trim_start();
        }
        Ok(Tokens(tokens.into_iter().peekable()))
    }

    fn consume(&mut self, sign: char) -> bool {
        self.0.next_if_eq(&Token::Sign(sign)).is_some()
    }

    fn word(&mut self, what: &'static str) -> Result<String, Missing> {
        match self.0.next() {
            Some(Token::Word(word)) => Ok(word),
            _ => Err(Missing(what)),
        }
    }

    fn module(&mut self) -> Result<Module, Missing> {
        const FLAG: &str = "the word required after the class";
        let class = simple_name(&self.word("the class of a login module")?).to_owned();
        let flag = self.word(FLAG)?.to_ascii_lowercase();
        if !["required", "requisite", "sufficient", "optional"].contains(&&*flag) {
            return Err(Missing(FLAG));
        }
        let mut options = BTreeMap::new();
        while !self.consume(';') {
            let name = self.word("the semicolon at the end")?;
            if !self.consume('=') {
                return Err(Missing("an = after the name of an option"));
            }
            options.insert(name, self.word("the value of an option")?);
        }
        Ok(Module { class, options })
    }
}

/// Returns a Java class name without its package.
pub fn simple_name(class: &str) -> &str {
    class.rsplit('.').next().unwrap_or(class)
}

fn quoted(chars: &mut Chars<'_>, quote: char) -> Option<String> {
    let mut word = String::new();
    loop {
        match chars.next()? {
            '\\' => word.push(escaped(chars)?),
            one if one == quote => return Some(word),
            one => word.push(one),
        }
    }
}

/// Decodes an escape sequence as Java does. Otherwise a password with a backslash would differ
/// between the broker and a Java client.
fn escaped(chars: &mut Chars<'_>) -> Option<char> {
    let rest = chars.as_str();
    if rest.starts_with(|one: char| one.is_digit(8)) {
        let octal = |len| Some((len, u8::from_str_radix(rest.get(..len)?, 8).ok()?));
        let (len, code) = (1..=3).rev().find_map(octal)?;
        *chars = rest[len..].chars();
        return Some(code.into());
    }
    Some(match chars.next()? {
        'a' => '\x07',
        'b' => '\x08',
        'f' => '\x0c',
        'n' => '\n',
        'r' => '\r',
        't' => '\t',
        'v' => '\x0b',
        other => other,
    })
}
