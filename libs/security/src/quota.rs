//! Quota definitions, and the lookup of the quota that applies to a client. `quota/buckets.rs`
//! tracks usage.

mod buckets;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

pub use buckets::{BUCKETS_MAX, Buckets};

/// Kafka's entity type names, in the order of the fields of [`Entity`].
pub const ENTITY_TYPES: [&str; 3] = ["user", "client-id", "ip"];
/// Client ids that are equal in this many leading bytes share a quota.
const CLIENT_ID_BYTES_MAX: usize = 256;

#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum QuotaError {
    #[error("unknown quota entity type '{0}'; the types are user, client-id and ip")]
    EntityType(String),
    #[error(
        "Invalid quota entity combination: a quota entity must be a user, a client id, a user with \
         a client id, or an IP address alone"
    )]
    Combination,
    #[error("the name of a user or a client id must not be empty")]
    EmptyName,
    #[error("'{0}' is not a valid IP address")]
    Address(String),
    #[error("'{0}' is not a quota key of this entity; the valid keys are {1}")]
    Key(String, String),
    #[error("{0} must be a number above 0")]
    NotPositive(&'static str),
    #[error("{0} must be an integer of at most {1}")]
    NotWhole(&'static str, i64),
}

/// The type of a quota. The numeric values are persisted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Kind {
    Produce = 1,
    Fetch = 2,
    /// The time spent on requests. It is counted in hundredths of a second, so that a percentage is
    /// a rate per second like the other quotas.
    RequestTime = 3,
    Mutations = 4,
    Connections = 5,
}

impl Kind {
    pub const ALL: [Kind; 5] = [
        Kind::Produce,
        Kind::Fetch,
        Kind::RequestTime,
        Kind::Mutations,
        Kind::Connections,
    ];

    pub fn from_code(code: i8) -> Option<Kind> {
        Kind::ALL.into_iter().find(|one| *one as i8 == code)
    }

    pub fn key(self) -> &'static str {
        match self {
            Kind::Produce => "producer_byte_rate",
            Kind::Fetch => "consumer_byte_rate",
            Kind::RequestTime => "request_percentage",
            Kind::Mutations => "controller_mutation_rate",
            Kind::Connections => "connection_creation_rate",
        }
    }

    pub fn rate(self, value: f64) -> Result<Rate, QuotaError> {
        if !value.is_finite() || value <= 0.0 {
            return Err(QuotaError::NotPositive(self.key()));
        }
        let whole_max = match self {
            Kind::Produce | Kind::Fetch => Some(i64::MAX),
            Kind::Connections => Some(i32::MAX.into()),
            Kind::RequestTime | Kind::Mutations => None,
        };
        match whole_max.filter(|max| value > *max as f64 || value.fract() > 1e-6) {
            Some(max) => Err(QuotaError::NotWhole(self.key(), max)),
            None => Ok(Rate(value.to_bits())),
        }
    }
}

/// A finite number above 0, stored as its bits so that it is compared and serialized exactly.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rate(u64);

impl Rate {
    pub fn per_second(self) -> f64 {
        f64::from_bits(self.0)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Part {
    /// The entity does not include this part (user, client id or IP address), so all names share
    /// one quota.
    #[default]
    Absent,
    /// The default: each name without its own quota gets a separate quota of this size.
    Default,
    Named(Arc<str>),
}

/// The entity to which a quota applies.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Entity {
    pub user: Part,
    pub client_id: Part,
    pub ip: Part,
}

impl Entity {
    /// Parses pairs of entity type and name. A missing name means the default entity.
    pub fn parse<'a>(
        pairs: impl IntoIterator<Item = (&'a str, Option<&'a str>)>,
    ) -> Result<Entity, QuotaError> {
        let mut parts: [Part; 3] = Default::default();
        for (entity_type, name) in pairs {
            let at = ENTITY_TYPES.iter().position(|one| *one == entity_type);
            let at = at.ok_or_else(|| QuotaError::EntityType(shortened(entity_type).into()))?;
            if parts[at] != Part::Absent {
                return Err(QuotaError::Combination);
            }
            parts[at] = match (entity_type, name) {
                (_, None) => Part::Default,
                ("ip", Some(name)) => address(
                    name.parse()
                        .map_err(|_| QuotaError::Address(shortened(name).into()))?,
                ),
                (_, Some("")) => return Err(QuotaError::EmptyName),
                (_, Some(name)) => Part::Named(name.into()),
            };
        }
        let [user, client_id, ip] = parts;
        if (ip == Part::Absent) == (user == Part::Absent && client_id == Part::Absent) {
            return Err(QuotaError::Combination);
        }
        Ok(Entity {
            user,
            client_id,
            ip,
        })
    }

    /// Returns the pairs that [`Entity::parse`] accepts.
    pub fn pairs(&self) -> impl Iterator<Item = (&'static str, Option<&str>)> {
        let parts = ENTITY_TYPES
            .into_iter()
            .zip([&self.user, &self.client_id, &self.ip]);
        parts.filter_map(|(entity_type, part)| match part {
            Part::Absent => None,
            Part::Default => Some((entity_type, None)),
            Part::Named(name) => Some((entity_type, Some(&**name))),
        })
    }

    /// Returns the quota types that this entity can have.
    pub fn kinds(&self) -> impl Iterator<Item = Kind> {
        let fits = |kind: &Kind| (*kind == Kind::Connections) == (self.ip != Part::Absent);
        Kind::ALL.into_iter().filter(fits)
    }

    pub fn kind(&self, key: &str) -> Result<Kind, QuotaError> {
        self.kinds().find(|kind| kind.key() == key).ok_or_else(|| {
            let keys = Vec::from_iter(self.kinds().map(Kind::key));
            QuotaError::Key(shortened(key).into(), keys.join(", "))
        })
    }
}

fn address(ip: IpAddr) -> Part {
    Part::Named(ip.to_canonical().to_string().into())
}

fn shortened(name: &str) -> &str {
    &name[..name.floor_char_boundary(CLIENT_ID_BYTES_MAX)]
}

/// The quota that applies to a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Limit {
    pub kind: Kind,
    pub rate: Rate,
    pub bucket_entity: Entity,
}

/// All quotas of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Quotas(BTreeMap<Entity, BTreeMap<Kind, Rate>>);

impl Quotas {
    pub fn set(&mut self, entity: &Entity, kind: Kind, rate: Option<Rate>) {
        let rates = self.0.entry(entity.clone()).or_default();
        match rate {
            Some(rate) => rates.insert(kind, rate),
            None => rates.remove(&kind),
        };
        if rates.is_empty() {
            self.0.remove(entity);
        }
    }

    pub fn get(&self, entity: &Entity, kind: Kind) -> Option<Rate> {
        self.0.get(entity)?.get(&kind).copied()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn iter(&self) -> impl Iterator<Item = (&Entity, &BTreeMap<Kind, Rate>)> {
        self.0.iter()
    }

    /// Looks up a client's quota with Kafka's precedence: a specific name, then the default, then
    /// absent, with the user ranking above the client id.
    pub fn of_client(&self, kind: Kind, user: &str, client_id: &str) -> Option<Limit> {
        let choices = |name: &str| [Part::Named(name.into()), Part::Default, Part::Absent];
        let own = |part: &Part, name: &str| match part {
            Part::Absent => Part::Absent,
            _ => Part::Named(name.into()),
        };
        let mut entity = Entity::default();
        let client_ids = choices(client_id);
        for choice in choices(user) {
            entity.user = choice;
            for choice in &client_ids {
                entity.client_id = choice.clone();
                if let Some(rate) = self.get(&entity, kind) {
                    entity.user = own(&entity.user, user);
                    entity.client_id = own(choice, shortened(client_id));
                    return Some(Limit {
                        kind,
                        rate,
                        bucket_entity: entity,
                    });
                }
            }
        }
        None
    }

    pub fn of_address(&self, ip: IpAddr) -> Option<Limit> {
        let entity = |ip| Entity {
            ip,
            ..Entity::default()
        };
        let kind = Kind::Connections;
        let bucket_entity = entity(address(ip));
        let rate = self
            .get(&bucket_entity, kind)
            .or_else(|| self.get(&entity(Part::Default), kind))?;
        Some(Limit {
            kind,
            rate,
            bucket_entity,
        })
    }
}
