//! The address of a host that is reached through SSH.

use std::fmt;
use std::str::FromStr;

use url::Url;

/// `[ssh://][USER@]HOST[:PORT][/SOCKET]`. No part of it can be taken for an option of `ssh`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SshAddress {
    pub user: Option<String>,
    pub host: String,
    pub port: Option<u16>,
    /// The agent's socket, unless it is the default one.
    pub socket: Option<String>,
}

#[derive(Debug, thiserror::Error)]
#[error("expected [USER@]HOST[:PORT], such as pi@192.0.2.1 or root@[2001:db8::1]:2222")]
pub struct BadSshAddress;

impl FromStr for SshAddress {
    type Err = BadSshAddress;

    fn from_str(text: &str) -> Result<Self, BadSshAddress> {
        let is_plain = |text: &str, others: &str| {
            let is_allowed = |c: char| c.is_ascii_alphanumeric() || others.contains(c);
            !text.is_empty() && !text.starts_with('-') && text.chars().all(is_allowed)
        };
        let text = text.strip_prefix("ssh://").unwrap_or(text);
        let (user, rest) =
            text.rsplit_once('@').map_or((None, text), |(user, rest)| (Some(user), rest));
        let url = Url::parse(&format!("ssh://{rest}")).map_err(|_invalid| BadSshAddress)?;
        let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
        let is_valid = user.is_none_or(|user| is_plain(user, "._-@"))
            && is_plain(rest, "._-:/[]")
            && !rest.contains("//");
        (is_valid && !host.is_empty())
            .then(|| Self {
                user: user.map(str::to_owned),
                host: host.to_owned(),
                port: url.port(),
                socket: Some(url.path().to_owned()).filter(|path| path.len() > 1),
            })
            .ok_or(BadSshAddress)
    }
}

impl fmt::Display for SshAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.user.iter().try_for_each(|user| write!(f, "{user}@"))?;
        if self.host.contains(':') {
            write!(f, "[{}]", self.host)
        } else {
            f.write_str(&self.host)
        }?;
        self.port.iter().try_for_each(|port| write!(f, ":{port}"))?;
        f.write_str(self.socket.as_deref().unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ssh_addresses_round_trip_and_carry_no_options() {
        for text in
            ["My_Alias", "pi@192.0.2.1", "me@corp@h:22", "root@[2001:db8::1]:2222/run/a.sock"]
        {
            assert_eq!(
                format!("ssh://{text}").parse::<SshAddress>().expect(text).to_string(),
                text
            );
        }
        for text in
            ["", "-F", "a@-F", "-l@h", "a:secret@h", "h:99999", "h;id", "@h", "http://h", "/a"]
        {
            assert!(text.parse::<SshAddress>().is_err(), "{text}");
        }
    }
}
