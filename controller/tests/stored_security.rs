//! Tests of how changes to ACLs, users, tokens and quotas are decided and stored in the metadata.

use ottla_controller::command::{SecurityChange, SecurityError};
use ottla_controller::record::{decode_batch, encode_batch};
use ottla_controller::{
    BrokerReports, Command, CommandReply, Limits, MetadataDelta, MetadataImage, decide,
};
use ottla_security::Principal;
use ottla_security::acl::{Acl, Operation, PatternType, Permission, ResourceType};
use ottla_security::credential::{DelegationToken, ScramCredential, ScramMechanism};
use ottla_security::filter::{AclFilter, Patterns};
use ottla_security::quota::{Entity, Kind};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

/// Decides the change and applies its records after encoding and decoding them. Returns the token's
/// expiry time, if any.
fn run(
    image: &mut MetadataImage,
    change: SecurityChange,
    now_ms: i64,
) -> Result<Option<i64>, SecurityError> {
    let command = Command::AlterSecurity {
        changes: vec![change],
    };
    let decision = decide(
        image,
        &Limits::default(),
        &BrokerReports::default(),
        &command,
        now_ms,
        &mut StdRng::seed_from_u64(0),
    );
    assert_eq!(
        decode_batch(&encode_batch(&decision.records)).unwrap(),
        decision.records
    );
    let (before, mut delta) = (image.clone(), MetadataDelta::default());
    for record in &decision.records {
        delta.replay(image, record);
    }
    assert!(delta.covers(&MetadataDelta::between(&before, image)));
    let CommandReply::SecurityAltered(mut results) = decision.reply else {
        panic!("{decision:?}");
    };
    results.remove(0).map(|changed| changed.expiry_ms)
}

fn token(id: &str, owner: &str) -> SecurityChange {
    let token = DelegationToken {
        owner: Principal::user(owner),
        requester: Principal::user(owner),
        renewers: vec![Principal::user("renewer")],
        issued_ms: 0,
        expiry_ms: 100,
        max_ms: 500,
    };
    SecurityChange::CreateToken {
        id: id.into(),
        token,
    }
}

fn expire(id: &str, by: &str, period_ms: i64) -> SecurityChange {
    SecurityChange::ExpireToken {
        id: id.into(),
        by: Principal::user(by),
        period_ms,
    }
}

fn any_change(rng: &mut StdRng) -> SecurityChange {
    let name = *["a", "ab", "*", "ü"].choose(rng).unwrap();
    let (is_set, mechanism) = (
        rng.random::<bool>(),
        *ScramMechanism::ALL.choose(rng).unwrap(),
    );
    match rng.random_range(0..6) {
        0 => SecurityChange::CreateAcl(Acl {
            resource_type: *ResourceType::ALL.choose(rng).unwrap(),
            pattern_type: *PatternType::ALL.choose(rng).unwrap(),
            name: name.into(),
            principal: Principal::user("a"),
            host: "*".into(),
            operation: *Operation::ALL.choose(rng).unwrap(),
            permission: *Permission::ALL.choose(rng).unwrap(),
        }),
        1 => SecurityChange::DeleteAcls(AclFilter {
            resource_type: None,
            patterns: Patterns::Covering,
            name: Some(name.into()),
            principal: None,
            host: None,
            operation: None,
            permission: Permission::ALL.choose(rng).copied(),
        }),
        2 => SecurityChange::Scram {
            user: name.into(),
            mechanism,
            credential: is_set.then(|| ScramCredential::from_salted(mechanism, b"p", b"s", 4096)),
        },
        3 => token(name, "a"),
        4 => expire(name, "a", rng.random_range(-99..99)),
        _ => SecurityChange::Quotas {
            entity: Entity::parse([("user", Some(name)), ("client-id", None)]).unwrap(),
            rates: vec![(
                Kind::Mutations,
                is_set.then(|| Kind::Mutations.rate(0.1).unwrap()),
            )],
        },
    }
}

#[test]
fn after_any_changes_a_snapshot_makes_the_same_image_and_damage_to_it_never_panics() {
    let (mut image, mut rng) = (MetadataImage::empty(), StdRng::seed_from_u64(16));
    for _ in 0..3000 {
        let _may_be_refused = run(&mut image, any_change(&mut rng), rng.random_range(0..120));
        let mut bytes = encode_batch(&image.snapshot());
        let records = decode_batch(&bytes).unwrap();
        assert_eq!(
            MetadataImage::from_snapshot(&records, image.applied, image.term),
            image
        );
        let at = rng.random_range(0..bytes.len());
        assert!(decode_batch(&bytes[..at]).is_err());
        bytes[at] = rng.random();
        if let Ok(other) = decode_batch(&bytes) {
            assert_eq!(decode_batch(&encode_batch(&other)), Ok(other));
        }
    }
}

#[test]
fn a_token_is_renewed_by_its_renewers_within_its_lifetime_and_never_once_it_has_expired() {
    let image = &mut MetadataImage::empty();
    run(image, token("t", "a"), 0).unwrap();
    for (by, period_ms, now_ms, outcome) in [
        ("stranger", -1, 50, Err(SecurityError::NotARenewer)),
        ("renewer", i64::MAX, 50, Ok(Some(500))),
        ("a", 10, 200, Ok(Some(210))),
        ("a", 10, 211, Err(SecurityError::TokenExpired)),
        ("a", -1, 212, Ok(Some(212))),
        ("a", 10, 212, Err(SecurityError::NoToken)),
    ] {
        assert_eq!(run(image, expire("t", by, period_ms), now_ms), outcome);
    }
}

#[test]
fn one_user_cannot_fill_the_metadata_with_tokens_and_expired_ones_make_room() {
    let image = &mut MetadataImage::empty();
    for id in 0..1000 {
        run(image, token(&id.to_string(), "a"), 0).unwrap();
    }
    assert_eq!(
        run(image, token("t", "a"), 0),
        Err(SecurityError::TooManyTokens)
    );
    run(image, token("u", "b"), 0).unwrap();
    run(image, token("t", "a"), 101).unwrap();
    assert_eq!(image.credentials.tokens.len(), 1);
}
