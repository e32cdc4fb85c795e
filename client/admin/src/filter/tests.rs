//! Tests of both notations of a filter.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;

fn order() -> Record {
    let value = r#"{"id": 9007199254740993, "Status": "Paid", "amount": 12.50, "note": null,
        "city": "K\u00f6ln", "day": "2026-03-01", "zip": "007",
        "items": [{"sku": "a b", "count": 2}, {"sku": "c", "count": 10}]}"#;
    Record {
        headers: vec![(b"trace.id".into(), Some(b"AB-1".into()))],
        ..Record::new(Some(b"Order-7".into()), Some(value.into()))
    }
}

#[test]
fn terms_select_by_field_header_key_and_text() {
    let passes =
        |text: &str, matches_case| Filter::parse(text, matches_case).unwrap().passes(&order());
    for text in [
        "",
        "paid ab-1",
        "KÖLN",
        "status=paid",
        "value.status~AI",
        "amount=12.5",
        "amount>9 amount<=12.5",
        "id=9007199254740993",
        "items.count>=10",
        "items.sku=\"A B\"",
        "note=null",
        "missing!=1",
        "key=order-7",
        "header.trace.id~ab",
        "day>2026-02-28",
        "zip=007",
    ] {
        assert!(passes(text, false), "{text}");
    }
    for text in [
        "paid unpaid",
        "status=pai",
        "status!=paid",
        "amount>100",
        "id=9007199254740992",
        "items.count>10",
        "status>1",
        "note>a",
        "missing=null",
        "key~paid",
        "header.trace=ab-1",
        "\"status=paid\"",
        "zip=7",
    ] {
        assert!(!passes(text, false), "{text}");
    }
    assert!(passes("Status=Paid", true) && !passes("Status=paid", true) && !passes("paid", true));
}

#[test]
fn a_term_that_would_silently_match_nothing_is_refused() {
    for text in [
        "status = paid",
        "status=",
        "=paid",
        "status==paid",
        "\"open",
        &"a ".repeat(17),
    ] {
        assert!(Filter::parse(text, false).is_err(), "{text}");
    }
}

fn of_condition(text: &str) -> Result<Filter, String> {
    Filter::of_conditions(&[text.to_owned()])
}

#[test]
fn a_condition_may_have_spaces_and_quotes_and_matches_case() {
    for (text, expected) in [
        (" amount >= 12.5 ", true),
        ("amount > 12.499999999999999999999", true),
        ("amount < 9", false),
        ("items.sku=a b", true),
        ("Status = 'Paid'", true),
        (r#""Status" != "Paid""#, false),
        ("Status=paid", false),
        ("key=Order-7", true),
    ] {
        let passes = of_condition(text).unwrap().passes(&order());
        assert_eq!(passes, expected, "{text}");
    }
    for text in [
        "",
        "amount",
        "a=",
        "=1",
        "a==1",
        "a<>1",
        "a=>1",
        "a..b=1",
        "a=1 b=2",
        "a=1 and b>2",
        "a=\"b\"c",
        "a b=1",
    ] {
        assert!(of_condition(text).is_err(), "{text}");
    }
}

#[test]
fn any_quoted_text_is_found_in_its_field_and_nothing_panics() {
    let chance = &mut StdRng::seed_from_u64(1);
    let letters = Vec::from_iter("abc.!<>=~\"'\\ é\n\0😀".chars());
    for _ in 0..2_000 {
        let text: String = (0..chance.random_range(0..12))
            .map(
                |_| match letters.get(chance.random_range(0..=letters.len())) {
                    Some(letter) => *letter,
                    None => chance.random(),
                },
            )
            .collect();
        let value = serde_json::json!({"field": text}).to_string();
        let record = Record::new(None, Some(value.into()));
        let quoted = serde_json::json!(text);
        let term = format!("field={quoted}");
        for filter in [
            Filter::parse(&term, true),
            Filter::parse(&quoted.to_string(), true),
            of_condition(&term),
        ] {
            assert!(filter.unwrap().passes(&record), "{term}");
        }
        for filter in [Filter::parse(&text, false), of_condition(&text)] {
            let _either = filter.map(|filter| filter.passes(&record));
        }
    }
}

#[test]
fn times_with_zones_are_compared_as_instants() {
    let record = Record::new(None, Some(br#"{"at": "2026-01-01T00:00:00.500Z"}"#.into()));
    for (condition, holds) in [
        ("at>2026-01-01T00:00:00Z", true),
        ("at<2026-01-01T00:00:00Z", false),
        ("at=2026-01-01T01:00:00.5+01:00", true),
        ("at>=2026-01-01T00:30:00+01:00", true),
        ("at>=2026-01-02", false),
    ] {
        let filter = Filter::of_conditions(&[condition.to_owned()]).unwrap();
        assert_eq!(filter.passes(&record), holds, "{condition}");
    }
}
