//! The description of a route: its handler, the authorization that it requires, and its
//! documentation.

use axum::response::Response;
use axum::routing::MethodRouter;
use ottla_security::acl::Operation;
use schemars::{JsonSchema, Schema, SchemaGenerator};

use crate::app::App;
use crate::guard::Access;
use crate::limits::{BODY_BYTES_MAX, LARGE_BODY_BYTES_MAX};
use crate::problem::Problem;

pub(crate) type Shape = fn(&mut SchemaGenerator) -> Schema;

pub(crate) const JSON: &str = "application/json";

/// The authorization that a route requires on a broker that distinguishes users.
#[derive(Clone, Copy)]
pub(crate) enum Right {
    Open,
    /// Requires a login. The route's Kafka requests are authorized like any others.
    Login,
    OnCluster(Operation),
    /// Like `OnCluster` if HTTP requires a login, except that a request without credentials, or
    /// during startup, gets a partial response.
    InPart(Operation),
}

/// A route table, with the properties that its rows share.
pub(crate) struct Api {
    pub(crate) title: &'static str,
    /// The address at which `ottla dev` serves this API.
    pub(crate) address: &'static str,
    pub(crate) routes: &'static [Route],
    pub(crate) answers_of_all: &'static [(u16, &'static str)],
    /// The media type and schema of this API's errors, and the conversion from a [`Problem`].
    pub(crate) error_media: &'static str,
    pub(crate) error: Shape,
    pub(crate) refuse: fn(Problem) -> Response,
}

/// One row of a route table.
pub(crate) struct Route {
    pub(crate) method: &'static str,
    pub(crate) path: &'static str,
    pub(crate) help: &'static str,
    pub(crate) access: Access,
    pub(crate) right: Right,
    /// A request header that the route supports, with its description.
    pub(crate) header: Option<(&'static str, &'static str)>,
    pub(crate) query: Option<Shape>,
    pub(crate) body: Option<Shape>,
    pub(crate) body_bytes_max: usize,
    /// Lists the inputs of a route whose body is a map, so that the query can have them too.
    pub(crate) keys: fn() -> Vec<String>,
    /// Whether the handler takes a [`crate::change::Change`], if the method is not a safe one.
    takes_change: bool,
    /// The schema of a successful response.
    pub(crate) result: Option<Shape>,
    pub(crate) media: &'static [&'static str],
    /// The route's status codes with their meanings, in addition to [`Api::answers_of_all`].
    pub(crate) answers: &'static [(u16, &'static str)],
    pub(crate) example: Example,
    pub(crate) served_by: fn() -> MethodRouter<App>,
}

pub(crate) struct Example {
    pub(crate) query: &'static str,
    pub(crate) body: &'static str,
    /// The expected output, in which `...` matches anything.
    pub(crate) output: &'static str,
    /// A shell pipeline in which `CURL` stands for the request. If it ends with the request, that
    /// reads its body from the pipe.
    pub(crate) pipeline: &'static str,
}

/// The path parameters, each with its description and its value in the examples.
pub(crate) const NAMES: [(&str, &str, &str); 14] = [
    ("topic", "The topic's name.", "events"),
    ("key", "The key, percent-encoded.", "order123"),
    ("group", "The group's id.", "billing"),
    ("share_group", "The share group's id.", "mailers"),
    ("consumer", "The consumer's name.", "consumer1"),
    ("broker", "The broker's id.", "1"),
    ("user", "The user's name.", "ann"),
    ("transaction", "The transactional id.", "payments-1"),
    ("file", "The file's name.", "icon.svg"),
    (
        "subject",
        "The subject, percent-encoded; `:.CONTEXT:NAME` in a context.",
        "events-value",
    ),
    ("version", "The version's number, or `latest`.", "1"),
    ("id", "The schema's id.", "1"),
    (
        "guid",
        "The schema's GUID.",
        "ef524ea1-b91e-7317-3d93-8ade36c1db32",
    ),
    ("context", "The context's name.", ".staging"),
];

pub(crate) const fn route(
    method: &'static str,
    path: &'static str,
    served_by: fn() -> MethodRouter<App>,
) -> Route {
    Route {
        method,
        path,
        help: "",
        access: Access::Guarded,
        right: Right::Login,
        header: None,
        query: None,
        body: None,
        body_bytes_max: BODY_BYTES_MAX,
        keys: Vec::new,
        takes_change: true,
        result: None,
        media: &[JSON],
        answers: &[(200, "done")],
        example: Example {
            query: "",
            body: "",
            output: "",
            pipeline: "CURL",
        },
        served_by,
    }
}

impl Route {
    pub(crate) const fn help(self, help: &'static str) -> Route {
        Route { help, ..self }
    }

    pub(crate) const fn access(self, access: Access) -> Route {
        Route { access, ..self }
    }

    pub(crate) const fn open(self) -> Route {
        Route {
            right: Right::Open,
            ..self.access(Access::AnyName)
        }
    }

    pub(crate) const fn open_in_part(self, whole_needs: Operation) -> Route {
        Route {
            right: Right::InPart(whole_needs),
            ..self.open()
        }
    }

    pub(crate) const fn needs(self, on_cluster: Operation) -> Route {
        Route {
            right: Right::OnCluster(on_cluster),
            ..self
        }
    }

    pub(crate) const fn answers(self, answers: &'static [(u16, &'static str)]) -> Route {
        Route { answers, ..self }
    }

    pub(crate) const fn media(self, media: &'static [&'static str]) -> Route {
        Route { media, ..self }
    }

    pub(crate) const fn header(mut self, name: &'static str, meaning: &'static str) -> Route {
        self.header = Some((name, meaning));
        self
    }

    pub(crate) const fn query<T: JsonSchema>(mut self, example: &'static str) -> Route {
        self.query = Some(T::json_schema as Shape);
        self.example.query = example;
        self
    }

    pub(crate) const fn body<T: JsonSchema>(mut self, example: &'static str) -> Route {
        self.body = Some(T::json_schema as Shape);
        self.example.body = example;
        self
    }

    pub(crate) const fn keys(self, keys: fn() -> Vec<String>) -> Route {
        Route { keys, ..self }
    }

    /// Marks a route that neither deletes nor overwrites, or whose inputs another product defines.
    /// It refuses `dry_run`.
    pub(crate) const fn without_dry_run(mut self) -> Route {
        self.takes_change = false;
        self
    }

    pub(crate) fn only_reads(&self) -> bool {
        matches!(self.method, "GET" | "HEAD")
    }

    pub(crate) fn has_dry_run(&self) -> bool {
        self.takes_change && !self.only_reads()
    }

    pub(crate) const fn large(mut self) -> Route {
        self.body_bytes_max = LARGE_BODY_BYTES_MAX;
        self
    }

    pub(crate) const fn result<T: JsonSchema>(mut self, example: &'static str) -> Route {
        self.result = Some(T::json_schema);
        self.prints(example)
    }

    pub(crate) const fn prints(mut self, example: &'static str) -> Route {
        self.example.output = example;
        self
    }

    pub(crate) const fn pipeline(mut self, example: &'static str) -> Route {
        self.example.pipeline = example;
        self
    }

    /// Returns the example as a curl command line.
    pub(crate) fn curl(&self, address: &str) -> String {
        let named = |path: String, (name, _, example): (&str, &str, &str)| {
            path.replace(&format!("{{{name}}}"), example)
        };
        let path = NAMES.into_iter().fold(self.path.to_owned(), named);
        let mut words = vec!["curl -s".to_owned()];
        words.extend((self.method != "GET").then(|| format!("-X {}", self.method)));
        words.push(match self.example.query {
            "" => format!("{address}{path}"),
            query => format!("'{address}{path}?{query}'"),
        });
        let pipeline = self.example.pipeline;
        words.extend(self.body.map(|_| match pipeline.ends_with("| CURL") {
            true => "-d @-".to_owned(),
            false => format!("-d '{}'", self.example.body),
        }));
        pipeline.replace("CURL", &words.join(" "))
    }
}
