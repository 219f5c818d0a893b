//! The flags of the TCP listeners.

use std::ffi::OsString;
use std::net::{IpAddr, SocketAddr};
use std::path::{PathBuf, absolute};

use clap::Args;
use starling_agent::event_loop::TcpOptions;

const HEADING: &str =
    "Listeners (by default those of `cluster configure`; `off` keeps one closed here)";

/// An address, or `off`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Listen(pub(crate) Option<SocketAddr>);

#[derive(Clone, Debug, Default, Args)]
pub(crate) struct ListenerArgs {
    /// Serve the API and the dashboard over HTTPS [default port: 7829]
    #[arg(long, value_name = "ADDR", env = "STARLING_HTTP_LISTEN", value_parser = listen::<7829>, help_heading = HEADING)]
    http_listen: Option<Listen>,
    /// PEM certificate chain for HTTPS listeners [default: issued by DATA/http-cert.pem]
    #[arg(long, value_name = "FILE", env = "STARLING_HTTP_CERT", requires = "http_key", help_heading = HEADING)]
    http_cert: Option<PathBuf>,
    /// PEM private key of --http-cert
    #[arg(long, value_name = "FILE", env = "STARLING_HTTP_KEY", requires = "http_cert", help_heading = HEADING)]
    http_key: Option<PathBuf>,
    /// Serve the Mesos scheduler API over plain HTTP [default port: 5050]
    #[arg(long, value_name = "ADDR", env = "STARLING_MESOS_LISTEN", value_parser = listen::<5050>, help_heading = HEADING)]
    mesos_listen: Option<Listen>,
    /// Serve Marathon's REST API over plain HTTP [default port: 8080]
    #[arg(long, value_name = "ADDR", env = "STARLING_MARATHON_LISTEN", value_parser = listen::<8080>, help_heading = HEADING)]
    marathon_listen: Option<Listen>,
    /// Point zk:// clients to this node's Mesos listener [default port: 2181]
    #[arg(long, value_name = "ADDR", env = "STARLING_ZK_LISTEN", value_parser = listen::<2181>, help_heading = HEADING)]
    zk_listen: Option<Listen>,
    /// Serve a subset of the Kubernetes API over HTTPS [default port: 6443]
    #[arg(long, value_name = "ADDR", env = "STARLING_KUBE_LISTEN", value_parser = listen::<6443>, help_heading = HEADING)]
    kube_listen: Option<Listen>,
    /// Serve the Docker Engine API on this Unix socket; its users are admins
    #[arg(long, value_name = "PATH", env = "STARLING_DOCKER_SOCKET", help_heading = HEADING)]
    docker_socket: Option<PathBuf>,
    /// Let Mesos and Marathon clients without a token act as deployers
    #[arg(long, value_name = "BOOL", env = "STARLING_ALLOW_ANONYMOUS", num_args = 0..=1, require_equals = true, default_missing_value = "true", help_heading = HEADING)]
    allow_anonymous: Option<bool>,
    /// With false, open none of the cluster's listeners; with true, forget this host's saved addresses
    #[arg(long, value_name = "BOOL", env = "STARLING_CLUSTER_LISTENERS", num_args = 0..=1, require_equals = true, default_missing_value = "true", help_heading = HEADING)]
    cluster_listeners: Option<bool>,
}

pub(crate) fn listen<const PORT: u16>(text: &str) -> Result<Listen, String> {
    let bare = text.parse::<IpAddr>().ok().map(|ip| SocketAddr::new(ip, PORT));
    match text.parse().or_else(|_| format!("{text}:{PORT}").parse()).ok().or(bare) {
        None if text != "off" => {
            Err(format!("use an address such as 0.0.0.0, [::] or 127.0.0.1:{PORT}, or off"))
        }
        address => Ok(Listen(address)),
    }
}

impl ListenerArgs {
    pub(crate) fn options(self) -> TcpOptions {
        let all = [
            ("http", self.http_listen),
            ("mesos", self.mesos_listen),
            ("marathon", self.marathon_listen),
            ("zk", self.zk_listen),
            ("kube", self.kube_listen),
        ];
        let full = |path: Option<PathBuf>| path.map(|it| absolute(&it).unwrap_or(it));
        TcpOptions {
            listeners: all
                .into_iter()
                .filter_map(|(name, it)| Some((name.to_owned(), it?.0)))
                .collect(),
            http_certificate: full(self.http_cert).zip(full(self.http_key)),
            allow_anonymous: self.allow_anonymous,
            cluster_listeners: self.cluster_listeners,
            docker_socket: self
                .docker_socket
                .and_then(|it| if it.as_os_str() == "off" { Some(it) } else { full(Some(it)) }),
        }
    }
}

/// The flags that stand for these options.
pub(crate) fn arguments(options: &TcpOptions) -> Vec<OsString> {
    let listeners = options.listeners.iter().map(|(name, address)| {
        format!("--{name}-listen={}", address.map_or("off".to_owned(), |it| it.to_string()))
    });
    let anonymous = options.allow_anonymous.map(|it| format!("--allow-anonymous={it}"));
    let shared = options
        .cluster_listeners
        .filter(|own| !own)
        .map(|_| "--cluster-listeners=false".to_owned());
    let mut all: Vec<OsString> = listeners.chain(anonymous).chain(shared).map(Into::into).collect();
    all.extend(options.docker_socket.iter().flat_map(|it| ["--docker-socket".into(), it.into()]));
    if let Some((chain, key)) = &options.http_certificate {
        all.extend(["--http-cert".into(), chain.into(), "--http-key".into(), key.into()]);
    }
    all
}
