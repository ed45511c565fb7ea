//! Authentication by TLS client certificate. The certificate's common name selects the policy.

use std::collections::BTreeSet;

use auth::Owner;
use iam::ClientCertificate;
use s3_types::{ErrorCode, S3Error};
use types::Timestamp;
use x509_parser::parse_x509_certificate;

/// Prefix of the names of users authenticated by certificate.
pub(crate) const PROVIDER_NAME: &str = "tls";

/// Returns the federated user that a certificate identifies, and the certificate's expiry.
pub(crate) fn authenticate(
    cert: Option<&ClientCertificate>,
    now: Timestamp,
) -> Result<(Owner, Timestamp), S3Error> {
    let deny = |reason| S3Error::new(ErrorCode::AccessDenied, reason);
    let missing = "This request requires HTTPS and a client certificate.";
    let ClientCertificate(cert) = cert.ok_or_else(|| deny(missing))?;
    let parsed = parse_x509_certificate(cert);
    let (_, certificate) = parsed.map_err(|_| deny("The client certificate cannot be parsed."))?;
    let mut names = certificate.subject().iter_common_name();
    let name = match (names.next(), names.next()) {
        (Some(name), None) => name.as_str().ok().filter(|name| !name.is_empty()),
        _ => None,
    };
    let name =
        name.ok_or_else(|| deny("The client certificate must have exactly one common name."))?;
    let expiry = certificate.validity().not_after.timestamp();
    let expiry = u64::try_from(expiry).unwrap_or_default();
    let expiry = Timestamp::from_millis(expiry.saturating_mul(1000));
    // The certificate may have expired since the handshake.
    if expiry <= now {
        return Err(deny("The client certificate is no longer valid."));
    }
    let policies = BTreeSet::from([name.to_owned()]);
    Ok((
        Owner::Federated(format!("{PROVIDER_NAME}={name}"), policies),
        expiry,
    ))
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DistinguishedName, DnType, KeyPair, date_time_ymd};

    use super::*;

    const NOW: u64 = 1_800_000_000_000;

    fn client_cert(name: Option<&str>, last_year: i32) -> ClientCertificate {
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        if let Some(name) = name {
            params.distinguished_name.push(DnType::CommonName, name);
        }
        params.not_after = date_time_ymd(last_year, 1, 1);
        let certificate = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
        ClientCertificate(certificate.der().to_vec().into())
    }

    #[test]
    fn certificate_grants_one_policy_until_it_expires() {
        let login = |cert: Option<ClientCertificate>| {
            authenticate(cert.as_ref(), Timestamp::from_millis(NOW)).map_err(|error| error.code)
        };
        let policies = BTreeSet::from(["readonly".to_owned()]);
        let owner = Owner::Federated("tls=readonly".to_owned(), policies);
        let expiry = Timestamp::from_millis(1_893_456_000_000);
        assert_eq!(
            login(Some(client_cert(Some("readonly"), 2030))),
            Ok((owner, expiry))
        );
        let denied = Err(ErrorCode::AccessDenied);
        for other in [
            None,
            Some(client_cert(None, 2030)),
            Some(client_cert(Some(""), 2030)),
            Some(client_cert(Some("readonly"), 2027)),
            Some(ClientCertificate([48, 1].into())),
        ] {
            assert_eq!(login(other), denied);
        }
    }
}
