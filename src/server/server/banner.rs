//! The startup banner.

use std::fmt::Write;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use admin_types::info::FaultTolerance;
use server_config::Banner;
use server_host::secret::Secret;
use types::Geometry;

/// The values shown in the banner.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct BannerInfo {
    /// Whether this binary was built with the release profile.
    pub(crate) release_build: bool,
    /// Where the server listens.
    pub(crate) listening: Vec<SocketAddr>,
    /// Where the web console listens; empty if it is off.
    pub(crate) console: Vec<SocketAddr>,
    /// Where websites are served; empty if they are off.
    pub(crate) websites: Vec<SocketAddr>,
    /// The addresses of this machine, for a listener on every interface.
    pub(crate) interfaces: Vec<IpAddr>,
    /// How clients connect.
    pub(crate) transport: ClientTransport,
    /// The names and addresses for which clients can verify the certificate.
    pub(crate) verifiable_hosts: Vec<String>,
    /// The name of the root user.
    pub(crate) root_user: String,
    /// The root password, if this start generated it. It is shown only once.
    pub(crate) new_password: Option<Secret>,
    /// The number of online drives, and the total.
    pub(crate) drives: (usize, usize),
    /// The erasure code of the `STANDARD` storage class.
    pub(crate) geometry: Geometry,
    /// The failures that the layout tolerates when all drives are healthy.
    pub(crate) tolerance: FaultTolerance,
    /// The most drives of one set that are on the same disk.
    pub(crate) drives_per_disk: usize,
    /// Where the cluster secret is stored, and whether it needs a backup.
    pub(crate) secret_location: String,
    /// Whether the S3 and admin APIs reject root.
    pub(crate) root_disabled: bool,
}

/// How clients connect.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ClientTransport {
    /// Plain HTTP.
    Http,
    /// HTTPS with the operator's certificates.
    Https,
    /// HTTPS with generated certificates. Clients must trust this CA file.
    GeneratedCa(PathBuf),
}

/// Renders the banner. A generated password is shown even in quiet mode.
pub(crate) fn render(banner: Banner, info: &BannerInfo) -> String {
    let mut text = String::new();
    if banner == Banner::Quiet && info.new_password.is_none() {
        return text;
    }
    if banner == Banner::Full {
        describe(&mut text, info);
    }
    if let Some(password) = &info.new_password {
        line(&mut text, "Root user", &info.root_user);
        line(&mut text, "Root password", password.expose());
        text.push_str("This password was generated and is shown only once. Store it safely.\n");
    }
    if banner == Banner::Full && info.root_disabled {
        line(&mut text, "Root access", "disabled by API_ROOT_ACCESS=off");
    } else if banner == Banner::Full {
        next_steps(&mut text, info);
    }
    text
}

/// Returns a warning if clients connect without TLS.
pub(crate) fn transport_warning(transport: &ClientTransport) -> Option<&'static str> {
    match transport {
        ClientTransport::Http => Some(
            "plain HTTP: objects are not encrypted in transit. Put public.crt and private.key \
             into ~/.sarsen/certs, or start with --tls auto",
        ),
        ClientTransport::Https | ClientTransport::GeneratedCa(_) => None,
    }
}

fn describe(text: &mut String, info: &BannerInfo) {
    let (online, total) = info.drives;
    line(text, "Sarsen", release::VERSION);
    let build = if info.release_build {
        "release"
    } else {
        "development (unoptimised; build with --release for production)"
    };
    line(text, "Build", build);
    line(text, "S3 API", &endpoints(info, &info.listening).join("  "));
    if !info.console.is_empty() {
        line(text, "Console", &endpoints(info, &info.console).join("  "));
    }
    if !info.websites.is_empty() {
        line(
            text,
            "Websites",
            &endpoints(info, &info.websites).join("  "),
        );
    }
    if let ClientTransport::GeneratedCa(path) = &info.transport {
        line(text, "Trust", &path.display().to_string());
    }
    let (data, parity) = (info.geometry.data(), info.geometry.parity());
    line(
        text,
        "Drives",
        &format!("{online} of {total} online, erasure code {data}+{parity}"),
    );
    describe_tolerance(text, info);
    line(text, "Secret", &info.secret_location);
    if info.new_password.is_none() {
        line(text, "Root user", &info.root_user);
    }
}

fn describe_tolerance(text: &mut String, info: &BannerInfo) {
    let (online, total) = info.drives;
    let condition = if online < total {
        " once all are online"
    } else {
        ""
    };
    for (name, tolerance) in [
        ("Reads", info.tolerance.read),
        ("Writes", info.tolerance.write),
        ("Admin changes", info.tolerance.cluster_state),
    ] {
        if let Some(tolerance) = tolerance {
            let caveat = tolerance.shared_disk_caveat(info.drives_per_disk);
            line(
                text,
                name,
                &format!("{tolerance} may fail{condition}{caveat}"),
            );
        }
    }
}

/// Returns a URL of the S3 API, with a host that passes TLS verification if there is one.
fn example_endpoint(info: &BannerInfo) -> String {
    let addresses = addresses(info, &info.listening);
    let hosts = &info.verifiable_hosts;
    let covered = addresses
        .iter()
        .find(|address| hosts.contains(&address.ip().to_string()));
    let name = hosts.iter().find(|host| host.parse::<IpAddr>().is_err());
    let authority = match (covered, name, addresses.first()) {
        (None, Some(name), Some(first)) => format!("{name}:{}", first.port()),
        (Some(address), ..) | (None, None, Some(address)) => address.to_string(),
        (None, _, None) => return String::new(),
    };
    format!("{}://{authority}", scheme(info))
}

fn next_steps(text: &mut String, info: &BannerInfo) {
    let endpoint = example_endpoint(info);
    let trust = match &info.transport {
        ClientTransport::GeneratedCa(path) => {
            format!("  install -Dt ~/.mc/certs/CAs {}\n", path.display())
        }
        ClientTransport::Http | ClientTransport::Https => String::new(),
    };
    let user = &info.root_user;
    write!(
        text,
        "\nTry it:\n{trust}  sarsen alias set mystore {endpoint} {user}\n  \
         sarsen mb mystore/first-bucket\n  sarsen cp FILE mystore/first-bucket/\n"
    )
    .expect("writing to a String cannot fail");
}

fn line(text: &mut String, name: &str, value: &str) {
    writeln!(text, "{name:<13} {value}").expect("writing to a String cannot fail");
}

fn scheme(info: &BannerInfo) -> &'static str {
    if info.transport == ClientTransport::Http {
        "http"
    } else {
        "https"
    }
}

fn endpoints(info: &BannerInfo, listeners: &[SocketAddr]) -> Vec<String> {
    let url = |address: SocketAddr| format!("{}://{address}", scheme(info));
    addresses(info, listeners).into_iter().map(url).collect()
}

/// Returns the addresses of `listeners`, with IPv4 and loopback addresses first.
fn addresses(info: &BannerInfo, listeners: &[SocketAddr]) -> Vec<SocketAddr> {
    let mut addresses: Vec<SocketAddr> = Vec::new();
    for listening in listeners {
        if listening.ip().is_unspecified() {
            let with_port = |ip: &IpAddr| SocketAddr::new(*ip, listening.port());
            addresses.extend(info.interfaces.iter().map(with_port));
        } else {
            addresses.push(*listening);
        }
    }
    addresses.sort_unstable_by_key(|address| (address.is_ipv6(), !address.ip().is_loopback()));
    addresses.dedup();
    addresses
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample_info() -> BannerInfo {
        let drives = |drives| {
            Some(admin_types::info::Tolerance {
                drives,
                ..Default::default()
            })
        };
        BannerInfo {
            release_build: true,
            listening: vec!["[::]:9000".parse().unwrap()],
            websites: Vec::new(),
            console: vec!["127.0.0.1:9001".parse().unwrap()],
            interfaces: ["10.0.0.5", "::1", "127.0.0.1"]
                .map(|ip| ip.parse().unwrap())
                .to_vec(),
            transport: ClientTransport::Http,
            verifiable_hosts: Vec::new(),
            root_user: "ann".to_owned(),
            new_password: None,
            drives: (4, 4),
            geometry: Geometry::new(2, 2).unwrap(),
            drives_per_disk: 1,
            tolerance: FaultTolerance {
                read: drives(2),
                write: drives(1),
                cluster_state: drives(1),
            },
            secret_location: "in /state/cluster-secret".to_owned(),
            root_disabled: false,
        }
    }

    #[test]
    fn full_banner_shows_endpoints_and_next_steps() {
        let expected = "\
Sarsen        VERSION
Build         release
S3 API        http://127.0.0.1:9000  http://10.0.0.5:9000  http://[::1]:9000
Console       http://127.0.0.1:9001
Drives        4 of 4 online, erasure code 2+2
Reads         2 drives or 0 nodes may fail
Writes        1 drive or 0 nodes may fail
Admin changes 1 drive or 0 nodes may fail
Secret        in /state/cluster-secret
Root user     ann

Try it:
  sarsen alias set mystore http://127.0.0.1:9000 ann
  sarsen mb mystore/first-bucket
  sarsen cp FILE mystore/first-bucket/
";
        let expected = expected.replace("VERSION", release::VERSION);
        assert_eq!(render(Banner::Full, &sample_info()), expected);
        assert!(transport_warning(&ClientTransport::Http).is_some());
        assert!(transport_warning(&ClientTransport::Https).is_none());
    }

    #[test]
    fn identifies_a_development_build() {
        let mut info = sample_info();
        info.release_build = false;
        let text = render(Banner::Full, &info);
        assert!(text.contains("Build         development ("), "{text}");
    }

    #[test]
    fn generated_password_is_shown_in_every_mode() {
        let mut info = sample_info();
        assert_eq!(render(Banner::Quiet, &info), "");
        info.new_password = Some(Secret::new("made-just-now"));
        for banner in [Banner::Quiet, Banner::Anonymous, Banner::Full] {
            let text = render(banner, &info);
            assert_eq!(text.matches("made-just-now").count(), 1, "{banner:?}");
            assert_eq!(text.matches("Root user").count(), 1, "{banner:?}");
        }
        assert!(!render(Banner::Anonymous, &info).contains("10.0.0.5"));
    }

    #[test]
    fn shows_bound_address_and_generated_ca() {
        let mut info = sample_info();
        info.listening = vec!["127.0.0.1:7000".parse().unwrap()];
        info.transport = ClientTransport::GeneratedCa("/c/sarsen-ca.crt".into());
        let text = render(Banner::Full, &info);
        assert!(
            text.contains("S3 API        https://127.0.0.1:7000\n"),
            "{text}"
        );
        assert!(
            text.contains("~/.mc/certs/CAs /c/sarsen-ca.crt\n  sarsen alias set"),
            "{text}"
        );
    }
}
