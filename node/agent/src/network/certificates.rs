//! Finds the certificates of routes that are about to expire.

use std::collections::BTreeMap;
use std::sync::Arc;

use gossip_core::object::{Body, Kind};
use gossip_core::sign::Key;

use starling_core::problems::{Code, Condition};

use super::acme;
use super::directory::stored;
use crate::host::clock::wall_now;
use crate::host::tls::Validity;
use crate::objects::StoredValue;
use crate::store::Reader;

/// The stored certificate of each host, with the namespace of its route.
pub(crate) type Stored = BTreeMap<String, (String, StoredValue)>;

pub(crate) fn in_use(reader: Reader<'_>) -> Stored {
    let all = acme::routes(reader).filter_map(|(namespace, route)| {
        let value = stored(reader.core, &acme::certificate_of(&route, namespace)?)?;
        Some((route.host, (namespace.to_owned(), value)))
    });
    all.collect()
}

/// Each certificate is decrypted once.
#[derive(Debug, Default)]
pub(crate) struct Expiries(BTreeMap<String, (Arc<Body>, Validity)>);

impl Expiries {
    pub(crate) fn conditions(&mut self, certificates: Stored, key: &Key) -> Vec<Condition> {
        let (mut before, mut all) = (std::mem::take(&mut self.0), Vec::new());
        for (host, (namespace, value)) in certificates {
            let is_acme = value.body.object.kind == Kind::Acme.as_str();
            let read = || {
                let bytes = value.plaintext(Kind::Secret, key)?;
                match is_acme {
                    true => Validity::of(&acme::Certificate::read(&bytes)?.pem),
                    false => Validity::of(&String::from_utf8_lossy(&bytes)),
                }
            };
            let known = before.remove(&host).filter(|(body, _)| Arc::ptr_eq(body, &value.body));
            let Some(validity) = known.map(|(_, validity)| validity).or_else(read) else {
                continue;
            };
            all.extend(validity.expiry(wall_now()).map(|expiry| {
                let hint = match is_acme {
                    true => {
                        "ACME has not renewed it; see the problem certificate_missing".to_owned()
                    }
                    false => format!("store a new one in the {}", value.body.object),
                };
                let cause = format!("the certificate of {host} {expiry}");
                Condition::new(Code::CertificateExpiring, &host, cause, hint)
                    .in_namespace(&namespace)
            }));
            self.0.insert(host, (value.body, validity));
        }
        all
    }
}
