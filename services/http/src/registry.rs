//! The REST API of Confluent's schema registry, served at the root of the registry's own listeners
//! and under [`table::PREFIX`] on the others. `ottla_registry` implements the rules for schemas.
//! This module has the routes, the authorization, and the choice of thread for each request.

mod caller;
mod ids;
mod params;
mod refusal;
mod rights;
mod settings;
mod subjects;
pub(crate) mod table;

use axum::Router;
use axum::http::{Method, Uri};

use crate::app::App;
use crate::middleware;
use refusal::Refusal;
use table::API;

/// Returns the router for a dedicated registry listener.
pub(crate) fn router(app: &App) -> Router {
    routes(app, "").fallback(not_found).with_state(app.clone())
}

pub(crate) fn routes(app: &App, prefix: &str) -> Router<App> {
    let mut router = Router::new();
    for route in API.routes {
        let path = route.path.trim_end_matches('/');
        let served = middleware::wrap(app, &API, route);
        // A client's base URL can select a context. `DELETE /contexts/{context}` already has one in
        // its path.
        let in_context =
            (!path.contains("{context}")).then(|| format!("{prefix}/contexts/{{context}}"));
        for base in in_context.as_deref().into_iter().chain([prefix]) {
            // Clients may end a path with a slash, or append the path to a URL that ends with one.
            let spellings = [
                format!("{base}{path}"),
                format!("{base}{path}/"),
                format!("{base}/{}", route.path),
            ];
            for path in spellings.iter().filter(|path| !path.is_empty()) {
                router = router.route(path, served.clone());
            }
        }
    }
    router.method_not_allowed_fallback(async |method: Method, uri: Uri| {
        Refusal::new(405, format!("{method} is not served at {}", uri.path()))
    })
}

pub(crate) async fn not_found(uri: Uri) -> Refusal {
    let hint =
        "GET /openapi.json lists the routes, and a slash in a subject must be written as %2F";
    Refusal::new(
        404,
        format!(
            "The schema registry serves nothing at {}; {hint}",
            uri.path()
        ),
    )
}
