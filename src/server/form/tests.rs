//! Tests: the drives of one node among several.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::path::Path;

use super::*;
use crate::config::load;

const DEPLOYMENT: DeploymentId = DeploymentId::from_bytes([7; 16]);

/// The configuration of three nodes on this machine, each with four drives: `<home>/<node>/<drive>`.
fn config(home: &Path) -> Config {
    let url = |drive: u32, node: u32| {
        let home = home.display();
        OsString::from(format!("http://127.0.0.1:900{node}{home}/{node}/{drive}"))
    };
    let urls = (1..=4).flat_map(|drive| (1..=3).map(move |node| url(drive, node)));
    let command = ["sarsen", "server"].map(OsString::from);
    let variables = BTreeMap::from([("SARSEN_DEV".to_owned(), "on".to_owned())]);
    load(command.into_iter().chain(urls), &variables).unwrap()
}

fn remote(node: NodeId, identity: Identity) -> Arc<dyn Drive> {
    Arc::new(OfflineDrive::new(identity, &format!("on node {node}")))
}

fn start(home: &Path, node: u64, founding: Option<DeploymentId>) -> Result<Formed, String> {
    let looked = look(&config(home), NodeId::new(node)).map_err(|error| error.to_string())?;
    let founding = founding.map(|it| (it, ClusterSecret::from_bytes([7; 32])));
    let formed = looked.form(founding, remote);
    formed.map_err(|error| {
        error
            .to_string()
            .replace(&format!("{}/", home.display()), "")
    })
}

fn statuses(formed: &Formed) -> Vec<Status> {
    formed.own().map(|seat| seat.status()).collect()
}

#[test]
fn a_node_forms_its_own_drives_in_the_deployment_that_is_given() {
    let home = tempfile::tempdir().unwrap();
    assert_eq!(
        look(&config(home.path()), NodeId::new(2))
            .unwrap()
            .deployment(),
        None
    );
    let refused = start(home.path(), 2, None).err();
    assert_eq!(
        refused.as_deref(),
        Some("the nodes have not agreed on a deployment")
    );
    assert_eq!(fs::read_dir(home.path()).unwrap().count(), 0);
    let formed = start(home.path(), 2, Some(DEPLOYMENT)).unwrap();
    assert!(formed.fresh);
    let sizes = formed.sets.iter().map(|set| set.seats.len());
    assert_eq!(sizes.collect::<Vec<_>>(), [12]);
    assert_eq!((formed.drives().len(), formed.local().len()), (4, 4));
    for (place, seat) in (0..).zip(&formed.sets[0].seats) {
        let identity = seat.identity();
        assert_eq!((identity.deployment, identity.place), (DEPLOYMENT, place));
        assert_eq!(seat.node(), NodeId::new(u64::from(place) % 3 + 1));
        let ours = seat.node() == NodeId::new(2);
        assert_eq!(identity.drive != NOBODY, ours);
        let elsewhere = Status::Offline(format!("on node {}", seat.node()).into());
        // Whether it may vote is for the ledger to say: this may be a new node of an old deployment.
        assert_eq!(
            seat.status(),
            if ours { Status::Joining } else { elsewhere }
        );
    }
    assert_eq!(
        fs::read_dir(home.path()).unwrap().count(),
        1,
        "other nodes' drives are theirs"
    );
    drop(formed);
    let looked = look(&config(home.path()), NodeId::new(2)).unwrap();
    assert_eq!(looked.deployment(), Some(DEPLOYMENT));
    assert!(!looked.form(None, remote).unwrap().fresh);
}

#[test]
fn a_node_serves_with_the_drives_that_it_has() {
    let home = tempfile::tempdir().unwrap();
    let path = |name: &str| home.path().join(name);
    drop(start(home.path(), 1, Some(DEPLOYMENT)).unwrap());
    drop(start(home.path(), 3, Some(DEPLOYMENT)).unwrap());
    let offline = |why: &str| Status::Offline(why.into());
    // One is gone, one was changed for an empty one, and one is a disk of another node.
    fs::remove_dir_all(path("1/1")).unwrap();
    let formed = start(home.path(), 1, None).unwrap();
    assert_eq!(statuses(&formed)[0], offline("no such directory"));
    drop(formed);
    fs::create_dir(path("1/1")).unwrap();
    let formed = start(home.path(), 1, None).unwrap();
    assert_eq!(statuses(&formed)[0], offline("the directory is empty"));
    assert_eq!(
        fs::read_dir(path("1/1")).unwrap().count(),
        0,
        "it is not formatted yet"
    );
    drop(formed);
    fs::remove_dir(path("1/1")).unwrap();
    fs::rename(path("3/1"), path("1/1")).unwrap();
    let formed = start(home.path(), 1, None).unwrap();
    assert_eq!(statuses(&formed)[0], offline("its seat is on node 3"));
    assert_eq!(statuses(&formed)[1..], [const { Status::Joining }; 3]);
    drop(formed);
    let other = DeploymentId::from_bytes([8; 16]);
    let refused = start(home.path(), 1, Some(other)).err().unwrap();
    assert_eq!(
        refused,
        "none of this node's 4 drives can be used (1/1: it belongs to another deployment)"
    );
}

#[test]
fn a_node_that_lost_most_of_its_drives_begins_anew_with_what_is_there() {
    let home = tempfile::tempdir().unwrap();
    drop(start(home.path(), 1, Some(DEPLOYMENT)).unwrap());
    for drive in ["1/1", "1/2"] {
        fs::remove_dir_all(home.path().join(drive)).unwrap();
        fs::create_dir(home.path().join(drive)).unwrap();
    }
    let formed = start(home.path(), 1, None).unwrap();
    assert_eq!(formed.local().len(), 4);
}

/// Fails if a pool that was formatted in part waits for ever: nobody rebuilds a drive before it has begun.
#[test]
fn what_is_blank_in_a_pool_that_has_not_begun_is_formatted_at_the_start() {
    let home = tempfile::tempdir().unwrap();
    drop(start(home.path(), 1, Some(DEPLOYMENT)).unwrap());
    fs::remove_dir_all(home.path().join("1/1")).unwrap();
    fs::create_dir(home.path().join("1/1")).unwrap();
    let mut looked = look(&config(home.path()), NodeId::new(1)).unwrap();
    looked.unbegun.insert(0);
    assert_eq!(looked.form(None, remote).unwrap().local().len(), 4);
}

/// As when a pool comes or goes, and the threshold changes.
#[test]
fn shares_that_are_replaced_give_the_secret_whichever_drive_fails() {
    for (failing, step) in (1..=4).flat_map(|drive| [(drive, 0), (drive, 1)]) {
        let home = tempfile::tempdir().unwrap();
        let formed = start(home.path(), 1, Some(DEPLOYMENT)).unwrap();
        let all: Vec<_> = formed.own().cloned().collect();
        let path = |drive: usize| home.path().join(format!("1/{drive}"));
        let gives_secret = |drives: &[usize]| {
            let found: Vec<_> = drives
                .iter()
                .map(|at| (path(*at), drive::inspect(&path(*at))))
                .collect();
            let found = found
                .iter()
                .map(|(path, found)| (&**path, formatted(found).unwrap()));
            formed.keeping.find(&found.collect::<Vec<_>>()).is_ok()
        };
        let (from, to) = [(&all[..], &all[..2]), (&all[..2], &all[..])][step];
        assert!(formed.share_among(from));
        let obstacle = path(failing).join("sarsen.share.new");
        fs::create_dir(&obstacle).unwrap();
        assert!(!formed.share_among(to), "{failing} {step}");
        assert!(gives_secret(&[1, 2]), "{failing} {step}");
        fs::remove_dir(obstacle).unwrap();
        assert!(formed.share_among(to));
        let alone = (gives_secret(&[1]), gives_secret(&[3, 4]));
        assert_eq!(alone, (step == 0, step == 1), "{failing} {step}");
    }
}
