//! The tokens of service accounts, and the listener at which this node's pods use them.
//!
//! A pod talks to its own node, so it has the API during a partition. Its token is not stored: it
//! is valid on that node for as long as the pod's allocation exists.

use std::io::{self, Write as _};
use std::net::Ipv4Addr;
use std::path::Path;

use aws_lc_rs::hmac;
use data_encoding::HEXLOWER;
use gossip_core::sign::Key;
use runtime::net::overlay::GATEWAY;
use tokio::net::TcpListener;

use crate::tasks::{Launcher, Listener};

const PREFIX: &str = "slp-";
const HOST: &str = "kubernetes.default.svc";

/// Below the data directory: the certificate, and then its key.
const PEM_FILE: &str = "pod-api.pem";
const CERTIFICATE_END: &str = "-----END CERTIFICATE-----\n";

fn signing_key(node: &Key) -> hmac::Key {
    hmac::Key::new(hmac::HMAC_SHA256, &[b"starling pod token 1", &node.seed()[..]].concat())
}

pub(super) fn token(node: &Key, (tender, index): (u64, u32)) -> String {
    let subject = format!("{PREFIX}{tender}-{index}");
    format!(
        "{subject}-{}",
        HEXLOWER.encode(hmac::sign(&signing_key(node), subject.as_bytes()).as_ref())
    )
}

/// The tender and index of the allocation for which this node made a token.
pub(crate) fn verify(node: &Key, token: &str) -> Option<(u64, u32)> {
    let (subject, tag) = token.rsplit_once('-')?;
    let (tender, index) = subject.strip_prefix(PREFIX)?.split_once('-')?;
    hmac::verify(&signing_key(node), subject.as_bytes(), &HEXLOWER.decode(tag.as_bytes()).ok()?)
        .ok()?;
    tender.parse().ok().zip(index.parse().ok())
}

/// Where client libraries look for the API.
pub(super) fn variables(is_on_host: bool) -> [(&'static str, String); 3] {
    [
        ("KUBERNETES_SERVICE_HOST", if is_on_host { HOST.to_owned() } else { GATEWAY.to_string() }),
        ("KUBERNETES_SERVICE_PORT", "443".to_owned()),
        ("KUBERNETES_SERVICE_PORT_HTTPS", "443".to_owned()),
    ]
}

/// Opens it unless it is open, and returns its certificate.
pub(crate) async fn open_listener(launcher: &Launcher) -> io::Result<String> {
    let open = async || {
        let data = launcher.agent.facts.data.clone();
        let pem = tokio::task::spawn_blocking(move || load_pem(&data)).await??;
        let certificate =
            pem.split_inclusive(CERTIFICATE_END).next().unwrap_or_default().to_owned();
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        launcher.network.serve_api_at(listener.local_addr()?.port());
        launcher.serve(Listener::Pods(listener, pem));
        Ok(certificate)
    };
    launcher.pods.certificate.get_or_try_init(open).await.cloned()
}

/// Clients read the certificate once, so it must outlive the agent.
fn load_pem(data: &Path) -> io::Result<String> {
    match std::fs::read_to_string(data.join(PEM_FILE)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        found => return found,
    }
    let names = [
        "kubernetes",
        "kubernetes.default",
        HOST,
        "kubernetes.default.svc.cluster.local",
        &GATEWAY.to_string(),
    ]
    .map(str::to_owned);
    let made = rcgen::generate_simple_self_signed(names).map_err(io::Error::other)?;
    let (pem, mut file) = (
        made.cert.pem() + &made.signing_key.serialize_pem(),
        tempfile::NamedTempFile::new_in(data)?,
    );
    file.write_all(pem.as_bytes())?;
    file.as_file().sync_all()?;
    file.persist(data.join(PEM_FILE))?;
    Ok(pem)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_valid_for_one_allocation_of_one_node() {
        let [own, other] = [1, 2].map(|seed| Key::from_seed([seed; 32]));
        let token = token(&own, (7, 3));
        assert_eq!([verify(&own, &token), verify(&other, &token)], [Some((7, 3)), None]);
        for at in 0..token.len() {
            let mut changed = token.clone().into_bytes();
            changed[at] ^= 1;
            assert_eq!(verify(&own, &String::from_utf8_lossy(&changed)), None);
        }
    }
}
