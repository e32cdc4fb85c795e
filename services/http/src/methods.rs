//! Replacements for axum's `get`, `post` and the like, which hide the type of the handler.
//!
//! axum wraps a handler in several generic services, and for each of their functions the compiler
//! proves again that the handler's future is `Send`. With one type for all handlers, those services
//! are compiled once.

use std::pin::Pin;
use std::sync::Arc;

use axum::extract::Request;
use axum::handler::Handler;
use axum::response::Response;
use axum::routing::{self, MethodRouter};

use crate::app::App;

type BoxedFuture = Pin<Box<dyn Future<Output = Response> + Send>>;

#[derive(Clone)]
struct BoxedHandler(Arc<dyn Fn(Request, App) -> BoxedFuture + Send + Sync>);

impl Handler<(), App> for BoxedHandler {
    type Future = BoxedFuture;

    fn call(self, request: Request, app: App) -> BoxedFuture {
        (self.0)(request, app)
    }
}

macro_rules! methods {
    ($($method:ident)*) => {$(
        pub(crate) fn $method<X>(handler: impl Handler<X, App>) -> MethodRouter<App> {
            routing::$method(BoxedHandler(Arc::new(move |request, app| {
                Box::pin(handler.clone().call(request, app))
            })))
        }
    )*};
}
methods!(get head post put patch delete);
