//! Tests of the registry's numbering, and of the meaning of drive arguments.

use std::ffi::OsString;

use drive::Identity;
use types::{DeploymentId, DriveId, DriveNumber};

use super::file::{decode_registry_file, encode_registry_file};
use super::*;

const DEPLOYMENT: DeploymentId = DeploymentId::from_bytes([7; 16]);

pub(crate) fn config(line: &str) -> Config {
    let command = ["sarsen", "server", "--address", ":1"].into_iter();
    let command = command.chain(line.split_whitespace()).map(OsString::from);
    server_config::load(command, &BTreeMap::<String, String>::new()).unwrap()
}

pub(crate) fn seeded(line: &str) -> Registry {
    Registry {
        deployment: DEPLOYMENT.to_string(),
        ..Registry::seed(&config(line)).unwrap()
    }
}

fn parse(line: &str) -> Arguments {
    Arguments::new(&config(line), NodeId::new(1))
}

pub(crate) fn interpret(registry: &Registry, line: &str) -> Arguments {
    let mut arguments = parse(line);
    arguments.detect_changes(registry, &BTreeMap::new());
    arguments
}

/// Returns the drives by number, as a node with these arguments names them.
fn resolve(registry: &Registry, line: &str) -> String {
    let renamed = interpret(registry, line).rename(registry);
    let names = renamed
        .present()
        .map(|(_, node, path)| format!("{}{}", renamed.nodes[&node], path.display()));
    Vec::from_iter(names).join(" ").replace(":1", "")
}

fn add(registry: &Registry, line: &str) -> Result<(Registry, Vec<(u16, u64)>), String> {
    let (next, added) = registry.with_added(&parse(line).groups)?;
    let numbers = added
        .iter()
        .map(|(drive, node)| (drive.as_u16(), node.as_u64()));
    Ok((next, numbers.collect()))
}

#[test]
fn widened_narrowed_appended_and_reordered_arguments_rename_nothing() {
    let seed = "http://{a...d}/d{1...4}";
    let (grown, _) = add(&seeded(seed), "http://e/d{1...4}").unwrap();
    let shrunk = grown
        .with_removed(&[0, 4, 8, 12].map(DriveNumber::new).into())
        .unwrap();
    for registry in [seeded(seed), grown, shrunk] {
        for line in [
            seed,
            "http://{a...e}/d{1...4}",
            "http://{a...f}/d{1...5}",
            "http://{b...d}/d{2...4}",
            "http://{b...e}/d{1...4}",
            "http://{a...d}/d{1...4} http://e/d1",
            "http://f/d{1...4} http://{a...d}/d{1...4}",
        ] {
            assert_eq!(
                interpret(&registry, line).rename(&registry),
                registry,
                "{line}"
            );
        }
    }
}

#[test]
fn recognizes_changed_addresses_and_paths() {
    let (registry, _) = add(&seeded("http://{a...b}/d"), "http://c/d").unwrap();
    for (line, expected) in [
        ("http://a/d http://x/d http://c/d", "a/d x/d c/d"),
        ("http://a/d http://x/d", "a/d x/d c/d"),
        ("http://a/d http://b/d http://x/d", "a/d b/d x/d"),
        ("http://a/d http://b/new", "a/d b/new c/d"),
        ("http://{d...f}/d", "d/d e/d f/d"),
        ("http://{a...c}/new", "a/new b/new c/new"),
        ("http://{d...f}/new", "d/new e/new f/new"),
        ("http://{b...d}/d", "a/d b/d c/d"),
    ] {
        assert_eq!(resolve(&registry, line), expected, "{line}");
    }
    assert_eq!(
        resolve(&seeded("/d{1...2}"), "http://a/d{1...2}"),
        "a/d1 a/d2"
    );
}

#[test]
fn widened_pattern_does_not_rename_a_node_that_it_omits() {
    let (registry, _) = add(&seeded("http://{a...b}/d"), "http://w/d").unwrap();
    assert_eq!(resolve(&registry, "http://{a...c}/d"), "a/d b/d w/d");
}

#[test]
fn new_argument_takes_the_place_of_an_omitted_one_only_if_it_has_its_drives() {
    let registry = seeded("/a{1...2} /b{1...2}");
    let changes = |deployment| {
        let identity = Identity {
            deployment,
            drive: DriveId::from_bytes([1; 16]),
            number: DriveNumber::new(2),
        };
        let mut arguments = parse("/a{1...2} /c{1...2}");
        arguments.detect_changes(&registry, &[("/c1".into(), identity)].into());
        arguments.changed_paths
    };
    assert_eq!(
        changes(DEPLOYMENT),
        [
            (DriveNumber::new(2), "/c1".into()),
            (DriveNumber::new(3), "/c2".into())
        ]
        .into()
    );
    assert!(changes(DeploymentId::from_bytes([8; 16])).is_empty());
    let registry = seeded("http://{a...b}/d http://{c...d}/d");
    assert_eq!(
        resolve(&registry, "http://{a...b}/d http://{e...f}/d"),
        "a/d b/d c/d d/d"
    );
}

#[test]
fn names_of_removed_drives_are_reused_only_after_they_are_cleared() {
    let both = "http://{a...b}/d http://{c...d}/d";
    let mut registry = seeded(both)
        .with_removed(&[0, 1].map(DriveNumber::new).into())
        .unwrap();
    let groups = |registry: &Registry| registry.with_appended(&parse(both).groups).unwrap().groups;
    assert_eq!(resolve(&registry, "http://{a...b}/d"), "c/d d/d");
    assert_eq!(groups(&registry).len(), 1);
    (0..2).for_each(|drive| registry.set_path(DriveNumber::new(drive), Path::new("")));
    assert_eq!(resolve(&registry, "http://{a...b}/d"), "a/d b/d");
    assert_eq!(
        groups(&registry)[1].drives,
        [4, 5].map(DriveNumber::new).into()
    );
}

#[test]
fn widened_pattern_extends_its_group_and_appended_one_forms_another() {
    let arguments = parse("/a{1...3} /b{1...2} /c{1...2}");
    let registry = seeded("/a{1...2} /b{1...2}")
        .with_appended(&arguments.groups)
        .unwrap();
    let groups = registry
        .groups
        .iter()
        .map(|group| format!("{} {:?} {}", group.args, group.drives, group.awaits_plan));
    assert_eq!(
        Vec::from_iter(groups),
        [
            "/a{1...3} {0, 1, 4} true",
            "/b{1...2} {2, 3} false",
            "/c{1...2} {5, 6} true"
        ]
    );
}

#[test]
fn repeated_endpoint_keeps_its_numbers_unless_it_was_removed() {
    let line = "http://c/d http://a/e";
    let (registry, numbers) = add(&seeded("http://{a...b}/d"), line).unwrap();
    assert_eq!(numbers, [(2, 3), (3, 1)]);
    assert_eq!(add(&registry, line).unwrap().1, numbers);
    let registry = registry
        .with_removed(&[2, 3].map(DriveNumber::new).into())
        .unwrap();
    assert_eq!(add(&registry, line).unwrap().1, [(4, 4), (5, 1)]);
    assert!(
        registry
            .with_removed(&[0].map(DriveNumber::new).into())
            .is_err()
    );
}

#[test]
fn rejects_conflicting_endpoints() {
    let registry = seeded("http://{a...b}/x/d");
    for other in ["http://a/x", "http://a/x/d/y", "http://c/d", "http://c/d/e"] {
        let arguments = ["http://c/d", other].map(|line| parse(line).groups);
        assert!(registry.with_added(&arguments.concat()).is_err(), "{other}");
    }
    assert!(add(&seeded("/d{1...4}"), "http://a/d").is_err());
    assert_eq!(add(&seeded("/d{1...4}"), "/d5").unwrap().1, [(4, 1)]);
}

#[test]
fn configured_parity_must_fit_a_new_layout_and_is_not_its_default() {
    let seed = |line| {
        let mut config = config(line);
        config.parity.standard = Some(3.into());
        Registry::seed(&config)
            .map(|registry| registry.code.parity)
            .map_err(|error| error.to_string())
    };
    assert_eq!(seed("/a{1...4} /b{1...8}"), Ok(4));
    assert_eq!(
        seed("/a{1...4}").unwrap_err(),
        "storage class EC:3: a set of 4 drives takes at most EC:2"
    );
}

/// One drive from another deployment must not renumber a node.
#[test]
fn loads_newest_registry_of_recorded_or_most_common_deployment() {
    let dir = tempfile::tempdir().unwrap();
    let paths = [("own", 1), ("own", 2), ("other", 9)].map(|(deployment, revision)| {
        let registry = Registry {
            deployment: deployment.to_owned(),
            revision,
            ..Registry::default()
        };
        let path = dir.path().join(revision.to_string());
        assert!(write_initial_registry(&path, &registry.to_json()));
        path
    });
    let copies = FoundRegistries::read(paths.iter());
    assert_eq!(
        [None, Some("other")].map(|recorded| copies.newest(recorded).unwrap().revision),
        [2, 9]
    );
}

#[test]
fn bit_flip_never_yields_a_different_registry() {
    let registry = seeded("http://{a...d}/d");
    let file = encode_registry_file(&registry.to_json());
    assert_eq!(decode_registry_file(&file).as_ref(), Some(&registry));
    assert_eq!(decode_registry_file(registry.to_json().as_bytes()), None);
    for bit in 0..8 * file.len() {
        let mut flipped = file.clone();
        flipped[bit / 8] ^= 1 << (bit % 8);
        assert!(decode_registry_file(&flipped).is_none_or(|read| read == registry));
    }
}

/// Never regenerate the file: existing drives contain this format.
#[test]
fn golden_file_decodes_without_losing_a_field() {
    let golden = include_bytes!("golden/level-9.registry");
    let registry = decode_registry_file(golden).unwrap();
    let text = serde_json::to_string(&registry).unwrap();
    assert_eq!(encode_registry_file(&text), golden);
}
