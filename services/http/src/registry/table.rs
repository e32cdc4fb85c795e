//! The registry's routes, one row per method and path. The router, `/openapi.json` and the
//! reference page are generated from them. A test runs the examples in row order.

use axum::Json;
use axum::http::Uri;
use axum::response::IntoResponse as _;
use axum::routing::MethodRouter;
use ottla_registry::Error;
use ottla_registry::bodies::{
    Config, ConfigChange, ContextId, ModeBody, NewSchema, Registered, SchemaText, SubjectVersion,
    Verdict,
};
use ottla_security::acl::Operation;
use schemars::SchemaGenerator;
use serde_json::{Value, json};

use super::params::{Form, Page, SCHEMA_BODY_BYTES_MAX};
use super::refusal::{MEDIA, Refusal};
use super::subjects::{Deletion, Normalize, One, Prefixed, Registration, Verbose, Versions};
use super::{ids, settings, subjects};
use crate::app::App;
use crate::methods::{delete, get, post, put};
use crate::openapi::document;
use crate::route::{Api, Route, route};

/// Where the general listeners serve the registry.
pub(crate) const PREFIX: &str = "/schema-registry";

pub(crate) static API: Api = Api {
    title: "Ottla's schema registry",
    address: "localhost:8081",
    routes: ROUTES,
    answers_of_all: &[
        (400, "the request is malformed"),
        (401, "credentials are missing or wrong"),
        (
            403,
            "the user lacks a permission, or the request is cross-site or uses an unknown host \
             name",
        ),
        (404, "the requested resource does not exist"),
        (408, "the body did not arrive within 30 s"),
        (413, "the body is too large"),
        (422, "the request is well-formed but invalid"),
        (
            500,
            "the topic `_schemas` cannot be read or written at the moment",
        ),
        (503, "this broker is starting or stopping"),
    ],
    error_media: MEDIA[0],
    error: SchemaGenerator::subschema_for::<Error>,
    refuse: |problem| Refusal::from(problem).into_response(),
};

const fn row(
    method: &'static str,
    path: &'static str,
    served_by: fn() -> MethodRouter<App>,
) -> Route {
    route(method, path, served_by)
        .media(MEDIA)
        .without_dry_run()
}

impl Route {
    const fn schema(mut self, example: &'static str) -> Route {
        self.body_bytes_max = SCHEMA_BODY_BYTES_MAX;
        self.body::<NewSchema>(example)
    }
}

async fn openapi(uri: Uri) -> Json<Value> {
    let mut described = document(&API);
    if uri.path().starts_with(PREFIX) {
        described["servers"] = json!([{"url": PREFIX}]);
    }
    Json(described)
}

const INT: &str = r#"{"schema": "\"int\""}"#;
const TEXT: &str = r#"{"guid":"...","schemaType":"AVRO","schema":"\"int\""}"#;
const FIRST: &str = r#"{"subject":"events-value","version":1,"id":1,..."schema":"\"int\""}"#;
const FULL: &str = r#"{"compatibilityLevel":"FULL"}"#;
const NONE: &str = r#"{"compatibilityLevel":"NONE"}"#;
const READONLY: &str = r#"{"mode":"READONLY"}"#;

#[rustfmt::skip]
const ROUTES: &[Route] = &[
    row("POST", "/subjects/{subject}/versions", || post(subjects::register))
        .help("Registers a schema as the next version, unless the subject already has it.")
        .query::<Normalize<Registration>>("")
        .schema(INT)
        .answers(&[(200, "the schema is stored"), (409, "the schema is incompatible")])
        .result::<Registered>(FIRST),
    row("POST", "/subjects/{subject}", || post(subjects::lookup))
        .help("Looks up the version that has this schema.")
        .query::<Normalize<One>>("")
        .schema(INT)
        .result::<Registered>(FIRST),
    row("POST", "/compatibility/subjects/{subject}/versions", || post(subjects::check))
        .help("Checks a schema for compatibility with the versions that a registration would \
             check it against.")
        .query::<Normalize<Verbose>>("")
        .schema(r#"{"schema": "\"long\""}"#)
        .result::<Verdict>(r#"{"is_compatible":true}"#),
    row("POST", "/compatibility/subjects/{subject}/versions/{version}", || post(subjects::check))
        .help("Checks a schema for compatibility with one version.")
        .query::<Normalize<Verbose>>("verbose=true")
        .schema(r#"{"schema": "\"string\""}"#)
        .result::<Verdict>(r#"{"is_compatible":false,"messages":["TYPE_MISMATCH at ..."]}"#),
    row("GET", "/subjects", || get(subjects::list))
        .help("The subjects of all contexts.")
        .query::<Prefixed>("")
        .result::<Vec<String>>(r#"["events-value"]"#),
    row("GET", "/subjects/{subject}/versions", || get(subjects::versions))
        .help("The version numbers of a subject.")
        .query::<Versions>("")
        .result::<Vec<i32>>("[1]"),
    row("GET", "/subjects/{subject}/versions/{version}", || get(subjects::get))
        .help("One version, by its number or as `latest`.")
        .query::<One>("")
        .result::<Registered>(FIRST),
    row("GET", "/subjects/{subject}/versions/{version}/schema", || get(subjects::text))
        .help("Only the schema text of one version.")
        .query::<One>("")
        .prints(r#""int""#),
    row("GET", "/subjects/{subject}/versions/{version}/referencedby", || {
        get(subjects::referenced_by)
    })
        .help("The ids of the schemas that refer to a version.")
        .query::<Page>("")
        .result::<Vec<i32>>("[]"),
    row("GET", "/subjects/{subject}/metadata", || get(subjects::with_metadata))
        .help("The latest version whose metadata has each `key=K&value=V` of the query.")
        .query::<One>("")
        .result::<Registered>(FIRST),
    row("GET", "/schemas", || get(ids::all))
        .help("The versions of all subjects of a context, with their schemas.")
        .query::<ids::All>("latestOnly=true")
        .result::<Vec<Registered>>(r#"[{"subject":"events-value","version":1,"id":1,...}]"#),
    row("GET", "/schemas/types", || get(ids::types))
        .help("The values of `schemaType`.")
        .result::<Vec<String>>(r#"["JSON","PROTOBUF","AVRO"]"#),
    row("GET", "/schemas/ids/{id}", || get(ids::get))
        .help("The schema with this id, even after a soft delete.")
        .query::<ids::ById>("")
        .result::<SchemaText>(TEXT),
    row("GET", "/schemas/ids/{id}/schema", || get(ids::text))
        .help("Only the text of the schema with this id.")
        .query::<ids::ById>("")
        .prints(r#""int""#),
    row("GET", "/schemas/ids/{id}/subjects", || get(ids::subjects))
        .help("The subjects that use this id.")
        .query::<ids::Uses>("")
        .result::<Vec<String>>(r#"["events-value"]"#),
    row("GET", "/schemas/ids/{id}/versions", || get(ids::versions))
        .help("The versions that use this id.")
        .query::<ids::Uses>("")
        .result::<Vec<SubjectVersion>>(r#"[{"subject":"events-value","version":1}]"#),
    row("GET", "/schemas/guids/{guid}", || get(ids::get))
        .help("The schema with this GUID. A GUID is the same in all contexts.")
        .query::<Form>("")
        .result::<SchemaText>(TEXT),
    row("GET", "/schemas/guids/{guid}/ids", || get(ids::of_guid))
        .help("The id of the schema with this GUID in each context.")
        .result::<Vec<ContextId>>(r#"[{"context":".","id":1}]"#),
    row("PUT", "/config", || put(settings::set_config))
        .help("Changes the default configuration for the subjects of the default context.")
        .body::<ConfigChange>(r#"{"compatibility": "FULL"}"#)
        .result::<ConfigChange>(r#"{"compatibility":"FULL"}"#),
    row("GET", "/config", || get(settings::config))
        .help("The default configuration.")
        .result::<Config>(FULL),
    row("DELETE", "/config", || delete(settings::delete_config))
        .help("Resets the default configuration to BACKWARD, and returns the previous one.")
        .result::<Config>(FULL),
    row("PUT", "/config/{subject}", || put(settings::set_config))
        .help("Changes the configuration of a subject, or of a context written as `:.CONTEXT:`.")
        .body::<ConfigChange>(r#"{"compatibility": "NONE"}"#)
        .result::<ConfigChange>(r#"{"compatibility":"NONE"}"#),
    row("GET", "/config/{subject}", || get(settings::config))
        .help("The configuration of a subject or a context.")
        .query::<settings::Inherited>("")
        .result::<Config>(NONE),
    row("DELETE", "/config/{subject}", || delete(settings::delete_config))
        .help("Removes the configuration of a subject or a context, and returns it.")
        .result::<Config>(NONE),
    row("PUT", "/mode", || put(settings::set_mode))
        .help("Sets the default mode for the subjects of the default context.")
        .query::<settings::Forced>("")
        .body::<ModeBody>(READONLY)
        .result::<ModeBody>(READONLY),
    row("GET", "/mode", || get(settings::mode))
        .help("The default mode.")
        .result::<ModeBody>(READONLY),
    row("DELETE", "/mode", || delete(settings::delete_mode))
        .help("Resets the default mode to READWRITE, and returns the previous one.")
        .query::<settings::Recursive>("")
        .result::<ModeBody>(READONLY),
    row("PUT", "/mode/{subject}", || put(settings::set_mode))
        .help("Sets the mode of a subject, or of a context written as `:.CONTEXT:`.")
        .query::<settings::Forced>("")
        .body::<ModeBody>(READONLY)
        .result::<ModeBody>(READONLY),
    row("GET", "/mode/{subject}", || get(settings::mode))
        .help("The mode of a subject or a context.")
        .query::<settings::Inherited>("")
        .result::<ModeBody>(READONLY),
    row("DELETE", "/mode/{subject}", || delete(settings::delete_mode))
        .help("Removes the mode of a subject or a context, and returns it.")
        .query::<settings::Recursive>("")
        .result::<ModeBody>(READONLY),
    row("DELETE", "/subjects/{subject}/versions/{version}", || delete(subjects::delete))
        .help("Soft-deletes a version, and returns its number. The schema can still be read by \
             its id.")
        .query::<Deletion>("")
        .result::<i32>("1"),
    row("DELETE", "/subjects/{subject}", || delete(subjects::delete))
        .help("Soft-deletes all versions of a subject, and returns their numbers.")
        .query::<Deletion>("permanent=true")
        .result::<Vec<i32>>("[1]"),
    row("GET", "/contexts", || get(settings::contexts))
        .help("The contexts; `.` is the default one.")
        .query::<settings::Contexts>("")
        .result::<Vec<String>>(r#"["."]"#),
    row("DELETE", "/contexts/{context}", || delete(settings::delete_context))
        .needs(Operation::AlterConfigs)
        .help("Removes a context that has no subjects.")
        .answers(&[(204, "the context is deleted")]),
    row("GET", "/v1/metadata/id", || get(settings::cluster_id))
        .help("The cluster's id.")
        .prints(r#"{"id":"...","scope":{"clusters":{"kafka-cluster":"...",...},"path":[]}}"#),
    row("GET", "/v1/metadata/version", || get(settings::version))
        .help("Ottla's version.")
        .prints(r#"{"commitId":"","version":"..."}"#),
    row("GET", "/", || get(settings::root))
        .help("For health probes. Needs no login, and returns 503 until the broker is ready.")
        .open()
        .prints("{}"),
    row("POST", "/", || post(settings::root))
        .help("The same as `GET /`.")
        .open()
        .prints("{}"),
    route("GET", "/openapi.json", || get(openapi))
        .help("These routes in OpenAPI 3.1.")
        .open()
        .prints(r#"{..."openapi":"3.1.0","paths":{...},"security":[...]}"#),
];
