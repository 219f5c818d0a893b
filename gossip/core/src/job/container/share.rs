//! An NFS export or SMB share, in the terms of Docker's `local` volume driver.

use serde::{Deserialize, Serialize};

/// The kernel reads one page of options, and the agent adds an address.
const BYTES_MAX: usize = 3072;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Share {
    pub kind: ShareKind,
    /// `[SERVER]:/PATH` or `//SERVER/SHARE`.
    pub device: String,
    /// As for `mount -o`.
    pub options: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ShareKind {
    Nfs,
    Nfs4,
    Cifs,
}

impl ShareKind {
    pub fn named(name: &str) -> Option<Self> {
        [Self::Nfs, Self::Nfs4, Self::Cifs].into_iter().find(|kind| kind.as_str() == name)
    }

    /// The kernel's name for the file system.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Nfs => "nfs",
            Self::Nfs4 => "nfs4",
            Self::Cifs => "cifs",
        }
    }
}

impl Share {
    /// An option without a value has an empty one.
    pub fn option(&self, name: &str) -> Option<&str> {
        let mut all =
            self.options.split(',').map(|option| option.split_once('=').unwrap_or((option, "")));
        all.rfind(|(key, _)| *key == name).map(|(_, value)| value)
    }

    /// The server's name or address, or why the share is invalid.
    pub fn server(&self) -> Result<&str, &'static str> {
        if [&self.device, &self.options]
            .iter()
            .any(|text| text.len() > BYTES_MAX || text.contains('\0'))
        {
            return Err(
                "the device and the options of a share have at most 3,072 bytes each, and no NUL",
            );
        }
        if ["credentials", "cred", "bind", "rbind"].iter().any(|name| self.option(name).is_some()) {
            return Err("a share has no bind or credentials option; give username= and password=");
        }
        let (named, _) = match self.kind {
            ShareKind::Cifs => self
                .device
                .strip_prefix("//")
                .and_then(|rest| rest.split_once('/'))
                .ok_or("write the device of an SMB share as //SERVER/SHARE")?,
            ShareKind::Nfs | ShareKind::Nfs4 => self
                .device
                .split_once(":/")
                .ok_or("write the device of an NFS share as :/PATH or SERVER:/PATH")?,
        };
        Some(self.option("addr").unwrap_or(named).trim_matches(['[', ']']))
            .filter(|server| {
                !server.is_empty()
                    && server
                        .bytes()
                        .all(|byte| byte.is_ascii_alphanumeric() || b"._-:".contains(&byte))
            })
            .ok_or("the share has no valid server; add the option addr=SERVER")
    }
}
