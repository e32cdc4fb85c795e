//! Properties in open, closed and partially open content models, `required`, and dependencies.

use std::collections::BTreeSet;

use super::{At, Case, Comparison, Reasons, Types, clipped, pattern};

const ADDED_NOT_COVERED: &str = "PROPERTY_ADDED_NOT_COVERED_BY_PARTIALLY_OPEN_CONTENT_MODEL";
const REMOVED_NOT_COVERED: &str = "PROPERTY_REMOVED_NOT_COVERED_BY_PARTIALLY_OPEN_CONTENT_MODEL";

impl<'a> Comparison<'a> {
    pub(super) fn objects(&self, case: &Case<'a>, reader: At<'a>) -> Reasons {
        let all = case.all.iter().chain([&reader]);
        let names: BTreeSet<_> = all
            .flat_map(|one| one.map("properties"))
            .map(|one| one.0)
            .collect();
        let names = names.into_iter().take_while(|_| self.spend(1));
        let named: Reasons = names
            .map(|name| self.named(case, reader, name).under(name))
            .collect();
        named
            .and(self.required(case, reader))
            .and(self.unnamed(case, reader).under("*"))
            .and(self.dependent_names(case, reader))
            .and(self.dependent_schemas(case, reader))
            .and(self.property_names(case, reader))
    }

    /// Returns the writer's schemas that definitely apply to a property.
    pub(super) fn property(&self, case: &Case<'a>, name: &str) -> Vec<At<'a>> {
        let mut found = Vec::new();
        for writer in case.all.iter().take_while(|_| self.spend(1)) {
            let named = writer.named("properties", name);
            let mut additional = named.is_none();
            found.extend(named);
            for (pattern, schema) in writer.map("patternProperties") {
                let matches = self.matches(pattern, name);
                additional &= matches == Some(false);
                found.extend((matches == Some(true)).then_some(schema));
            }
            found.extend(writer.one("additionalProperties").filter(|_| additional));
        }
        found
    }

    fn never_has(&self, case: &Case<'a>, name: &str) -> bool {
        self.case(self.property(case, name)).types.is_empty()
    }

    /// Compares a property that one or both sides name.
    fn named(&self, case: &Case<'a>, reader: At<'a>, name: &str) -> Reasons {
        let written = self.property(case, name);
        let wanted = reader.named("properties", name);
        let mut reasons = wanted
            .map(|wanted| self.compare(&written, wanted))
            .unwrap_or_default();
        let mut rest = reader
            .one("additionalProperties")
            .filter(|_| wanted.is_none());
        for (pattern, schema) in reader.map("patternProperties") {
            let matches = self.matches(pattern, name);
            rest = rest.filter(|_| matches != Some(true));
            if matches != Some(false) && self.spend(case.all.len()) {
                // This holds even if the pattern cannot be evaluated: if it matches for the reader,
                // it also matched for the writer.
                let written = [written.clone(), case.named("patternProperties", pattern)].concat();
                reasons = reasons.and(self.compare(&written, schema));
            }
        }
        reasons = reasons.and(
            rest.map(|rest| self.compare(&written, rest))
                .unwrap_or_default(),
        );
        if reasons.is_empty() || (wanted.is_some() && !case.named("properties", name).is_empty()) {
            reasons
        } else if self.overlooks_unnamed() {
            Reasons::NONE
        } else if rest.is_some_and(At::accepts_nothing) {
            let why =
                "the writer has this property, and the reader allows none that it does not name";
            Reasons::new("PROPERTY_REMOVED_FROM_CLOSED_CONTENT_MODEL", why)
        } else if wanted.is_none() {
            reasons.summed_up(REMOVED_NOT_COVERED, "only the writer names this property")
        } else if written.iter().all(|one| one.accepts_anything()) {
            let why = "only the reader names this property, and the writer allows any value \
                       for it, as it lacks \"additionalProperties\": false";
            Reasons::new("PROPERTY_ADDED_TO_OPEN_CONTENT_MODEL", why)
        } else {
            reasons.summed_up(ADDED_NOT_COVERED, "only the reader names this property")
        }
    }

    /// Compares the properties that neither side names.
    fn unnamed(&self, case: &Case<'a>, reader: At<'a>) -> Reasons {
        let patterns = reader.map("patternProperties").map(|(text, wanted)| {
            let written = case.named("patternProperties", text);
            if !written.is_empty() {
                return self.compare(&written, wanted);
            } else if self.overlooks_unnamed() {
                return Reasons::NONE;
            }
            let apart = |other: &str| {
                !self.spend(text.len() / 64) || pattern::exclude_each_other(text, other)
            };
            let what = format!(
                "only the reader has the pattern {} for property names",
                clipped(text)
            );
            self.others(case, wanted, &apart)
                .summed_up("ADDITIONAL_PROPERTIES_NARROWED", what)
        });
        let reasons: Reasons = patterns.collect();
        let Some(wanted) = reader.one("additionalProperties") else {
            return reasons;
        };
        let rest = self.others(case, wanted, &|text| {
            reader.named("patternProperties", text).is_some()
        });
        let open = case.all.iter().all(|one| {
            one.one("additionalProperties")
                .is_none_or(At::accepts_anything)
        });
        let what = "the writer allows properties that it does not name";
        reasons.and(match (wanted.accepts_nothing(), open) {
            (true, _) | (_, true) if self.overlooks_unnamed() => Reasons::NONE,
            (true, _) => rest.summed_up("ADDITIONAL_PROPERTIES_REMOVED", what),
            (false, true) => rest.summed_up("ADDITIONAL_PROPERTIES_NARROWED", what),
            (false, false) => rest,
        })
    }

    /// Checks that one of the writer's schemas constrains all of its unnamed properties to
    /// `wanted`, except for those of the patterns for which `apart` is true.
    fn others(&self, case: &Case<'a>, wanted: At<'a>, apart: &dyn Fn(&str) -> bool) -> Reasons {
        let each = case.all.iter().filter_map(|writer| {
            let rest = writer.one("additionalProperties")?;
            let patterns = writer
                .map("patternProperties")
                .take_while(|one| self.spend(1 + one.0.len() / 64));
            let written = patterns
                .filter(|one| !apart(one.0))
                .map(|one| one.1)
                .chain([rest]);
            Some(
                written
                    .map(|one| self.compare(&[one], wanted))
                    .collect::<Reasons>(),
            )
        });
        each.min_by_key(|reasons| reasons.0.len())
            .unwrap_or_else(|| self.compare(&[], wanted))
    }

    fn required(&self, case: &Case<'a>, reader: At<'a>) -> Reasons {
        let written = case.required();
        let has_default = |name: &str| {
            let schemas = self
                .conjuncts(reader)
                .into_iter()
                .filter_map(|one| one.named("properties", name));
            !self.strict.get()
                && schemas
                    .flat_map(|one| self.conjuncts(one))
                    .any(|one| one.node().has_default)
        };
        let missing = reader
            .checks()
            .required
            .iter()
            .filter(|name| !written.contains(name.as_str()) && !has_default(name));
        let reasons = missing.map(|name| {
            let known = !case.named("properties", name).is_empty();
            let rule = if known
                || self
                    .property(case, name)
                    .into_iter()
                    .all(At::accepts_anything)
            {
                "REQUIRED_ATTRIBUTE_ADDED"
            } else {
                "REQUIRED_PROPERTY_ADDED_TO_UNOPEN_CONTENT_MODEL"
            };
            Reasons::new(
                rule,
                "the reader requires this property without a default, and the writer may omit it",
            )
            .under(name)
        });
        reasons.collect()
    }

    fn dependent_names(&self, case: &Case<'a>, reader: At<'a>) -> Reasons {
        let required = case.required();
        let reasons = reader.checks().needs.iter().filter_map(|(name, wanted)| {
            let written: BTreeSet<_> = case
                .all
                .iter()
                .filter_map(|one| one.checks().needs.get(name))
                .flatten()
                .collect();
            let there = |other: &String| {
                other == name || written.contains(other) || required.contains(other.as_str())
            };
            let missing = wanted
                .iter()
                .find(|other| !there(other))
                .filter(|_| !self.never_has(case, name))?;
            let rule = match written.iter().all(|other| wanted.contains(*other)) {
                _ if written.is_empty() => "DEPENDENCY_ARRAY_ADDED",
                true => "DEPENDENCY_ARRAY_EXTENDED",
                false => "DEPENDENCY_ARRAY_CHANGED",
            };
            let why = format!(
                "with this property the reader also requires {}, the writer does not",
                clipped(missing)
            );
            Some(Reasons::new(rule, why).under(name))
        });
        reasons.collect()
    }

    fn dependent_schemas(&self, case: &Case<'a>, reader: At<'a>) -> Reasons {
        let possible = reader
            .map("dependentSchemas")
            .filter(|(name, _)| !self.never_has(case, name));
        let reasons = possible.map(|(name, wanted)| {
            let written = case.named("dependentSchemas", name);
            let reasons = self.fits(&self.both(case, written.iter().copied()), wanted);
            if !written.is_empty() {
                return reasons;
            }
            let what = "only the reader has a dependent schema for this property";
            reasons
                .summed_up("DEPENDENCY_SCHEMA_ADDED", what)
                .under(name)
        });
        reasons.collect()
    }

    fn property_names(&self, case: &Case<'a>, reader: At<'a>) -> Reasons {
        let Some(wanted) = reader.one("propertyNames") else {
            return Reasons::NONE;
        };
        let written = self.case(case.all.iter().filter_map(|one| one.one("propertyNames")));
        let what = "the reader's propertyNames does not follow from the writer's";
        self.fits(&written.only(Types::STRING), wanted)
            .summed_up("PROPERTY_NAMES_NARROWED", what)
    }
}
