//! Lists, creates and deletes SCRAM users.

use std::collections::BTreeMap;

use axum::Json;
use axum::http::StatusCode;
use ottla_admin::users;
use ottla_client::users::credentials;
use ottla_security::Secret;
use ottla_security::credential::{ITERATIONS, ScramMechanism};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::input::{Body, Path, check_name};
use crate::problem::{Answer, Problem};
use crate::session::UserSession;

#[derive(Serialize, JsonSchema)]
pub(crate) struct Users {
    /// The SCRAM users. PLAIN users are in the brokers' configuration, and are not listed.
    users: Vec<User>,
}

#[derive(Serialize, JsonSchema)]
struct User {
    name: String,
    mechanisms: Vec<&'static str>,
}

pub(crate) async fn list(node: UserSession) -> Answer<Json<Users>> {
    node.ask(|cluster| {
        let mut all = BTreeMap::<_, Vec<_>>::new();
        for (name, one) in credentials(cluster)? {
            let mechanism = ScramMechanism::from_code(one.mechanism);
            all.entry(name)
                .or_default()
                .extend(mechanism.map(ScramMechanism::name));
        }
        let users = all
            .into_iter()
            .map(|(name, mechanisms)| User { name, mechanisms });
        Ok(Json(Users {
            users: users.collect(),
        }))
    })
    .await
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct NewUser {
    /// The name, without `User:`.
    name: String,
    /// The password for SCRAM-SHA-256 and SCRAM-SHA-512.
    password: String,
    /// Replaces the password if the user exists.
    #[serde(default)]
    replace: bool,
}

pub(crate) async fn create(node: UserSession, Body(new): Body<NewUser>) -> Answer<StatusCode> {
    check_name("the name", &new.name)?;
    if new.password.is_empty() {
        return Err(Problem::usage("the password is empty"));
    }
    node.ask(move |cluster| {
        let password = Secret::new(new.password);
        users::create(
            cluster,
            &new.name,
            &password,
            *ITERATIONS.start(),
            new.replace,
        )?;
        Ok(StatusCode::NO_CONTENT)
    })
    .await
}

pub(crate) async fn delete(node: UserSession, Path(name): Path<String>) -> Answer<StatusCode> {
    node.ask(move |cluster| {
        let mechanisms = users::mechanisms_of(cluster, &name)?;
        users::delete(cluster, &name, &mechanisms)?;
        Ok(StatusCode::NO_CONTENT)
    })
    .await
}
