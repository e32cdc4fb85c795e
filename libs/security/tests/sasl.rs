//! Tests of the SASL client against the server, with messages modified in transit, and tests of the
//! JAAS parser.

use ottla_security::credential::ScramMechanism::Sha256;
use ottla_security::credential::{
    CredentialId, Credentials, DelegationToken, ScramCredential, token_password,
};
use ottla_security::sasl::{
    Attempt, Known, Login, Mechanism, Offer, ShortNames, TokenCredentials, UnsignedRules, User, Why,
};
use ottla_security::{Principal, Secret, jaas};
use rand::prelude::*;

const NAME: &str = "a,=2Cü";

fn scram(user: &str, password: &str) -> Login {
    Login::new(Mechanism::Scram(Sha256), user, Secret::new(password))
}

fn offer() -> Offer {
    let mut offer = Offer::default();
    offer.mechanisms = Mechanism::ALL.map(|one| (one, None)).into();
    offer.plain.insert(NAME.into(), Secret::new("right"));
    offer.admit_own(&scram(NAME, "right"));
    offer
}

/// Runs a login. `change` can modify each message of either side, and receives its number. An error
/// of `None` means that the client aborted.
fn converse(
    login: &Login,
    known: &Known<'_>,
    mut change: impl FnMut(usize, &mut Vec<u8>),
) -> Result<User, Option<Why>> {
    let mut server = known.offer.begin(login.mechanism.name()).unwrap();
    let (mut client, mut message) = Attempt::begin(login, None).unwrap();
    for number in [0, 2] {
        change(number, &mut message);
        let mut step = server
            .step(&message, known)
            .map_err(|refusal| refusal.why)?;
        change(number + 1, &mut step.answer);
        match client.step(&step.answer).map_err(|_| None)? {
            Some(next) => message = next,
            None => return Ok(step.user.unwrap()),
        }
    }
    unreachable!("no mechanism takes three rounds")
}

#[test]
fn no_login_survives_a_changed_byte_or_a_replay() {
    let (offer, mut rng) = (offer(), StdRng::seed_from_u64(1));
    let (known, login) = (Known::configured(&offer), scram(NAME, "right"));
    let mut heard = Vec::new();
    let user = converse(&login, &known, |_, message| heard.push(message.clone()));
    assert_eq!(user.unwrap().principal.name(), NAME);
    let mut server = offer.begin("SCRAM-SHA-256").unwrap();
    assert!(server.step(&heard[0], &known).is_ok() && server.step(&heard[2], &known).is_err());
    for round in 0..200 {
        let outcome = converse(&login, &known, |number, message| {
            let at = rng.random_range(0..message.len());
            match round % 8 {
                kind if kind == number => message[at] ^= rng.random_range(1..128),
                kind if kind == number + 4 => message.truncate(at),
                _ => {}
            }
        });
        // The server must be the side that rejects a modified client message.
        assert!(
            outcome.is_err_and(|why| why.is_some() || round % 4 != 2),
            "{round}"
        );
    }
}

#[test]
fn an_unknown_user_looks_like_a_wrong_password() {
    let offer = offer();
    let salt = |user| {
        let mut heard = Vec::new();
        let hear =
            |_, message: &mut Vec<u8>| heard.push(String::from_utf8(message.clone()).unwrap());
        let outcome = converse(&scram(user, "wrong"), &Known::configured(&offer), hear);
        assert_eq!((outcome, heard.len()), (Err(Some(Why::Credentials)), 3));
        heard[1].split_once(",s=").unwrap().1.to_owned()
    };
    assert_eq!(salt("x"), salt("x"));
    assert_ne!(salt("x"), salt("y"));
    assert_eq!(salt("x").len(), salt(NAME).len());
}

#[test]
fn nobody_acts_as_another() {
    let offer = offer();
    for (acts_as, is_in) in [("", true), (NAME, true), ("admin", false)] {
        let message = format!("{acts_as}\0{NAME}\0right");
        let step = offer
            .begin("PLAIN")
            .unwrap()
            .step(message.as_bytes(), &Known::configured(&offer));
        assert_eq!(step.is_ok(), is_in);
    }
}

#[test]
fn a_stored_password_ends_the_configured_one() {
    let (offer, mut stored) = (offer(), Credentials::default());
    let credential = ScramCredential::new(Sha256, &Secret::new("new"), b"salt", 4096);
    stored
        .scram
        .insert(NAME.into(), [(Sha256, credential)].into());
    let known = Known {
        stored: &stored,
        ..Known::configured(&offer)
    };
    for (password, is_in) in [("new", true), ("right", false)] {
        assert_eq!(
            converse(&scram(NAME, password), &known, |_, _| ()).is_ok(),
            is_in
        );
        assert_eq!(
            known
                .scram_user(Sha256, NAME, &Secret::new(password))
                .is_some(),
            is_in
        );
    }
}

#[test]
fn a_delegation_token_stands_for_its_owner_until_it_expires() {
    let (offer, mut stored, key) = (offer(), Credentials::default(), Secret::new("key"));
    let principal = Principal::user("owner");
    let token = DelegationToken {
        owner: principal.clone(),
        requester: Principal::user("requester"),
        renewers: Vec::new(),
        issued_ms: 0,
        expiry_ms: 10,
        max_ms: 20,
    };
    stored.tokens.insert("id".into(), token);
    let login = Login {
        secret: token_password(&key, "id"),
        by_token: true,
        ..scram("id", "")
    };
    let tokens = TokenCredentials::new(key);
    let at = |now_ms| {
        let known = Known {
            stored: &stored,
            tokens: Some(&tokens),
            now_ms,
            ..Known::configured(&offer)
        };
        converse(&login, &known, |_, _| ())
    };
    assert_eq!(
        at(9),
        Ok(User {
            principal,
            by_token: true,
            until_ms: Some(10),
            credential: Some(CredentialId::Token("id".into())),
        })
    );
    assert_eq!(at(10), Err(Some(Why::Credentials)));
}

#[test]
fn any_password_survives_jaas_and_no_text_breaks_the_reader() {
    let signs: Vec<char> = "ab17 \t\"'\\=;{}/*ü€".chars().collect();
    let mut rng = StdRng::seed_from_u64(2);
    for round in 0..5000 {
        let text: String = (0..round % 20)
            .map(|_| signs.choose(&mut rng).unwrap())
            .collect();
        let quoted = text.replace('\\', "\\\\").replace('"', "\\\"");
        let line = format!("a.B /* c; */ REQUIRED // d\n p = \"{quoted}\" q='\\101\\477\\t';");
        let module = jaas::line(&line).unwrap();
        assert_eq!(
            [&module.class, &module.options["p"], &module.options["q"]],
            ["B", &text, "A'7\t"]
        );
        assert_eq!(
            jaas::file(&format!("S {{{line}{line}}};")).unwrap()["S"].len(),
            2
        );
        assert_eq!(
            jaas::line(&module.to_line()).unwrap().options,
            module.options
        );
        assert!(jaas::line(&text).is_err());
        let _ = jaas::file(&text);
    }
}

#[test]
fn the_first_rule_that_applies_names_a_kerberos_principal() {
    let parse =
        |rules: &[&str]| ShortNames::parse(&Vec::from_iter(rules.iter().map(|it| it.to_string())));
    let names = parse(&[
        r"RULE:[1:$1@$0](.*@PARTNER\.COM)s/(.*)@.*/partner-$1/L",
        "RULE:[2:$1%$2](svc%.*)s/[.%]/_/g/U",
        "RULE:[2:$1%$2](one%.*)s/[.%]/_/",
        "RULE:[1:$1@$0](.*@KEPT)",
        "DEFAULT",
    ]);
    let names = names.unwrap();
    for (principal, name) in [
        ("ann@HOME", Some("ann")),
        ("kafka/host@HOME", Some("kafka")),
        ("Ann@PARTNER.COM", Some("partner-ann")),
        ("svc/a.b@HOME", Some("SVC_A_B")),
        ("one/a.b@ELSEWHERE", Some("one_a.b")),
        ("ann@home", None),
        ("ann@PARTNERxCOM", None),
        ("ann@KEPT", None),
        ("admin/a/b@HOME", None),
        (r"admin\@HOME@OTHER", None),
    ] {
        assert_eq!(
            names.of(principal, Some("HOME")).as_deref(),
            name,
            "{principal}"
        );
    }
    for wrong in [
        "default",
        "RULE:[1:$2]",
        "RULE:[1:$]",
        "RULE:[:$1]",
        "RULE:[1:$1](*)",
        "RULE:[1:$1]x",
    ] {
        assert!(parse(&[wrong]).is_err(), "{wrong}");
    }
    let parts = [
        "RULE:", "[1:", "[2:", "$1", "$0", "$", "]", "(", ".*", ")", "s/", "/", "g", "L", "ü",
    ];
    let mut rng = StdRng::seed_from_u64(3);
    for round in 0..3000 {
        let rest = String::from_iter((0..round % 9).map(|_| *parts.choose(&mut rng).unwrap()));
        let name = parse(&[&format!("RULE:[1:{rest}")])
            .ok()
            .and_then(|it| it.of("ü@R", None));
        assert!(name.is_none_or(|name| !name.contains(['/', '@'])), "{rest}");
    }
}

#[test]
fn an_unsigned_token_needs_the_rules_for_it_and_the_claims_that_they_require() {
    let module = |options: &str| jaas::line(&format!("M required {options};")).unwrap();
    let token = |options: &str| {
        let login = Login::of(Mechanism::OauthBearer, &module(options), &|_| None).unwrap();
        String::from_utf8(login.unsigned.unwrap().token(5000).expose().to_vec()).unwrap()
    };
    let mut offer = offer();
    let ann = "unsecuredLoginStringClaim_name=ann unsecuredLoginLifetimeSeconds=2";
    let good = token(&format!(
        "{ann} unsecuredLoginListClaim_scope=\"|read|write\""
    ));
    assert!(Known::configured(&offer).bearer(&good).is_err());
    let rules = "unsecuredValidatorPrincipalClaimName=name unsecuredValidatorRequiredScope=write";
    offer.unsigned = Some(UnsignedRules::new(&module(rules)).unwrap());
    let name_at = |now_ms, token: &str| {
        let known = Known {
            now_ms,
            ..Known::configured(&offer)
        };
        known
            .bearer(token)
            .map(|user| user.principal.name().to_owned())
    };
    assert_eq!(name_at(5000, &good).as_deref(), Ok("ann"));
    assert_eq!(name_at(7000, &good), Err(Why::Token("has expired")));
    assert_eq!(name_at(0, &good), Err(Why::Token("is not valid yet")));
    assert_eq!(
        name_at(5000, &token(ann)),
        Err(Why::Token("lacks a required scope"))
    );
    assert_eq!(
        name_at(5000, &format!("{good}x")),
        Err(Why::Token("is not an unsigned JWT"))
    );
}
