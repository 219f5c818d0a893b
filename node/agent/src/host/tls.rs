//! TLS for the agent's own requests, and the validity of certificates.

use gossip_core::moment::WallTime;
use runtime::http::Trust;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;

/// How long before its end a certificate is reported, in seconds.
const EXPIRING_WITHIN: i64 = 14 * 24 * 3600;

/// Trusts this host's CAs, and those in `extra` as PEM.
pub(crate) fn client_config(
    extra: Option<&str>,
) -> Result<rustls::ClientConfig, Box<dyn std::error::Error + Send + Sync>> {
    let mut trust = Trust::host();
    for certificate in CertificateDer::pem_slice_iter(extra.unwrap_or_default().as_bytes()) {
        trust.add(certificate?)?;
    }
    Ok(trust.client_config()?)
}

/// In seconds since 1970.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Validity {
    pub(crate) from: i64,
    pub(crate) until: i64,
}

impl Validity {
    /// Of the first certificate in a PEM text.
    pub(crate) fn of(pem: &str) -> Option<Self> {
        let leaf = CertificateDer::from_pem_slice(pem.as_bytes()).ok()?;
        let validity = x509_parser::parse_x509_certificate(&leaf).ok()?.1.validity().clone();
        Some(Self { from: validity.not_before.timestamp(), until: validity.not_after.timestamp() })
    }

    /// `expires at TIME` or `expired at TIME`, if that is soon or past. ACME renews a certificate
    /// with a third of its life left, so a short-lived one is reported at a quarter.
    pub(crate) fn expiry(self, now: WallTime) -> Option<String> {
        let left = self.until - i64::try_from(now.0 / 1000).ok()?;
        let end = WallTime(u64::try_from(self.until).unwrap_or(0) * 1000);
        let verb = if left > 0 { "expires" } else { "expired" };
        (left <= EXPIRING_WITHIN.min((self.until - self.from) / 4))
            .then(|| format!("{verb} at {}", starling_api::times::timestamp(end)))
    }
}
