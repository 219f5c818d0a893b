//! Why a task did not start, as values beside the message.
//!
//! The detail is optional in task records and in a supervisor's reports. The message is complete
//! without it, so a reader that does not know the detail can ignore it.

use serde::{Deserialize, Serialize};

use crate::container::Publish;

/// The longest field that is kept. It must fit into the space reserved for a task's end.
const FIELD_CHARS: usize = 100;

/// The field of a launch that kept it from starting, and the cause.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StartDetail {
    /// What is wrong with the field.
    pub cause: StartCause,
    /// The field's path, such as `container.mounts[2].target` or `limits.io_weight`.
    pub field: String,
}

/// What is wrong with a field of a launch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum StartCause {
    /// Its value is invalid, or names something that cannot be used.
    Invalid,
    /// This machine lacks a feature or a privilege that it needs.
    Unsupported,
    /// It sets a limit that cannot be enforced.
    Limit,
    /// It publishes a host port that is in use.
    PortInUse {
        /// The port.
        publish: Publish,
    },
    /// A cause that a later release recorded.
    #[serde(other)]
    Unknown,
}

impl StartDetail {
    /// Boxed, because every error and end that can carry a detail would otherwise grow by its size.
    pub fn boxed(cause: StartCause, field: &str) -> Box<Self> {
        Box::new(Self { cause, field: field.chars().take(FIELD_CHARS).collect() })
    }

    /// The failure's message without the `FIELD: ` that the runtime puts before some of them.
    pub fn problem<'a>(&self, reason: &'a str) -> &'a str {
        let rest = reason.strip_prefix(self.field.as_str());
        rest.and_then(|rest| rest.strip_prefix(": ")).unwrap_or(reason)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::container::Protocol;
    use crate::launch::{End, StartFault};

    /// The variant as release 6799d1ba declares it.
    #[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(rename_all = "snake_case")]
    enum PreviousEnd {
        NotStarted { fault: StartFault, reason: String },
    }

    fn end(detail: Option<Box<StartDetail>>) -> End {
        End::NotStarted { fault: StartFault::System, reason: "why".to_owned(), detail }
    }

    #[test]
    fn an_end_is_readable_with_and_without_its_detail() {
        let previous =
            PreviousEnd::NotStarted { fault: StartFault::System, reason: "why".to_owned() };
        let text = serde_json::to_string(&previous).expect("written");
        assert_eq!(serde_json::from_str::<End>(&text).expect("read"), end(None));
        assert_eq!(serde_json::to_string(&end(None)).expect("written"), text);

        let host_ip = Some(std::net::Ipv4Addr::LOCALHOST.into());
        let publish = Publish {
            host_ip,
            host_port: 80,
            port: 81,
            protocol: Protocol::Tcp,
            more: 0,
            is_floating: false,
        };
        let port = StartCause::PortInUse { publish };
        for cause in [StartCause::Invalid, StartCause::Unsupported, StartCause::Limit, port] {
            let end = end(Some(StartDetail::boxed(cause, "field")));
            let text = serde_json::to_string(&end).expect("written");
            assert_eq!(serde_json::from_str::<End>(&text).expect("read"), end);
            assert_eq!(serde_json::from_str::<PreviousEnd>(&text).expect("read"), previous);
        }
    }

    #[test]
    fn a_cause_of_a_later_release_is_unknown() {
        let cause = serde_json::from_str::<StartCause>(r#"{"kind":"later","more":1}"#);
        assert_eq!(cause.expect("read"), StartCause::Unknown);
    }
}
