//! Tests against a bundle that was made with GNU tar and the minisign program.

use super::*;

const BUNDLE: &[u8] = include_bytes!("golden.bundle");
const KEY: &str = "RWRKjqwELTNx1ttLh/7nTkcusb5MHbZJuPK3avTXwodK+2aDI49C2QH6";
const OTHER_KEY: &str = "RWSwWExApOOl85wH4fhWgyWfEq0Pf5G8n3KNH5xirEFvU3z1UyPMJYH3";

/// Runs every check except that of the platform.
fn open(bytes: &[u8], keys: &str) -> Result<(Manifest, Vec<u8>), Error> {
    let bundle = Bundle::parse(bytes)?;
    let manifest = TrustedKeys::parse(keys)
        .unwrap()
        .verify(bundle.manifest, bundle.signature)?;
    let binary = bundle.binary.ok_or(Error::Truncated)?;
    manifest.check_binary(binary)?;
    Ok((manifest, binary.to_vec()))
}

#[test]
fn bundle_opens_only_with_its_signing_key() {
    let (manifest, binary) = open(BUNDLE, &format!("{OTHER_KEY}, {KEY}")).unwrap();
    assert_eq!(
        (manifest.build.version.as_str(), &binary[..]),
        ("1.2.3", &b"binary"[..])
    );
    assert_eq!(open(BUNDLE, OTHER_KEY), Err(Error::BadSignature));
    assert_eq!(open(BUNDLE, ""), Err(Error::NoTrustedKey));
    assert_eq!(TrustedKeys::parse("off"), None);
}

#[test]
fn bundle_of_another_platform_is_rejected() {
    let result = Bundle::parse(BUNDLE)
        .unwrap()
        .verify(&TrustedKeys::parse(KEY).unwrap());
    assert_eq!(result, Err(Error::WrongPlatform("plan9-mips".to_owned())));
}

#[test]
fn damage_is_rejected_unless_it_only_affects_padding() {
    let intact = open(BUNDLE, KEY);
    for position in (0..BUNDLE.len())
        .filter(|position| BUNDLE[*position] != 0)
        .step_by(3)
    {
        let mut flipped = BUNDLE.to_vec();
        flipped[position] ^= 1;
        let result = open(&flipped, KEY);
        assert!(result.is_err() || result == intact, "flip at {position}");
        assert!(open(&BUNDLE[..position], KEY).is_err(), "cut at {position}");
    }
}

#[test]
fn versions_compare_semantically_and_contain_no_path() {
    assert!(is_newer("1.0.0", "1.0.0-rc.1") && is_newer("0.10.0", "0.9.9"));
    assert!(!is_newer("1.0.0", "1.0.0") && !is_newer("latest", "0.0.1"));
    assert!(!is_version("..") && !is_version("1.0.0-a/../b") && !is_version(""));
}

#[test]
fn signed_binary_is_accepted_only_with_exactly_the_signed_bytes() {
    let trailer = Bundle::parse(BUNDLE).unwrap().trailer();
    let verify = |file: String, key| {
        let keys = TrustedKeys::parse(key).unwrap();
        keys.verify_binary(io::Cursor::new(file)).unwrap_err()
    };
    // The platform is checked last.
    let intact = Error::WrongPlatform("plan9-mips".to_owned());
    for (file, key, error) in [
        (format!("binary{trailer}"), KEY, intact),
        (format!("binary{trailer}"), OTHER_KEY, Error::BadSignature),
        (format!("binarY{trailer}"), KEY, Error::DigestMismatch),
        (format!("binary+{trailer}"), KEY, Error::DigestMismatch),
        (
            format!("binary{trailer}{trailer}"),
            KEY,
            Error::DigestMismatch,
        ),
        (format!("binary{trailer}more\n"), KEY, Error::Unsigned),
        ("binary".to_owned(), KEY, Error::Unsigned),
        (String::new(), KEY, Error::Unsigned),
    ] {
        assert_eq!(verify(file, key), error);
    }
}
