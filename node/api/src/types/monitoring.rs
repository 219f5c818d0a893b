//! Alert receivers, the syslog server, and the usage of hosts. Times are in Unix milliseconds.

use std::fmt;
use std::ops::RangeInclusive;

use gossip_core::id::NodeId;
use gossip_core::slot::check_name;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
pub use starling_core::problems::Problem;
use url::{Host, Url};

use super::Complaint;

const URL_BYTES_MAX: usize = 2048;
const HEARTBEAT_INTERVALS_S: RangeInclusive<u64> = 5..=86_400;
const HEARTBEAT_INTERVAL_S: u64 = 60;
const ALERTMANAGER_PATH: &str = "/api/v2/alerts";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum AlertFormat {
    Webhook,
    Ntfy,
    Slack,
    Alertmanager,
    /// It gets no alerts, but a GET request at each interval.
    Heartbeat,
}

impl AlertFormat {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Webhook => "webhook",
            Self::Ntfy => "ntfy",
            Self::Slack => "slack",
            Self::Alertmanager => "alertmanager",
            Self::Heartbeat => "heartbeat",
        }
    }

    fn guess(url: &Url) -> Self {
        match url.host_str().unwrap_or_default() {
            _ if url.path().ends_with(ALERTMANAGER_PATH) => Self::Alertmanager,
            "hooks.slack.com" => Self::Slack,
            host if host.starts_with("ntfy.") => Self::Ntfy,
            _ => Self::Webhook,
        }
    }
}

/// `POST /v1/alerts`.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
pub struct AddAlert {
    /// It is stored encrypted, and never returned.
    pub url: String,
    /// The default is the name of the format.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// The default depends on the URL.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub format: Option<AlertFormat>,
    /// The seconds between two heartbeats.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub interval_s: Option<u64>,
}

impl fmt::Debug for AddAlert {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AddAlert").field("name", &self.name).finish_non_exhaustive()
    }
}

/// A checked receiver. Its URL is a secret, which `Debug` omits.
#[derive(Clone, PartialEq, Eq)]
pub struct Receiver {
    pub name: String,
    pub url: Url,
    pub format: AlertFormat,
    /// Set for a heartbeat.
    pub interval_s: Option<u64>,
}

impl fmt::Debug for Receiver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Receiver").field("name", &self.name).finish_non_exhaustive()
    }
}

impl TryFrom<AddAlert> for Receiver {
    type Error = Complaint;

    fn try_from(request: AddAlert) -> Result<Self, Complaint> {
        let invalid = |why: &dyn fmt::Display| {
            Complaint::new("bad_request", "invalid alert receiver")
                .because(why)
                .hint("see `starling alert add --help`")
        };
        let mut url = Url::parse(&request.url)
            .map_err(|error| invalid(&format!("the URL cannot be parsed: {error}")))?;
        if !["http", "https"].contains(&url.scheme()) || url.as_str().len() > URL_BYTES_MAX {
            return Err(invalid(
                &"the URL must begin with http:// or https://, and have at most 2,048 bytes",
            ));
        }
        let format = request.format.unwrap_or_else(|| AlertFormat::guess(&url));
        if format == AlertFormat::Alertmanager && url.path() == "/" {
            url.set_path(ALERTMANAGER_PATH);
        }
        let interval_s = match (format, request.interval_s) {
            (AlertFormat::Heartbeat, None) => Some(HEARTBEAT_INTERVAL_S),
            (AlertFormat::Heartbeat, Some(given)) if HEARTBEAT_INTERVALS_S.contains(&given) => {
                Some(given)
            }
            (_, Some(_)) => {
                return Err(invalid(&"only a heartbeat has an interval, from 5 s to 1 day"));
            }
            (_, None) => None,
        };
        let name = request.name.unwrap_or_else(|| format.as_str().to_owned());
        check_name(&name).map_err(|error| invalid(&error))?;
        Ok(Self { name, url, format, interval_s })
    }
}

impl From<Receiver> for AddAlert {
    fn from(Receiver { name, url, format, interval_s }: Receiver) -> Self {
        Self { url: url.into(), name: Some(name), format: Some(format), interval_s }
    }
}

/// One item of `GET /v1/alerts`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct AlertView {
    pub name: String,
    /// Absent while this node cannot decrypt the receiver.
    pub format: Option<AlertFormat>,
    pub host: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub interval_s: Option<u64>,
    /// The name of the node that sends.
    pub sender: String,
    /// The notifications that wait for delivery.
    pub queued: u64,
    /// Those that a full queue has dropped.
    pub dropped: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_delivery: Option<u64>,
    /// Why the last attempt failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// The end of the present silence.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub silenced_until: Option<u64>,
}

/// `POST /v1/alert-silence`.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
pub struct SilenceAlerts {
    /// It replaces the present silence. 0 ends that.
    pub duration_s: u64,
}

/// `POST /v1/alert-test`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct TestAlerts {
    /// The default is every receiver.
    pub name: Option<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct AlertTest {
    pub sender: String,
    pub deliveries: Vec<Delivery>,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Delivery {
    pub name: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// `GET` and `POST /v1/syslog`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SyslogSettings {
    /// `udp://HOST[:PORT]`, `tcp://HOST[:PORT]` or `tls://HOST[:PORT]`. Null while there is none.
    pub address: Option<String>,
    /// The CA of a TLS server as PEM, if hosts do not trust it already. A request without one keeps
    /// the present CA, and an empty one removes it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SyslogTransport {
    Udp,
    Tcp,
    Tls,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SyslogServer {
    pub transport: SyslogTransport,
    pub host: String,
    pub port: u16,
}

impl SyslogSettings {
    /// The settings after this request. Only a TLS server keeps the CA.
    #[must_use]
    pub fn over(self, old: Self) -> Self {
        let is_tls = self.server().is_ok_and(|server| server.transport == SyslogTransport::Tls);
        Self { ca: self.ca.or(old.ca.filter(|_| is_tls)).filter(|ca| !ca.is_empty()), ..self }
    }

    pub fn server(&self) -> Result<SyslogServer, Complaint> {
        let invalid = |why: &dyn fmt::Display| {
            Complaint::new("bad_request", "invalid syslog server")
                .because(why)
                .hint("use udp://HOST[:514], tcp://HOST[:514] or tls://HOST[:6514]")
        };
        let address = self.address.as_deref().filter(|address| address.len() <= URL_BYTES_MAX);
        let url = Url::parse(address.unwrap_or_default()).map_err(|error| invalid(&error))?;
        let (transport, port) = match url.scheme() {
            "udp" => (SyslogTransport::Udp, 514),
            "tcp" => (SyslogTransport::Tcp, 514),
            // Docker calls it `tcp+tls`.
            "tls" | "tcp+tls" => (SyslogTransport::Tls, 6514),
            _ => return Err(invalid(&"it has no known protocol")),
        };
        let host = match url.host().ok_or_else(|| invalid(&"it has no host"))? {
            Host::Ipv6(address) => address.to_string(),
            host => host.to_string(),
        };
        let has_more = !["", "/"].contains(&url.path())
            || url.query().or(url.fragment()).or(url.password()).is_some()
            || !url.username().is_empty();
        if has_more || url.port() == Some(0) {
            return Err(invalid(&"it can have only a host and a port above 0"));
        }
        if self.ca.is_some() && transport != SyslogTransport::Tls {
            return Err(invalid(&"a CA is only for tls://"));
        }
        Ok(SyslogServer { transport, host, port: url.port().unwrap_or(port) })
    }
}

/// One item of `GET /v1/usage`: what a host really uses, including programs that are no tasks.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct HostUsage {
    #[schemars(with = "String")]
    pub node: NodeId,
    pub name: String,
    pub cpu_milli: u64,
    pub cpu_used_milli: u64,
    pub memory_bytes: u64,
    pub memory_used_bytes: u64,
    /// The file system of the data directory.
    pub disk_bytes: u64,
    pub disk_used_bytes: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn receiver(url: &str, format: Option<AlertFormat>) -> Result<Receiver, Complaint> {
        AddAlert { url: url.to_owned(), name: None, format, interval_s: None }.try_into()
    }

    #[test]
    fn the_format_follows_from_the_url() {
        for (url, format) in [
            ("https://hooks.slack.com/services/T/B/x", AlertFormat::Slack),
            ("https://ntfy.sh/topic", AlertFormat::Ntfy),
            ("http://[::1]:9093/prefix/api/v2/alerts", AlertFormat::Alertmanager),
            ("https://user:secret@example.org/hook", AlertFormat::Webhook),
        ] {
            let checked = receiver(url, None).expect("valid");
            assert_eq!((checked.format, checked.name.as_str()), (format, format.as_str()));
            assert_eq!(Receiver::try_from(AddAlert::from(checked.clone())), Ok(checked));
        }
        let bare = receiver("http://monitor:9093", Some(AlertFormat::Alertmanager));
        assert_eq!(bare.expect("valid").url.path(), ALERTMANAGER_PATH);
    }

    #[test]
    fn a_refusal_does_not_repeat_the_url() {
        for url in ["s3cret", "ftp://example.org/s3cret", "http://[s3cret", "file:///s3cret"] {
            let refusal = receiver(url, None).expect_err("invalid");
            assert!(!format!("{refusal:?}").contains("s3cret"), "{refusal:?}");
        }
    }

    #[test]
    fn a_syslog_address_has_a_protocol_a_host_and_a_default_port() {
        let server = |address: &str| {
            let parsed = SyslogSettings { address: Some(address.to_owned()), ca: None }.server();
            parsed.ok().map(|server| (server.transport, server.host, server.port))
        };
        assert_eq!(server("udp://logs"), Some((SyslogTransport::Udp, "logs".into(), 514)));
        assert_eq!(server("tls://[::1]"), Some((SyslogTransport::Tls, "::1".into(), 6514)));
        assert_eq!(
            server("tcp://192.0.2.1:9"),
            Some((SyslogTransport::Tcp, "192.0.2.1".into(), 9))
        );
        for invalid in
            ["", "logs:514", "http://logs", "tcp://", "tcp://a/b", "tcp://u@a", "udp://a:0"]
        {
            assert_eq!(server(invalid), None, "{invalid}");
        }
    }
}
