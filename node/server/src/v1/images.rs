//! Routes for images.

use axum::body::Body;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use futures::StreamExt as _;
use starling_agent::error::ServiceError;
use starling_agent::images::manage::transfer::RejectedUpload;
use starling_agent::peer::http::Query;
use starling_agent::peer::write_timeout::Impatience;
use starling_agent::service::{ByteStream, Principal, Service};
use starling_api::image_types::{ImageDetail, ImageList, RemovedImages, TaggedImage};
use starling_api::query::{
    EnsureQuery, Named, Prune, PullQuery, RemoveImageQuery, TagQuery, VerifyQuery,
};

use super::route::Route;
use super::{NDJSON, TAR, streamed};

pub(super) fn routes() -> Vec<Route> {
    vec![
        Route::get("/v1/images", list_images).returns::<ImageList>(),
        Route::get("/v1/images/inspect", inspect_image).query::<Named>().returns::<ImageDetail>(),
        Route::delete("/v1/images", remove_image)
            .query::<RemoveImageQuery>()
            .returns::<RemovedImages>()
            .uninterruptible(),
        Route::post("/v1/images/prune", prune_images)
            .query::<Prune>()
            .returns::<RemovedImages>()
            .uninterruptible(),
        Route::post("/v1/images/tag", tag_image).query::<TagQuery>().returns::<TaggedImage>(),
        Route::get("/v1/images/save", save_images).query::<Named>().produces(TAR),
        Route::post("/v1/images/bring", fetch_image).query::<Named>().produces(NDJSON),
        Route::post("/v1/images/pull", pull_image).query::<PullQuery>().produces(NDJSON),
        Route::post("/v1/images/ensure", ensure_image).query::<EnsureQuery>().produces(NDJSON),
        Route::post("/v1/images/push", push_image).query::<Named>().produces(NDJSON),
        Route::post("/v1/images/verify", verify_images).query::<VerifyQuery>().produces(NDJSON),
        Route::post("/v1/images/load", load_images).consumes(TAR).produces(NDJSON),
        Route::post("/v1/images/import", import_image).consumes(TAR).produces(NDJSON),
    ]
}

async fn list_images(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
) -> Result<Response, ServiceError> {
    Ok(Json(service.list_images(&principal).await?).into_response())
}

async fn inspect_image(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Query(query): Query<Named>,
) -> Result<Response, ServiceError> {
    Ok(Json(service.inspect_image(&principal, query).await?).into_response())
}

async fn remove_image(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Query(query): Query<RemoveImageQuery>,
) -> Result<Response, ServiceError> {
    Ok(Json(service.remove_image(&principal, query).await?).into_response())
}

async fn prune_images(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Query(query): Query<Prune>,
) -> Result<Response, ServiceError> {
    Ok(Json(service.prune_images(&principal, query).await?).into_response())
}

async fn tag_image(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Query(query): Query<TagQuery>,
) -> Result<Response, ServiceError> {
    Ok(Json(service.tag_image(&principal, query).await?).into_response())
}

async fn save_images(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Extension(impatience): Extension<Impatience>,
    Query(query): Query<Vec<(String, String)>>,
) -> Result<Response, ServiceError> {
    Ok(streamed(TAR, service.save_images(&principal, impatience, query).await?))
}

async fn fetch_image(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Query(query): Query<Named>,
) -> Result<Response, ServiceError> {
    Ok(streamed(NDJSON, service.fetch_image(&principal, query).await?))
}

async fn pull_image(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Query(query): Query<PullQuery>,
) -> Result<Response, ServiceError> {
    Ok(streamed(NDJSON, service.pull_image(&principal, query).await?))
}

async fn ensure_image(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Query(query): Query<EnsureQuery>,
) -> Result<Response, ServiceError> {
    Ok(streamed(NDJSON, service.ensure_image(&principal, query).await?))
}

async fn push_image(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Query(query): Query<Named>,
) -> Result<Response, ServiceError> {
    Ok(streamed(NDJSON, service.push_image(&principal, query).await?))
}

async fn verify_images(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Query(query): Query<VerifyQuery>,
) -> Result<Response, ServiceError> {
    Ok(streamed(NDJSON, service.verify_images(&principal, query).await?))
}

async fn load_images(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    body: Body,
) -> Result<Response, ServiceError> {
    Ok(uploaded(service.load_images(&principal, archive(body)).await))
}

async fn import_image(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Query(query): Query<Vec<(String, String)>>,
    body: Body,
) -> Result<Response, ServiceError> {
    Ok(uploaded(service.import_image(&principal, query, archive(body)).await))
}

pub(super) fn archive(body: Body) -> ByteStream {
    Box::pin(body.into_data_stream().map(|data| data.map_err(std::io::Error::other)))
}

/// Streams the progress of an upload, or sends the error and then drains the request.
fn uploaded(result: Result<ByteStream, RejectedUpload>) -> Response {
    match result {
        Ok(progress) => streamed(NDJSON, progress),
        Err(RejectedUpload { error, drain }) => {
            let (parts, body) = error.into_response().into_parts();
            let end = futures::stream::once(drain).filter_map(|()| std::future::ready(None));
            Response::from_parts(parts, Body::from_stream(body.into_data_stream().chain(end)))
        }
    }
}
