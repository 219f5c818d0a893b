//! The certificate authorities of the HTTPS listeners.
//!
//! ```text
//! the cluster's authority ─signs─▶ a node's authority ─signs─▶ its listener's certificate
//! ```
//!
//! A client may trust either authority. So a node serves HTTPS before it has the cluster's key.

use std::collections::BTreeSet;
use std::net::IpAddr;

use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose,
};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use starling_api::types::Complaint;
use x509_parser::extensions::GeneralName;
use x509_parser::x509::X509Name;

use super::tls::Validity;

pub const PEM_HINT: &str =
    "give a PEM file; `openssl x509 -inform der -in FILE` converts a binary one";

pub type Failure = Box<dyn std::error::Error + Send + Sync>;

/// Host names and IP addresses.
pub type Names = BTreeSet<String>;

/// What the first certificate of a PEM text says.
#[derive(Debug)]
pub struct Subject {
    pub name: String,
    pub issuer: String,
    pub names: Names,
    pub is_authority: bool,
}

impl Subject {
    /// The name under which its key signs. OpenSSL stops at a trusted namesake that is no authority.
    pub fn signer(&self) -> String {
        if self.is_authority { self.name.clone() } else { format!("{} issuer", self.name) }
    }

    /// Whether some version of Starling made it.
    pub fn is_generated(&self) -> bool {
        self.name == self.issuer && self.name.starts_with("Starling ")
    }

    pub fn of(pem: &str) -> Result<Self, Failure> {
        let der = CertificateDer::from_pem_slice(pem.as_bytes())?;
        let (_, parsed) = x509_parser::parse_x509_certificate(&der)?;
        let common =
            |name: &X509Name<'_>| name.iter_common_name().flat_map(|name| name.as_str()).collect();
        let listed =
            parsed.subject_alternative_name()?.into_iter().flat_map(|all| &all.value.general_names);
        let names = listed.filter_map(|name| match name {
            GeneralName::DNSName(name) => Some(name.to_lowercase()),
            GeneralName::IPAddress(bytes) => {
                let v4 = <[u8; 4]>::try_from(*bytes).map(IpAddr::from);
                v4.or(<[u8; 16]>::try_from(*bytes).map(IpAddr::from)).ok().map(|ip| ip.to_string())
            }
            _ => None,
        });
        Ok(Self {
            name: common(parsed.subject()),
            issuer: common(parsed.issuer()),
            names: names.collect(),
            is_authority: parsed.is_ca(),
        })
    }
}

/// The certificates of a PEM text, without its key.
pub fn public_part(pem: &str) -> String {
    let all = CertificateDer::pem_slice_iter(pem.as_bytes()).flatten();
    let lines = all.map(|der| data_encoding::BASE64_MIME.encode(&der).replace('\r', ""));
    lines
        .flat_map(|lines| {
            [
                "-----BEGIN CERTIFICATE-----\n".to_owned(),
                lines,
                "-----END CERTIFICATE-----\n".to_owned(),
            ]
        })
        .collect()
}

/// As [`public_part`], for a user's file. It refuses one that has no certificate, or a damaged one.
pub fn trusted_part(pem: &str) -> Result<String, Complaint> {
    let (public, begin) = (public_part(pem), "BEGIN CERTIFICATE-");
    let mut all = CertificateDer::pem_slice_iter(public.as_bytes()).flatten();
    let why = match pem.matches(begin).count() {
        0 => "it has no certificate",
        count if count != public.matches(begin).count() => "a certificate is cut off or indented",
        _ if all.any(|der| x509_parser::parse_x509_certificate(&der).is_err()) => {
            "a certificate is damaged"
        }
        _ => return Ok(public),
    };
    Err(Complaint::new("bad_certificate", "cannot use this certificate authority")
        .because(why)
        .hint(PEM_HINT))
}

fn parameters(name: &str, names: &Names) -> Result<CertificateParams, Failure> {
    let mut params = CertificateParams::new(Vec::from_iter(names.iter().cloned()))?;
    params.distinguished_name.push(DnType::CommonName, name);
    params.use_authority_key_identifier_extension = true;
    Ok(params)
}

pub struct Authority {
    params: CertificateParams,
    key: KeyPair,
}

impl std::fmt::Debug for Authority {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Authority")
    }
}

impl Authority {
    fn new(name: &str, names: &Names, key: KeyPair) -> Result<Self, Failure> {
        let mut params = parameters(name, names)?;
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::DigitalSignature];
        Ok(Self { params, key })
    }

    fn issuer(&self) -> Issuer<'_, &KeyPair> {
        Issuer::from_params(&self.params, &self.key)
    }

    /// Returns the certificate and the key as PEM.
    pub fn generate(names: &Names) -> Result<[String; 2], Failure> {
        // Clients that trust several find each by its subject.
        let Self { params, key } = Self::new(
            &format!("Starling {:016x}", rand::random::<u64>()),
            names,
            KeyPair::generate()?,
        )?;
        Ok([params.self_signed(&key)?.pem(), key.serialize_pem()])
    }

    /// `pem` holds the certificate and the key.
    pub fn open(pem: &str) -> Result<Self, Failure> {
        let key = KeyPair::try_from(&PrivateKeyDer::from_pem_slice(pem.as_bytes())?)?;
        Self::new(&Subject::of(pem)?.signer(), &Names::new(), key)
    }

    /// A listener's certificate and key, as PEM.
    pub fn issue(&self, names: &Names) -> Result<String, Failure> {
        self.sign(parameters("Starling listener", names)?)
    }

    /// A route's certificate and key, as PEM. Apple's systems refuse one that lasts for years.
    pub(crate) fn issue_for(&self, host: &str, validity: Validity) -> Result<String, Failure> {
        let mut params = parameters("Starling route", &[host.to_owned()].into())?;
        let at = |seconds: i64| {
            rcgen::date_time_ymd(1970, 1, 1)
                + std::time::Duration::from_secs(seconds.max(0).unsigned_abs())
        };
        (params.not_before, params.not_after) = (at(validity.from), at(validity.until));
        self.sign(params)
    }

    fn sign(&self, mut params: CertificateParams) -> Result<String, Failure> {
        let key = KeyPair::generate()?;
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        Ok(params.signed_by(&key, &self.issuer())?.pem() + &key.serialize_pem())
    }

    /// The certificate that makes another authority subordinate to this one, as PEM.
    pub fn cross_sign(&self, other: &Self) -> Result<String, Failure> {
        let mut params = other.params.clone();
        // The default derives from the key, and Firefox refuses two certificates with one number.
        params.serial_number = Some(rand::random::<u64>().into());
        Ok(params.signed_by(&other.key, &self.issuer())?.pem())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_users_file_gives_all_its_certificates_and_no_key() {
        let [certificate, key] = Authority::generate(&Names::new()).expect("generated");
        let clean = trusted_part(&certificate).expect("valid");
        for file in [
            format!("{key}{certificate}"),
            certificate.replace('\n', "\r\n"),
            format!("Issuer: x\n{certificate}"),
        ] {
            assert_eq!(trusted_part(&file).as_ref(), Ok(&clean));
        }
        let cut = format!("{certificate}{}", &certificate[..200]);
        for file in [String::new(), key, cut, certificate.replace("MII", "AAA")] {
            assert!(trusted_part(&file).is_err(), "{file}");
        }
    }
}
