//! The formats of names, keys and paths.

use std::net::IpAddr;

const LABEL_BYTES_MAX: usize = 63;
const NAME_BYTES_MAX: usize = 253;
const PORT_NAME_BYTES_MAX: usize = 15;

#[derive(Clone, Copy)]
pub(super) enum Syntax {
    AnnotationKey,
    Cidr,
    DataKey,
    DnsLabel,
    DnsName,
    Host,
    LabelKey,
    LabelValue,
    PathSegment,
    Percentage,
    PortName,
    RelativePath,
    ServiceName,
    Variable,
}

impl Syntax {
    pub(super) fn accepts(self, text: &str) -> bool {
        let is_letter = |letter: char| letter.is_ascii_lowercase();
        match self {
            Self::AnnotationKey => Self::LabelKey.accepts(&text.to_ascii_lowercase()),
            Self::Cidr => text.split_once('/').is_some_and(|(address, bits)| {
                matches!(
                    (address.parse::<IpAddr>(), bits.parse::<u8>()),
                    (Ok(IpAddr::V4(_)), Ok(0..=32)) | (Ok(IpAddr::V6(_)), Ok(0..=128))
                )
            }),
            Self::DataKey => {
                (1..=NAME_BYTES_MAX).contains(&text.len())
                    && consists_of(text, b"-_.")
                    && text != "."
                    && !text.starts_with("..")
            }
            Self::DnsLabel => text.len() <= LABEL_BYTES_MAX && is_dns_word(text),
            Self::DnsName => text.len() <= NAME_BYTES_MAX && text.split('.').all(is_dns_word),
            Self::Host => Self::DnsName.accepts(text.strip_prefix("*.").unwrap_or(text)),
            Self::LabelKey => match text.split_once('/') {
                Some((prefix, name)) => Self::DnsName.accepts(prefix) && is_label_word(name),
                None => is_label_word(text),
            },
            Self::LabelValue => text.is_empty() || is_label_word(text),
            Self::PathSegment => !matches!(text, "" | "." | "..") && !text.contains(['/', '%']),
            Self::Percentage => percentage(text).is_some(),
            Self::PortName => {
                text.len() <= PORT_NAME_BYTES_MAX
                    && is_dns_word(text)
                    && text.contains(is_letter)
                    && !text.contains("--")
            }
            Self::RelativePath => {
                !text.starts_with('/') && text.split('/').all(|part| part != "..")
            }
            Self::ServiceName => Self::DnsLabel.accepts(text) && text.starts_with(is_letter),
            Self::Variable => text.bytes().all(|byte| matches!(byte, b' '..=b'~') && byte != b'='),
        }
    }

    pub(super) fn description(self) -> &'static str {
        match self {
            Self::AnnotationKey | Self::LabelKey => {
                "a valid key; use up to 63 letters, digits and inner '-', '_' or '.', \
                after an optional prefix such as example.com/"
            }
            Self::Cidr => "a network such as 10.0.0.0/8",
            Self::DataKey => "a valid key; use letters, digits, '-', '_' and '.'",
            Self::DnsLabel => "a lowercase DNS name of up to 63 characters, without dots",
            Self::DnsName | Self::Host => "a lowercase DNS name",
            Self::LabelValue => {
                "a label value; use up to 63 letters, digits and inner '-', '_' or '.'"
            }
            Self::PathSegment => "a valid name; it cannot be '.' or '..', or contain '/' or '%'",
            Self::Percentage => "an integer, or a percentage such as 25%",
            Self::PortName => {
                "a port name; use up to 15 of a-z, 0-9 and '-', or an unquoted number"
            }
            Self::RelativePath => "a relative path without '..'",
            Self::ServiceName => {
                "a lowercase DNS name of up to 63 characters, with a letter first and no dots"
            }
            Self::Variable => "a variable name; use printable ASCII characters other than '='",
        }
    }
}

pub(super) fn percentage(text: &str) -> Option<u64> {
    text.strip_suffix('%').filter(|digits| !digits.starts_with('+'))?.parse().ok()
}

fn consists_of(text: &str, punctuation: &[u8]) -> bool {
    text.bytes().all(|byte| byte.is_ascii_alphanumeric() || punctuation.contains(&byte))
}

fn is_word(text: &str, inner_punctuation: &[u8]) -> bool {
    let is_edge = |letter: char| letter.is_ascii_alphanumeric();
    text.starts_with(is_edge) && text.ends_with(is_edge) && consists_of(text, inner_punctuation)
}

fn is_dns_word(text: &str) -> bool {
    is_word(text, b"-") && !text.bytes().any(|byte| byte.is_ascii_uppercase())
}

fn is_label_word(text: &str) -> bool {
    text.len() <= LABEL_BYTES_MAX && is_word(text, b"-_.")
}
