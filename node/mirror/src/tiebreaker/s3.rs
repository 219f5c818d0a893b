//! A prefix of an S3 bucket. `If-None-Match` makes a creation exclusive.

use std::io;
use std::time::Duration;

use reqwest::header::{HeaderMap, HeaderValue, IF_NONE_MATCH};
use reqwest::{Method, Response, StatusCode, Url};
use runtime::http::{Client, Proxies, Trust};
use rusty_s3::{Credentials, S3Action as _, UrlStyle};

use super::S3Address;
use super::remote::OBJECT_BYTES_MAX;
use super::store::unfit;
use crate::frames::invalid;

/// It allows for a server whose clock is ahead.
const SIGNED_FOR: Duration = Duration::from_secs(900);

pub(super) struct Bucket {
    bucket: rusty_s3::Bucket,
    directory: String,
    credentials: Credentials,
    client: Client,
}

fn refusal(action: &str, status: StatusCode) -> io::Error {
    let fix = match status.as_u16() {
        301 | 400 => "; check AWS_DEFAULT_REGION",
        401 | 403 => "; check the keys, their rights on the bucket, the region and the clocks",
        404 => "; create the bucket",
        _ => "",
    };
    io::Error::other(format!("cannot {action}: the server answered {status}{fix}"))
}

impl Bucket {
    pub(super) fn open(address: &S3Address) -> io::Result<Self> {
        let S3Address { endpoint, bucket, directory, region, key_id, key, token, proxies } =
            address.clone();
        let endpoint = endpoint.parse().map_err(invalid)?;
        let tls = Trust::host().client_config().map_err(io::Error::other)?;
        Ok(Self {
            bucket: rusty_s3::Bucket::new(endpoint, UrlStyle::Path, bucket, region)
                .map_err(invalid)?,
            directory,
            credentials: match token {
                Some(token) => Credentials::new_with_token(key_id, key.0, token.0),
                None => Credentials::new(key_id, key.0),
            },
            client: Client::new(tls, Proxies::default().or_environment().or(proxies))
                .bypassing_local(),
        })
    }

    pub(super) fn host(&self) -> String {
        self.bucket.base_url().host_str().unwrap_or_default().to_owned()
    }

    fn key(&self, name: &str) -> String {
        format!("{}/{name}", self.directory)
    }

    async fn send(
        &self,
        method: Method,
        url: Url,
        headers: HeaderMap,
        body: Vec<u8>,
    ) -> io::Result<Response> {
        self.client.send(method, &url, headers, body.into()).await.map_err(io::Error::other)
    }

    pub(super) async fn read(&self, name: &str) -> io::Result<Option<Vec<u8>>> {
        let url = self.bucket.get_object(Some(&self.credentials), &self.key(name)).sign(SIGNED_FOR);
        let mut response = self.send(Method::GET, url, HeaderMap::new(), Vec::new()).await?;
        match response.status() {
            StatusCode::OK => {}
            StatusCode::NOT_FOUND => return Ok(None),
            status => return Err(refusal("read", status)),
        }
        let (mut bytes, cut) =
            (Vec::new(), |error: reqwest::Error| io::Error::other(error.without_url()));
        while bytes.len() <= OBJECT_BYTES_MAX
            && let Some(part) = response.chunk().await.map_err(cut)?
        {
            bytes.extend(part);
        }
        Ok(Some(bytes))
    }

    pub(super) async fn create(&self, name: &str, bytes: Vec<u8>) -> io::Result<bool> {
        let key = self.key(name);
        let mut action = self.bucket.put_object(Some(&self.credentials), &key);
        action.headers_mut().insert("if-none-match", "*");
        let headers = HeaderMap::from_iter([(IF_NONE_MATCH, HeaderValue::from_static("*"))]);
        match self.send(Method::PUT, action.sign(SIGNED_FOR), headers, bytes).await?.status() {
            StatusCode::OK => Ok(true),
            // A conflict is another write of that name, which has not ended yet.
            StatusCode::PRECONDITION_FAILED | StatusCode::CONFLICT => Ok(false),
            StatusCode::NOT_IMPLEMENTED => Err(unfit("its server does not support If-None-Match")),
            status => Err(refusal("write", status)),
        }
    }

    pub(super) async fn remove(&self, name: &str) -> io::Result<()> {
        let url =
            self.bucket.delete_object(Some(&self.credentials), &self.key(name)).sign(SIGNED_FOR);
        match self.send(Method::DELETE, url, HeaderMap::new(), Vec::new()).await?.status() {
            status if status.is_success() || status == StatusCode::NOT_FOUND => Ok(()),
            status => Err(refusal("delete", status)),
        }
    }
}
