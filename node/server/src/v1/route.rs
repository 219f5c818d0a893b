//! A route with the types of its request and response.
//!
//! The router and the OpenAPI document come from one list of these, so neither can miss a route.

use axum::Extension;
use axum::Router;
use axum::extract::DefaultBodyLimit;
use axum::extract::Request;
use axum::handler::Handler;
use axum::http::Uri;
use axum::middleware::from_fn_with_state;
use axum::middleware::{Next, from_fn};
use axum::response::Response;
use axum::routing::{self, MethodRouter};
use schemars::generate::SchemaSettings;
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde_json::{Value, json};
use starling_agent::error::ServiceError;
use starling_agent::service::Principal;
use starling_agent::service::Service;
use starling_agent::service::members::finish;
use starling_api::access::Role;
use starling_api::types::Failure;

use crate::body::{Decoding, Limit, Unread, reserve_reply};

const JSON: &str = "application/json";

type Describe = fn(&mut SchemaGenerator) -> Schema;

/// A media type, and its schema if it is JSON.
struct Content(&'static str, Option<Describe>);

impl Content {
    fn of<T: JsonSchema>() -> Self {
        Self(JSON, Some(SchemaGenerator::subschema_for::<T>))
    }

    fn describe(&self, generator: &mut SchemaGenerator) -> Value {
        let schema = self.1.map(|describe| describe(generator).to_value()).filter(Value::is_object);
        let media_type = self.0;
        json!({ media_type: schema.map_or_else(|| json!({}), |it| json!({ "schema": it })) })
    }
}

pub(super) struct Route {
    method: &'static str,
    path: &'static str,
    /// The handler's name, which is the operation id.
    name: &'static str,
    handler: MethodRouter<Service>,
    queries: Vec<Describe>,
    request: Option<Content>,
    response: Option<Content>,
    is_uninterruptible: bool,
}

impl Route {
    pub(super) fn get<H: Handler<T, Service>, T: 'static>(path: &'static str, handler: H) -> Self {
        Self::new::<H>("get", path, routing::get(handler))
    }

    pub(super) fn post<H: Handler<T, Service>, T: 'static>(path: &'static str, handler: H) -> Self {
        Self::new::<H>("post", path, routing::post(handler))
    }

    pub(super) fn delete<H: Handler<T, Service>, T: 'static>(
        path: &'static str,
        handler: H,
    ) -> Self {
        Self::new::<H>("delete", path, routing::delete(handler))
    }

    fn new<H>(method: &'static str, path: &'static str, handler: MethodRouter<Service>) -> Self {
        let name = std::any::type_name::<H>().rsplit("::").next().unwrap_or(path);
        Self {
            method,
            path,
            name,
            handler,
            queries: Vec::new(),
            request: None,
            response: None,
            is_uninterruptible: false,
        }
    }

    pub(super) fn query<T: JsonSchema>(mut self) -> Self {
        self.queries.push(T::json_schema);
        self
    }

    /// A JSON body, which is read only if the caller has this role.
    pub(super) fn body<T: JsonSchema>(self, role: Role) -> Self {
        self.body_with::<T>(Limit::OBJECT, move |_| role)
    }

    pub(super) fn body_with<T: JsonSchema>(
        self,
        limit: Limit,
        role: impl Fn(&Uri) -> Role + Clone + Send + Sync + 'static,
    ) -> Self {
        let name = self.name;
        let read = move |Extension(principal), request: Request, next| {
            read_body(principal, (role(request.uri()), name), limit, request, next)
        };
        let handler =
            self.handler.route_layer(DefaultBodyLimit::disable()).route_layer(from_fn(read));
        Self { request: Some(Content::of::<T>()), handler, ..self }
    }

    pub(super) fn returns<T: JsonSchema>(self) -> Self {
        Self { response: Some(Content::of::<T>()), ..self }
    }

    pub(super) fn consumes(self, media_type: &'static str) -> Self {
        Self { request: Some(Content(media_type, None)), ..self }
    }

    pub(super) fn produces(self, media_type: &'static str) -> Self {
        Self { response: Some(Content(media_type, None)), ..self }
    }

    /// The handler runs to its end even if the caller disconnects.
    pub(super) fn uninterruptible(self) -> Self {
        Self { is_uninterruptible: true, ..self }
    }

    pub(super) fn mount(self, router: Router<Service>, service: &Service) -> Router<Service> {
        let mut handler = self.handler;
        if self.is_uninterruptible {
            handler = handler.route_layer(from_fn_with_state(service.clone(), finish));
        }
        router.route(self.path, handler)
    }

    fn parameters(&self, generator: &mut SchemaGenerator) -> Vec<Value> {
        let mut all = Vec::new();
        for name in self.path.split('/').filter_map(|it| it.strip_prefix('{')?.strip_suffix('}')) {
            let schema = json!({ "type": "string", "minLength": 1 });
            all.push(json!({ "name": name, "in": "path", "required": true, "schema": schema }));
        }
        for describe in &self.queries {
            let query = describe(generator).to_value();
            for (name, schema) in query["properties"].as_object().into_iter().flatten() {
                let required =
                    query["required"].as_array().is_some_and(|it| it.contains(&json!(name)));
                all.push(
                    json!({ "name": name, "in": "query", "required": required, "schema": schema }),
                );
            }
        }
        all
    }

    fn operation(&self, generator: &mut SchemaGenerator) -> Value {
        let failure = Content::of::<Failure>().describe(generator);
        let mut operation = json!({
            "operationId": self.name,
            "parameters": self.parameters(generator),
            "responses": {
                "2XX": { "description": "Done (200), or stored and under way (202)" },
                "default": { "description": "An error with a stable code", "content": failure },
            },
        });
        if let Some(content) = &self.request {
            operation["requestBody"] =
                json!({ "required": true, "content": content.describe(generator) });
        }
        if let Some(content) = &self.response {
            operation["responses"]["2XX"]["content"] = content.describe(generator);
        }
        operation
    }
}

async fn read_body(
    principal: Principal,
    (role, operation): (Role, &str),
    limit: Limit,
    request: Request,
    next: Next,
) -> Result<Response, ServiceError> {
    let (mut head, body) = request.into_parts();
    let body = Unread::new(body);
    principal.authorize(role, operation)?;
    let (bytes, memory) = body.read(&principal, limit).await?;
    let memory = Decoding::new(memory);
    head.extensions.insert(memory.clone());
    reserve_reply(&principal, next.run(Request::from_parts(head, bytes.into())).await).await
}

/// The OpenAPI 3.1 document of `routes`.
pub(super) fn document(routes: impl Iterator<Item = Route>) -> Value {
    let mut settings = SchemaSettings::draft2020_12();
    settings.definitions_path = "/components/schemas".into();
    let mut generator = settings.into_generator();
    let mut paths = json!({});
    for route in routes {
        paths[route.path][route.method] = route.operation(&mut generator);
    }
    json!({
        "openapi": "3.1.0",
        "info": { "title": "Starling", "version": env!("CARGO_PKG_VERSION") },
        "paths": paths,
        "components": { "schemas": generator.take_definitions(true) },
    })
}
