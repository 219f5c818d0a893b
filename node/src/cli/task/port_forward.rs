//! `starling port-forward`: listens on this machine and carries each connection into a task.

use std::net::{IpAddr, SocketAddr};
use std::num::NonZeroU16;

use clap::Args;
use futures::{StreamExt as _, stream};
use hyper_util::rt::TokioIo;
use serde_json::json;
use starling_api::text::segment;
use starling_api::types::Complaint;
use tokio::net::{TcpListener, TcpStream};

use crate::cli::errors::Failed;
use crate::cli::output::{Format, Output};
use crate::client::Client;

/// More connections wait until one of these ends.
const CONNECTIONS_MAX: usize = 64;

#[derive(Args, Clone, Debug)]
pub(crate) struct PortForwardArgs {
    /// A job, for any of its running replicas, or JOB.INDEX
    job: String,
    /// [LOCAL:]REMOTE; a local port of 0 chooses a free one
    #[arg(value_name = "PORTS", required = true, value_parser = ports)]
    ports: Vec<(u16, NonZeroU16)>,
    /// The local address to listen on
    #[arg(long, default_value = "127.0.0.1")]
    address: IpAddr,
}

fn ports(text: &str) -> Result<(u16, NonZeroU16), &'static str> {
    let (local, remote) = text.split_once(':').unwrap_or((text, text));
    let local = if local.is_empty() { Some(0) } else { local.parse().ok() };
    local.zip(remote.parse().ok()).ok_or("use a value such as 8080:80, or 80")
}

pub(crate) async fn run(
    args: PortForwardArgs,
    client: &mut Client,
    out: Output,
) -> Result<u8, Failed> {
    let job = args.job.split('.').next().unwrap_or_default();
    client.get(&format!("/v1/jobs/{}", segment(job))).await?;
    let mut accepted = Vec::new();
    for (local, remote) in args.ports {
        let at = SocketAddr::new(args.address, local);
        let listener = TcpListener::bind(at).await.map_err(|error| {
            Complaint::new("port_taken", format!("cannot listen on {at}"))
                .because(error)
                .hint("choose another local port")
        })?;
        let at = listener.local_addr()?;
        match out.format {
            Format::Json => out.json(
                json!({ "local": at, "job": args.job, "port": remote }).to_string().as_bytes(),
            )?,
            Format::Quiet => out.line(&at.to_string())?,
            Format::Human => {
                out.line(&format!("forwarding {at} to port {remote} of {}", args.job))?
            }
        }
        accepted
            .push(stream::poll_fn(move |cx| listener.poll_accept(cx).map(|it| Some((it, remote)))));
    }
    let (client, task) = (&*client, segment(&args.job));
    let serve = |(accepted, port): (std::io::Result<(TcpStream, SocketAddr)>, NonZeroU16)| {
        let path = format!("/v1/tasks/{task}/forward?port={port}");
        async move {
            if let Err(failed) = forward(client, accepted.map(|it| it.0), &path).await {
                failed.report(out.format.failures());
            }
        }
    };
    stream::select_all(accepted).for_each_concurrent(CONNECTIONS_MAX, serve).await;
    Ok(0)
}

async fn forward(
    client: &Client,
    near: std::io::Result<TcpStream>,
    path: &str,
) -> Result<(), Failed> {
    let mut near = near?;
    near.set_nodelay(true)?;
    let mut far = TokioIo::new(client.upgrade(path).await?);
    // Either side may end the connection abruptly.
    let _ = tokio::io::copy_bidirectional(&mut near, &mut far).await;
    Ok(())
}
