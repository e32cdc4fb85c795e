//! Maps a Kerberos principal to a user name, by `sasl.kerberos.principal.to.local.rules`.

use std::sync::LazyLock;

use crate::java_regex::Pattern;

static RULE: LazyLock<regex::Regex> = LazyLock::new(|| {
    let rule = r"(?x) ^ RULE: \[ (?<count>[0-9]+) : (?<format>[^\]]*) \]
        (?: \( (?<filter>[^)]*) \) )?
        (?: s/ (?<from>[^/]*) / (?<to>[^/]*) / (?<all>g)? )? /? (?<case>[LU])? $";
    regex::Regex::new(rule).expect("a constant pattern")
});
static PARAMETER: LazyLock<regex::Regex> =
    LazyLock::new(|| regex::Regex::new(r"\$([0-9]*)").expect("a constant pattern"));

/// The first rule that applies to a principal gives its name.
#[derive(Debug)]
pub struct ShortNames(Vec<Option<Rule>>);

/// A rule other than `DEFAULT`.
#[derive(Debug)]
struct Rule {
    components: usize,
    /// A text in which `$0` stands for the realm, and `$1` and `$2` for the components.
    format: String,
    filter: Option<Pattern>,
    /// A pattern, its replacement, and how many of its matches are replaced.
    substitution: Option<(Pattern, String, usize)>,
    case: fn(&str) -> String,
}

impl ShortNames {
    pub fn parse(rules: &[String]) -> Result<ShortNames, String> {
        let rule = |text: &String| (text != "DEFAULT").then(|| Rule::parse(text)).transpose();
        rules
            .iter()
            .map(rule)
            .collect::<Result<_, _>>()
            .map(ShortNames)
    }

    /// Returns `None` if no rule applies, or if the first that applies gives no simple name.
    pub fn of(&self, principal: &str, default_realm: Option<&str>) -> Option<String> {
        let (name, realm) = principal.split_once('@')?;
        let parts = Vec::from_iter([realm].into_iter().chain(name.split('/')));
        if parts.len() > 3 || realm.contains(['/', '@']) {
            return None;
        }
        for rule in &self.0 {
            let name = match rule {
                None => (Some(realm) == default_realm).then(|| parts[1].to_owned()),
                // If a rule cannot be evaluated, a later one must not give another name.
                Some(rule) => rule.apply(&parts).ok()?,
            };
            if let Some(name) = name {
                return Some(name).filter(|name| !name.contains(['/', '@']));
            }
        }
        None
    }
}

impl Rule {
    fn parse(text: &str) -> Result<Rule, String> {
        let form = || format!("'{text}' is neither DEFAULT nor RULE:[n:format](regex)s/from/to/");
        let found = RULE.captures(text).ok_or_else(form)?;
        let part = |name| found.name(name).map(|part| part.as_str());
        let components = found["count"].parse().map_err(|_| form())?;
        let is_known = |index: &str| index.parse().is_ok_and(|at: usize| at <= components);
        let mut parameters = PARAMETER.captures_iter(&found["format"]);
        if !parameters.all(|parameter| is_known(&parameter[1])) {
            return Err(format!("'{text}' may only use $0 to ${components}"));
        }
        let count = part("all").map_or(1, |_| usize::MAX);
        let from = part("from").map(Pattern::new).transpose()?;
        Ok(Rule {
            components,
            format: found["format"].to_owned(),
            filter: part("filter").map(Pattern::new).transpose()?,
            substitution: from.map(|from| (from, found["to"].to_owned(), count)),
            case: match part("case") {
                Some("L") => str::to_lowercase,
                Some(_) => str::to_uppercase,
                None => str::to_owned,
            },
        })
    }

    fn apply(&self, parts: &[&str]) -> Result<Option<String>, Box<fancy_regex::Error>> {
        if parts.len() - 1 != self.components {
            return Ok(None);
        }
        let part = |parameter: &regex::Captures<'_>| parts[parameter[1].parse().unwrap_or(0)];
        let base = PARAMETER.replace_all(&self.format, part);
        if let Some(filter) = &self.filter
            && !filter.matches_whole(&base)?
        {
            return Ok(None);
        }
        let name = match &self.substitution {
            Some((from, to, count)) => from.replace(&base, to, *count)?,
            None => base.into_owned(),
        };
        Ok(Some((self.case)(&name)))
    }
}
