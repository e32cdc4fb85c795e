//! The router of the general listeners, built from the table of routes.

use axum::Router;
use axum::http::{Method, Uri};
use axum::response::IntoResponse as _;

use crate::app::App;
use crate::problem::Problem;
use crate::registry::table::PREFIX;
use crate::table::API;
use crate::{iceberg, middleware, registry};

pub(crate) fn router(app: &App) -> Router {
    let mut router = Router::new();
    for route in API.routes {
        let served = middleware::wrap(app, &API, route);
        // A key may be empty but a path parameter may not, so the empty key needs its own route.
        if route.path.contains("/keys/{key}") {
            router = router.route(&route.path.replace("{key}", ""), served.clone());
        }
        router = router.route(route.path, served);
    }
    let unknown = async |method: Method, uri: Uri| {
        if uri.path().starts_with(PREFIX) {
            registry::not_found(uri).await.into_response()
        } else if uri.path().starts_with(iceberg::PREFIX) {
            iceberg::not_served(method, uri).await.into_response()
        } else {
            Problem::not_found(uri.path()).into_response()
        }
    };
    router
        .method_not_allowed_fallback(async |method: Method, uri: Uri| {
            Problem::not_allowed(&method, &uri)
        })
        .merge(registry::routes(app, PREFIX))
        .merge(iceberg::routes(app))
        .fallback(unknown)
        .with_state(app.clone())
}
