use std::fs;
use std::slice::from_ref;

use rcgen::{CertificateParams, KeyPair};
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, ClientConnection, RootCertStore, ServerConnection};

use super::*;

/// Writes a self-signed pair and returns its certificate.
fn write_pair(directory: &Path, name: &str) -> CertificateDer<'static> {
    let key = KeyPair::generate().unwrap();
    let params = CertificateParams::new(vec![name.to_owned()]).unwrap();
    let certificate = params.self_signed(&key).unwrap();
    fs::create_dir_all(directory).unwrap();
    fs::write(directory.join("public.crt"), certificate.pem()).unwrap();
    fs::write(directory.join("private.key"), key.serialize_pem()).unwrap();
    certificate.der().clone()
}

fn files(directory: &Path) -> Tls {
    Tls::Files(CertificateFiles {
        certificate: directory.join("public.crt"),
        private_key: directory.join("private.key"),
        extra_certs_dir: Some(directory.to_owned()),
        password: None,
    })
}

fn load(tls: &Tls) -> Arc<Certificates> {
    Certificates::load(tls, &[]).unwrap().unwrap()
}

/// Performs a handshake for `name`, trusting only `roots`, and returns the server's certificate.
fn handshake(
    certificates: &Arc<Certificates>,
    roots: &[CertificateDer<'static>],
    name: &'static str,
) -> Result<CertificateDer<'static>, rustls::Error> {
    let mut store = RootCertStore::empty();
    for root in roots {
        store.add(root.clone()).unwrap();
    }
    let provider = Arc::new(default_provider());
    let client = ClientConfig::builder_with_provider(provider);
    let client = client.with_safe_default_protocol_versions().unwrap();
    let mut client = client.with_root_certificates(store).with_no_client_auth();
    client.alpn_protocols = vec![b"http/1.1".to_vec()];
    let name = ServerName::try_from(name).unwrap();
    let mut client = ClientConnection::new(Arc::new(client), name).unwrap();
    let config = Arc::new(certificates.server_config(&[]).unwrap());
    let mut server = ServerConnection::new(config).unwrap();
    while client.is_handshaking() || server.is_handshaking() {
        let mut wire = Vec::new();
        client.write_tls(&mut wire).unwrap();
        server.read_tls(&mut wire.as_slice()).unwrap();
        server.process_new_packets()?;
        let mut wire = Vec::new();
        server.write_tls(&mut wire).unwrap();
        client.read_tls(&mut wire.as_slice()).unwrap();
        client.process_new_packets()?;
    }
    assert_eq!(client.alpn_protocol(), Some(&b"http/1.1"[..]));
    Ok(client.peer_certificates().unwrap()[0].clone().into_owned())
}

#[test]
fn invalid_files_fail_with_one_line_error() {
    let dir = tempfile::tempdir().unwrap();
    let tls = files(dir.path());
    let failure = || {
        let error = Certificates::load(&tls, &[]).unwrap_err().to_string();
        assert_eq!(error.lines().count(), 1, "{error}");
        error
    };
    assert!(failure().contains("public.crt: No such file"));
    write_pair(dir.path(), "a.example");
    let key = fs::read_to_string(dir.path().join("private.key")).unwrap();
    write_pair(dir.path(), "b.example");
    fs::write(dir.path().join("private.key"), &key).unwrap();
    assert!(failure().contains("do not match"));
    let encrypted = key.replace("PRIVATE KEY", "ENCRYPTED PRIVATE KEY");
    fs::write(dir.path().join("private.key"), encrypted).unwrap();
    assert!(failure().contains("set SARSEN_CERT_PASSWD"));
    fs::write(dir.path().join("private.key"), "junk").unwrap();
    assert!(failure().contains("private.key: no PEM"));
    write_pair(dir.path(), "b.example");
    fs::write(dir.path().join("public.crt"), "").unwrap();
    assert!(failure().contains("public.crt: no PEM"));
    write_pair(dir.path(), "b.example");
    fs::create_dir(dir.path().join("half")).unwrap();
    fs::write(dir.path().join("half/public.crt"), "").unwrap();
    let (reloaded, errors) = load(&tls).refresh();
    assert_eq!(
        (reloaded, errors.len()),
        (0, 0),
        "it is skipped, and reported only once"
    );
}

#[test]
fn selects_certificate_by_sni_or_falls_back_to_default() {
    let dir = tempfile::tempdir().unwrap();
    let main = write_pair(dir.path(), "main.example");
    let wild = write_pair(&dir.path().join("wild"), "*.other.example");
    write_pair(&dir.path().join("CAs"), "main.example");
    let certificates = load(&files(dir.path()));
    let roots = [main.clone(), wild.clone()];
    assert_eq!(
        handshake(&certificates, &roots, "main.example"),
        Ok(main.clone())
    );
    assert_eq!(
        handshake(&certificates, &roots, "x.other.example"),
        Ok(wild)
    );
    assert!(handshake(&certificates, &roots, "stranger.example").is_err());
    let chosen = certificates.select(Some("stranger.example")).unwrap();
    assert_eq!(chosen.cert, [main]);
}

#[test]
fn reloads_valid_files_and_keeps_previous_on_error() {
    let dir = tempfile::tempdir().unwrap();
    let first = write_pair(dir.path(), "a.example");
    let certificates = load(&files(dir.path()));
    assert_eq!(certificates.refresh().0, 0, "nothing has changed");
    assert_eq!(
        handshake(&certificates, from_ref(&first), "a.example"),
        Ok(first.clone())
    );

    let good = fs::read(dir.path().join("private.key")).unwrap();
    fs::write(
        dir.path().join("private.key"),
        "not a key, and of another length",
    )
    .unwrap();
    let (reloaded, errors) = certificates.refresh();
    assert_eq!((reloaded, errors.len()), (0, 1));
    assert_eq!(
        certificates.refresh().1.len(),
        0,
        "an error is reported only once"
    );
    assert_eq!(
        handshake(&certificates, from_ref(&first), "a.example"),
        Ok(first.clone())
    );

    fs::write(dir.path().join("private.key"), good).unwrap();
    fs::remove_file(dir.path().join("public.crt")).unwrap();
    assert_eq!(certificates.refresh().0, 0);
    assert_eq!(
        handshake(&certificates, from_ref(&first), "a.example"),
        Ok(first.clone())
    );

    let second = write_pair(dir.path(), "a.example");
    let extra = write_pair(&dir.path().join("more"), "b.example");
    assert_eq!(certificates.refresh().0, 2);
    let roots = [first, second.clone(), extra.clone()];
    assert_eq!(
        handshake(&certificates, &roots, "a.example"),
        Ok(second.clone())
    );
    assert_eq!(handshake(&certificates, &roots, "b.example"), Ok(extra));
    fs::remove_dir_all(dir.path().join("more")).unwrap();
    certificates.refresh();
    assert_eq!(
        certificates.select(Some("b.example")).unwrap().cert,
        [second]
    );
}

#[test]
fn generated_certificate_verifies_against_generated_ca() {
    let dir = tempfile::tempdir().unwrap();
    let certificates = load(&Tls::Auto(dir.path().to_owned()));
    let path = certificates.generated_ca_path().unwrap();
    let root: CertificateDer<'static> =
        rustls::pki_types::pem::PemObject::from_pem_file(path).unwrap();
    for name in ["localhost", "127.0.0.1", "::1"] {
        assert!(
            handshake(&certificates, from_ref(&root), name).is_ok(),
            "{name}"
        );
    }
    assert!(handshake(&certificates, &[root], "example.org").is_err());
}
