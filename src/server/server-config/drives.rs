//! Expands the drive arguments into groups of drives and their nodes.

use std::path::{Component, Path, PathBuf};

use placement::{ConfiguredParity, expand_drives, parse_groups, parse_pool};
use settings::Key;
use settings::table::{erasure, general, storage_class};
use types::NodeId;

use crate::Config;
use crate::config_file::Pool;
use crate::error::Error;
use crate::nodes::{Endpoint, NodeAddress, Nodes, Scheme, is_url};
use crate::tls::Tls;
use crate::variables::Variables;

/// The drives of one pattern, or of adjacent plain paths.
pub type DriveGroup = placement::DriveGroup<Endpoint>;

impl Config {
    /// Returns the drives that the arguments name.
    pub fn drives(&self) -> impl Iterator<Item = &Endpoint> {
        self.drive_groups.iter().flat_map(|group| &group.drives)
    }
}

/// The groups and the nodes that hold their drives.
#[derive(Debug)]
pub(crate) struct Drives {
    pub(crate) groups: Vec<DriveGroup>,
    /// Ordered by node ID, from 1. Empty if all drives are local directories.
    pub(crate) nodes: Vec<NodeAddress>,
}

/// Parses the drives from the environment, or else from the command line, without writing to disk.
///
/// `port` is this server's port, which is the default for URLs.
pub(crate) fn read(
    vars: &Variables,
    arguments: &[String],
    port: u16,
    tls: &Tls,
    warnings: &mut Vec<String>,
) -> Result<Drives, Error> {
    let arguments = effective_arguments(vars, arguments, warnings);
    check_not_mixed(&arguments)?;
    let set_drives = vars.optional(&erasure::ERASURE_SET_DRIVE_COUNT)?;
    resolve(parse_groups(&arguments, set_drives)?, port, tls, warnings)
}

/// Parses the pools of a configuration file, which replace `arguments` and the variables' drives.
pub(crate) fn parse_pools(
    vars: &Variables,
    pools: &[Pool],
    arguments: &[String],
    warnings: &mut Vec<String>,
) -> Result<Vec<placement::DriveGroup>, Error> {
    if !effective_arguments(vars, arguments, &mut Vec::new()).is_empty() {
        warnings.push(
            "the pools of the configuration file replace the other drive arguments".to_owned(),
        );
    }
    let set_drives = vars.optional(&erasure::ERASURE_SET_DRIVE_COUNT)?;
    let parse = |pool: &Pool| parse_pool(pool.arguments(), set_drives.or(pool.set_drives()));
    let groups: Vec<_> = pools.iter().map(parse).collect::<Result<_, _>>()?;
    let drives = groups.iter().flat_map(|group| group.drives.iter().cloned());
    check_not_mixed(&Vec::from_iter(drives))?;
    Ok(groups)
}

/// Assigns the drives to their nodes, and checks that they can be used together.
pub(crate) fn resolve(
    parsed: Vec<placement::DriveGroup>,
    port: u16,
    tls: &Tls,
    warnings: &mut Vec<String>,
) -> Result<Drives, Error> {
    let mut nodes = Nodes::default();
    let mut groups = Vec::new();
    for group in parsed {
        let drives = group
            .drives
            .iter()
            .map(|drive| parse_endpoint(drive, &mut nodes, port));
        groups.push(DriveGroup {
            drives: drives.collect::<Result<_, _>>()?,
            args: group.args,
            width: group.width,
            is_width_set: group.is_width_set,
            problem: group.problem,
        });
    }
    let nodes = nodes.into_addresses();
    check_scheme(&nodes, tls)?;
    check_not_nested(&groups, &nodes)?;
    warnings.extend(shared_directory_warning(&groups, &nodes));
    Ok(Drives { groups, nodes })
}

/// Parses drives that an operator adds to a running deployment: URLs or absolute paths, with
/// ellipses. `port` is the default for URLs.
///
/// # Errors
///
/// Fails if an argument is malformed.
pub fn parse_endpoints(
    arguments: &[String],
    port: u16,
) -> Result<Vec<(Option<NodeAddress>, PathBuf)>, Error> {
    let parse = |drive: &String| {
        if !is_url(drive) && !drive.starts_with('/') {
            return Err(Error::setting(drive, "not a URL or an absolute path"));
        }
        let mut nodes = Nodes::default();
        let path = parse_endpoint(drive, &mut nodes, port)?.path;
        Ok((nodes.into_addresses().pop(), path))
    };
    expand_drives(arguments)?.iter().map(parse).collect()
}

/// Returns the distinct paths of the drives in `pools` or else the environment, on whichever node.
pub(crate) fn configured_paths(vars: &Variables, pools: &[Pool], port: u16) -> Vec<PathBuf> {
    let drives: Vec<String> = if pools.is_empty() {
        expand_drives(&effective_arguments(vars, &[], &mut Vec::new())).unwrap_or_default()
    } else {
        let groups = pools
            .iter()
            .filter_map(|pool| parse_pool(pool.arguments(), None).ok());
        groups.flat_map(|group| group.drives).collect()
    };
    let mut nodes = Nodes::default();
    let endpoints = drives
        .iter()
        .filter_map(|drive| parse_endpoint(drive, &mut nodes, port).ok());
    let mut paths: Vec<PathBuf> = endpoints.map(|endpoint| endpoint.path).collect();
    paths.sort();
    paths.dedup();
    paths
}

/// Returns the configured parity of `STANDARD` and `REDUCED_REDUNDANCY`.
pub(crate) fn read_parity(vars: &Variables) -> Result<ConfiguredParity, Error> {
    let parity = |key: &Key| match vars.value(key) {
        Some(setting) => setting
            .value
            .parse()
            .map(Some)
            .map_err(|error: placement::Error| setting.error(error.to_string())),
        None => Ok(None),
    };
    Ok(ConfiguredParity {
        standard: parity(&storage_class::STANDARD)?,
        reduced: parity(&storage_class::RRS)?,
    })
}

fn effective_arguments(
    vars: &Variables,
    arguments: &[String],
    warnings: &mut Vec<String>,
) -> Vec<String> {
    let synonyms = [general::ARGS, general::VOLUMES, general::ENDPOINTS];
    let Some(setting) = synonyms.iter().find_map(|setting| vars.value(setting)) else {
        return arguments.to_vec();
    };
    let drives = setting.value.split_whitespace().map(str::to_owned);
    let drives: Vec<String> = drives.take_while(|word| !word.starts_with('#')).collect();
    // MinIO's systemd unit passes the same drives in both ways.
    if !arguments.is_empty() && arguments != drives {
        let name = &setting.name;
        warnings.push(format!("{name} replaces the drives of the command line"));
    }
    drives
}

/// Rejects a mix of URLs and directories. All nodes get the same arguments, so a plain directory
/// would not identify a node.
fn check_not_mixed(arguments: &[String]) -> Result<(), Error> {
    if let Some(argument) = arguments.iter().find(|argument| lacks_scheme(argument)) {
        let problem =
            "missing scheme: start a URL with http:// or https://, or a local directory with ./";
        return Err(Error::setting(argument, problem));
    }
    let directory = arguments.iter().find(|argument| !is_url(argument));
    match directory.filter(|_| arguments.iter().any(|argument| is_url(argument))) {
        Some(directory) => {
            let problem = "cannot mix directories and URLs: use URLs for all drives or for none";
            Err(Error::setting(directory, problem))
        }
        None => Ok(()),
    }
}

/// Whether a relative path begins with what looks like a host.
///
/// `node{1...4}/data` and `10.0.0.1/data` could be either; they are directories if one exists.
fn lacks_scheme(argument: &str) -> bool {
    if is_url(argument) || argument.starts_with(['/', '.']) {
        return false;
    }
    let (host, path) = argument.split_once('/').unwrap_or((argument, ""));
    let is_absent = || {
        expand_drives(&[host.to_owned()])
            .is_ok_and(|names| !names.iter().any(|name| Path::new(name).exists()))
    };
    host.contains(':') || (host.contains('.') && !path.is_empty() && is_absent())
}

fn parse_endpoint(drive: &str, nodes: &mut Nodes, port: u16) -> Result<Endpoint, Error> {
    if !is_url(drive) {
        let path = normalize_path(drive, drive)?;
        return Ok(Endpoint {
            node: NodeId::new(1),
            path,
        });
    }
    let (node, path) = nodes.add_url(drive, port)?;
    let path = normalize_path(drive, &path)?;
    Ok(Endpoint { node, path })
}

/// Returns the absolute path without `.` components, so that each directory has one name. `..` is
/// rejected.
fn normalize_path(argument: &str, path: &str) -> Result<PathBuf, Error> {
    let invalid = |problem: &str| Error::setting(argument, problem);
    if path.contains('\0') {
        return Err(invalid("a drive path must not contain a NUL byte"));
    }
    let path = std::path::absolute(path).map_err(|error| invalid(&error.to_string()))?;
    if path.components().any(|part| part == Component::ParentDir) {
        return Err(invalid("a drive path must not contain `..`"));
    }
    let path: PathBuf = path.components().collect();
    if path == Path::new("/") {
        return Err(invalid("the root of the file system cannot be a drive"));
    }
    Ok(path)
}

/// Checks that the URL scheme matches the TLS mode, because the URLs are reported to clients.
fn check_scheme(nodes: &[NodeAddress], tls: &Tls) -> Result<(), Error> {
    let Some(first) = nodes.first() else {
        return Ok(());
    };
    let problem = match (first.scheme, tls) {
        (Scheme::Http, Tls::Plain)
        | (Scheme::Https, Tls::Files(_) | Tls::Auto(_) | Tls::Acme(_)) => return Ok(()),
        (Scheme::Http, _) => "this server has certificates: use https:// in the drive URLs",
        (Scheme::Https, _) => {
            "this server has no certificates: set --certs-dir, or use http:// in the drive URLs"
        }
    };
    Err(Error::setting(
        format!("{}://{first}", first.scheme),
        problem,
    ))
}

/// Formats a drive as a URL or path for messages.
fn display_name(endpoint: &Endpoint, nodes: &[NodeAddress]) -> String {
    let path = endpoint.path.display();
    let mut numbered = (1..).map(NodeId::new).zip(nodes);
    match numbered.find(|(number, _)| *number == endpoint.node) {
        Some((_, node)) => format!("{}://{node}{path}", node.scheme),
        None => path.to_string(),
    }
}

fn endpoints(groups: &[DriveGroup]) -> Vec<&Endpoint> {
    groups.iter().flat_map(|group| &group.drives).collect()
}

/// Rejects duplicate and nested drives: they would share a disk, and the outer one would contain
/// foreign files.
fn check_not_nested(groups: &[DriveGroup], nodes: &[NodeAddress]) -> Result<(), Error> {
    let mut endpoints = endpoints(groups);
    // Paths sort by component, so a directory is directly followed by its descendants.
    endpoints.sort_unstable();
    for pair in endpoints.windows(2) {
        if let [outer, inner] = pair
            && inner.node == outer.node
            && inner.path.starts_with(&outer.path)
        {
            let problem = if inner == outer {
                "specified twice".to_owned()
            } else {
                format!("is inside another drive, {}", outer.path.display())
            };
            return Err(Error::setting(display_name(inner, nodes), problem));
        }
    }
    Ok(())
}

/// Returns a warning if two nodes on one host use the same path, which works only in separate
/// containers.
fn shared_directory_warning(groups: &[DriveGroup], nodes: &[NodeAddress]) -> Option<String> {
    let host = |endpoint: &Endpoint| {
        let at = usize::try_from(endpoint.node.as_u64())
            .ok()?
            .checked_sub(1)?;
        Some(nodes.get(at)?.host.as_str())
    };
    let endpoints = endpoints(groups).into_iter();
    let mut hosts: Vec<_> = endpoints
        .filter_map(|endpoint| Some((host(endpoint)?, &endpoint.path, endpoint)))
        .collect();
    hosts.sort_unstable();
    hosts.windows(2).find_map(|pair| match pair {
        [one, other] if (one.0, one.1) == (other.0, other.1) => Some(format!(
            "{} and {} are one directory, unless each node runs in a container of its own",
            display_name(one.2, nodes),
            display_name(other.2, nodes)
        )),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn read_line(
        line: &str,
        pairs: &[(&str, &str)],
    ) -> Result<(Vec<DriveGroup>, Vec<String>), String> {
        let (drives, warnings) = read_drives(line, pairs, &Tls::Plain)?;
        assert_eq!(drives.nodes, []);
        Ok((drives.groups, warnings))
    }

    fn read_drives(
        line: &str,
        pairs: &[(&str, &str)],
        tls: &Tls,
    ) -> Result<(Drives, Vec<String>), String> {
        let variables: BTreeMap<String, String> = pairs
            .iter()
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
            .collect();
        let vars = Variables::new(&variables, Path::new("/nowhere")).unwrap();
        let arguments: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
        let mut warnings = Vec::new();
        let drives = read(&vars, &arguments, 9000, tls, &mut warnings);
        let drives = drives.map_err(|error| error.to_string())?;
        let problem = drives.groups.iter().find_map(|group| group.problem.clone());
        read_parity(&vars).map_err(|error| error.to_string())?;
        problem.map_or(Ok((drives, warnings)), |problem| Err(problem.to_string()))
    }

    /// The drives of each group as `node:path`.
    fn layout(drives: &Drives) -> Vec<Vec<String>> {
        let format_endpoint = |at: &Endpoint| format!("{}:{}", at.node, at.path.display());
        let format_group = |group: &DriveGroup| group.drives.iter().map(format_endpoint).collect();
        drives.groups.iter().map(format_group).collect()
    }

    fn local_endpoints(paths: &[&str]) -> Vec<Endpoint> {
        let endpoint = |path: &&str| Endpoint {
            node: NodeId::new(1),
            path: path.into(),
        };
        paths.iter().map(endpoint).collect()
    }

    #[test]
    fn hosts_without_a_scheme_are_not_directories() {
        for url in [
            "a:900{1...4}/d",
            "[::1]:9000/d",
            "node{1...4}/d",
            "10.0.0.1/d",
            "http:/a/d",
        ] {
            assert!(lacks_scheme(url), "{url}");
        }
        for other in [
            "d{1...4}",
            "data/d{1...4}",
            "./a:1/d",
            "/a:1",
            "my.data",
            "http://a:1/d",
        ] {
            assert!(!lacks_scheme(other), "{other}");
        }
    }

    #[test]
    fn rejects_invalid_drive_urls() {
        let auto = Tls::Auto("/certs".into());
        let table = [
            (
                "http://a/d /e",
                &Tls::Plain,
                "/e: cannot mix directories and URLs: use URLs for all drives or for none",
            ),
            (
                "/d{1...4} http://a/d{1...4}",
                &Tls::Plain,
                "/d{1...4}: cannot mix directories and URLs: use URLs for all drives or for none",
            ),
            (
                "http://a/d https://b/d",
                &Tls::Plain,
                "https://b/d: all drives must use the same scheme, and earlier ones use http://",
            ),
            (
                "https://a{1...4}/d",
                &Tls::Plain,
                "https://a1:9000: this server has no certificates: set --certs-dir, or use \
                 http:// in the drive URLs",
            ),
            (
                "http://a{1...4}/d",
                &auto,
                "http://a1:9000: this server has certificates: use https:// in the drive URLs",
            ),
            (
                "http://u@a/d",
                &Tls::Plain,
                "http://u@a/d: a drive URL must not have a user or password",
            ),
            (
                "http://a/d http://b/d http://A:9000/d/",
                &Tls::Plain,
                "http://a:9000/d: specified twice",
            ),
            (
                "http://a/d http://b/d http://a/d/e",
                &Tls::Plain,
                "http://a:9000/d/e: is inside another drive, /d",
            ),
            (
                "http://a/",
                &Tls::Plain,
                "http://a/: the root of the file system cannot be a drive",
            ),
            (
                "http://a/x/../d",
                &Tls::Plain,
                "http://a/x/../d: a drive path must not contain `..`",
            ),
        ];
        for (line, tls, message) in table {
            let result = read_drives(line, &[], tls).map(|(drives, _)| drives.nodes);
            assert_eq!(result, Err(message.to_owned()), "{line}");
        }
    }

    #[test]
    fn nodes_are_numbered_in_argument_order() {
        let (drives, warnings) =
            read_drives("http://node{1...4}:9000/data{1...4}", &[], &Tls::Plain).unwrap();
        let nodes: Vec<String> = drives.nodes.iter().map(ToString::to_string).collect();
        assert_eq!(
            nodes,
            ["node1:9000", "node2:9000", "node3:9000", "node4:9000"]
        );
        let set: Vec<String> = (1..=4)
            .flat_map(|drive| (1..=4).map(move |node| format!("{node}:/data{drive}")))
            .collect();
        assert_eq!(layout(&drives), [set]);
        assert_eq!(warnings, [""; 0]);
        let auto = Tls::Auto("/certs".into());
        let line = "https://b/x https://a:9001/x https://b:9000/y https://a:9001/y";
        let (drives, _) = read_drives(line, &[], &auto).unwrap();
        assert_eq!(layout(&drives), [["1:/x", "2:/x", "1:/y", "2:/y"]]);
        let nodes: Vec<String> = drives.nodes.iter().map(ToString::to_string).collect();
        assert_eq!(nodes, ["b:9000", "a:9001"]);
    }

    #[test]
    fn warns_if_nodes_on_one_host_share_a_path() {
        let line = "http://127.0.0.1:{9001...9004}/tmp/d{1...4}";
        let (drives, warnings) = read_drives(line, &[], &Tls::Plain).unwrap();
        assert_eq!(drives.nodes.len(), 4);
        assert_eq!(
            layout(&drives)[0][..5],
            [
                "1:/tmp/d1",
                "2:/tmp/d1",
                "3:/tmp/d1",
                "4:/tmp/d1",
                "1:/tmp/d2"
            ]
        );
        let warning = "http://127.0.0.1:9001/tmp/d1 and http://127.0.0.1:9002/tmp/d1 are one directory, \
                       unless each node runs in a container of its own";
        assert_eq!(warnings, [warning]);
        let line = "http://127.0.0.1:9001/tmp/1 http://127.0.0.1:9002/tmp/2";
        let (_, warnings) = read_drives(line, &[], &Tls::Plain).unwrap();
        assert_eq!(warnings, [""; 0]);
    }

    #[test]
    fn rejects_invalid_drive_arguments() {
        let table = [
            ("", "no drives: specify at least one directory"),
            (
                "/d{1..4}",
                "invalid ellipsis in \"/d{1..4}\": write {first...last}, decimal or hexadecimal",
            ),
            ("/a /a/", "/a: specified twice"),
            ("/a /b /a/./c", "/a/c: is inside another drive, /a"),
            ("/a /a-b /a/b", "/a/b: is inside another drive, /a"),
            ("/", "/: the root of the file system cannot be a drive"),
            ("/a/../b", "/a/../b: a drive path must not contain `..`"),
        ];
        for (line, message) in table {
            assert_eq!(read_line(line, &[]), Err(message.to_owned()), "{line}");
        }
        let table = [
            (
                ("SARSEN_STORAGE_CLASS_STANDARD", "EC4"),
                "SARSEN_STORAGE_CLASS_STANDARD: invalid storage class \"EC4\": write EC:n, where n is the number of parity drives",
            ),
            (
                ("MINIO_ERASURE_SET_DRIVE_COUNT", "x"),
                "MINIO_ERASURE_SET_DRIVE_COUNT: \"x\" is not a number of drives",
            ),
            (
                ("MINIO_ERASURE_SET_DRIVE_COUNT", "5"),
                "4 drives of \"/d{1...4}\" cannot form sets of 5 drives",
            ),
        ];
        for (variable, message) in table {
            assert_eq!(
                read_line("/d{1...4}", &[variable]),
                Err(message.to_owned()),
                "{variable:?}"
            );
        }
    }

    #[test]
    fn variables_replace_the_drives_of_the_command_line() {
        let (groups, warnings) =
            read_line("/x", &[("MINIO_VOLUMES", "/d{1...4} /e{1...8}")]).unwrap();
        assert_eq!(
            warnings,
            ["MINIO_VOLUMES replaces the drives of the command line"]
        );
        let both = read_line("/d{1...4}", &[("MINIO_VOLUMES", "/d{1...4}")]);
        assert_eq!(both.unwrap().1, [""; 0], "as in MinIO's unit");
        assert_eq!(groups.len(), 2);
        assert_eq!(
            groups[0].drives,
            local_endpoints(&["/d1", "/d2", "/d3", "/d4"])
        );
        assert_eq!((groups[0].width, groups[1].width), (4, 8));
        let (groups, _) =
            read_line("", &[("MINIO_ARGS", "/a # mine"), ("MINIO_VOLUMES", "/b")]).unwrap();
        assert_eq!(groups[0].drives, local_endpoints(&["/a"]));
    }

    #[test]
    fn relative_directories_become_absolute() {
        let (groups, _) = read_line("./d1 d2", &[]).unwrap();
        let current = std::env::current_dir().unwrap();
        let paths = groups[0].drives.iter().map(|endpoint| &endpoint.path);
        assert!(paths.eq(&[current.join("d1"), current.join("d2")]));
    }
}
