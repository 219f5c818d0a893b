//! The log of a pod's container.

use axum::http::header;
use axum::response::IntoResponse as _;
use futures::StreamExt as _;
use starling_api::frameworks::kubernetes::Resource;
use starling_api::frameworks::kubernetes::pod::task_of;
use starling_api::query::LogQuery;

use super::call::Call;
use super::status::Reply;
use crate::streams::{LogFormat, produced, records};

pub(super) async fn read(call: &Call) -> Reply {
    let pod = call.get(Resource::Pod).await?;
    let ago = call.number::<u64>("sinceSeconds")?.map(|seconds| {
        jiff::Timestamp::now().as_nanosecond() - i128::from(seconds) * 1_000_000_000
    });
    let since = ago.or_else(|| {
        Some(call.value("sinceTime")?.parse::<jiff::Timestamp>().ok()?.as_nanosecond())
    });
    let mut format = LogFormat {
        timestamps: call.flag("timestamps"),
        since_ns: since.and_then(|time| time.try_into().ok()).unwrap_or(0),
        ..LogFormat::default()
    };
    let query = LogQuery {
        follow: call.flag("follow"),
        tail: call.number::<usize>("tailLines")?,
        previous: call.flag("previous"),
        last: true,
        ..LogQuery::default()
    };
    let mut room = call.number::<usize>("limitBytes")?.unwrap_or(usize::MAX);
    let mut items = records(
        call.service
            .read_logs(&call.principal, task_of(&pod, call.value("container"))?, query)
            .await?,
    );
    let body = produced(&call.service, async move |to| {
        while let Some(item) = items.next().await {
            let mut bytes = format.lines(item, |_| String::new()).1.concat();
            bytes.truncate(room);
            room -= bytes.len();
            to.send(Ok(bytes.into())).await.ok().filter(|()| room > 0)?;
        }
        Some(())
    });
    Ok(([(header::CONTENT_TYPE, "text/plain")], body).into_response())
}
