use super::*;

const DEPLOYMENT: DeploymentId = DeploymentId::from_bytes([9; 16]);
const PASSWORD: &str = "a-long-secret";

fn secret() -> ClusterSecret {
    ClusterSecret::from_bytes([7; 32])
}

/// Returns the shares of each drive of each node.
fn distribute(nodes: usize, drives: usize, has_state_file: bool) -> Vec<Vec<Vec<DriveShare>>> {
    let shares_of = |node: usize| {
        let placement = Placement {
            node: NodeId::new(node as u64),
            nodes,
            drives,
            has_state_file,
        };
        let splits = placement.splits();
        let plan = Plan::new(&secret(), DEPLOYMENT, PASSWORD, placement, &splits);
        (0..drives).map(|index| plan.missing(index, &[])).collect()
    };
    (1..=nodes).map(shares_of).collect()
}

fn open(drives: &[Vec<DriveShare>], password: Option<&str>) -> Result<(), Shortfall> {
    let sent = NodeShare::encode_all(&combine_drives(&drives.concat()));
    let is_valid = |found: &ClusterSecret| found.bytes() == secret().bytes();
    recover(&NodeShare::decode_all(&sent), password, is_valid).map(drop)
}

/// Without a password, `TooFewShares` shows that there is no ciphertext to test guesses against.
#[test]
fn one_drive_or_node_yields_no_copy_and_half_of_all_drives_do() {
    for (nodes, drives) in [(1, 3), (1, 4), (1, 8), (2, 4), (3, 4), (4, 1), (4, 3)] {
        let by_node = distribute(nodes, drives, true);
        let all = by_node.concat();
        for mask in 0u32..1 << all.len() {
            let indices = Vec::from_iter((0..all.len()).filter(|index| mask >> index & 1 == 1));
            let found = Vec::from_iter(indices.iter().map(|index| all[*index].clone()));
            let is_one_node = indices.iter().all(|it| it / drives == indices[0] / drives);
            if found.len() <= 1 || nodes > 1 && is_one_node {
                assert_eq!(open(&found, None), Err(Shortfall::TooFewShares), "{mask:b}");
            } else if 2 * found.len() >= all.len() {
                assert_eq!(open(&found, None), Err(Shortfall::NoPassword), "{mask:b}");
            }
        }
        assert_eq!(open(&all, Some(PASSWORD)), Ok(()));
    }
}

#[test]
fn both_of_two_drives_are_needed() {
    let drives = distribute(1, 2, true).concat();
    assert_eq!(open(&drives[..1], None), Err(Shortfall::TooFewShares));
    assert_eq!(open(&drives, Some("wrong")), Err(Shortfall::WrongPassword));
    assert_eq!(open(&drives, Some(PASSWORD)), Ok(()));
}

#[test]
fn without_state_files_a_majority_of_nodes_needs_no_password() {
    for nodes in 1..=5 {
        let by_node = distribute(nodes, 2, false);
        let (minority, majority) = (&by_node[..nodes / 2], &by_node[..=nodes / 2]);
        assert!(open(&minority.concat(), None).is_err(), "{nodes}");
        assert_eq!(open(&majority.concat(), None), Ok(()), "{nodes}");
        let half = by_node[..nodes.div_ceil(2)].concat();
        assert_eq!(open(&half, Some(PASSWORD)), Ok(()), "{nodes}");
    }
}

#[test]
fn damaged_or_foreign_file_is_rejected() {
    let shares = distribute(1, 1, false).concat().concat();
    let file = encode_file(DEPLOYMENT, &shares);
    assert!(decode_file(DEPLOYMENT, &file) == Some(shares));
    assert!(decode_file(DeploymentId::from_bytes([1; 16]), &file).is_none());
    for offset in 0..file.len() {
        let mut damaged = file.clone();
        damaged[offset] ^= 1;
        assert!(decode_file(DEPLOYMENT, &damaged).is_none(), "{offset}");
        assert!(decode_file(DEPLOYMENT, &file[..offset]).is_none());
    }
}

/// The fixture has one file per line: those of two nodes with two drives and no state files.
#[test]
fn level_10_fixture_is_written_and_read() {
    let fixture = include_str!("golden/level-10.hex").lines();
    let files = Vec::from_iter(fixture.map(|line| hex::decode(line).unwrap()));
    let written = distribute(2, 2, false).concat();
    let written = written.iter().map(|shares| encode_file(DEPLOYMENT, shares));
    assert_eq!(Vec::from_iter(written), files);
    let read = files.iter().map(|file| decode_file(DEPLOYMENT, file));
    let read = Vec::from_iter(read.map(Option::unwrap));
    assert_eq!(open(&read, None), Ok(()));
    assert_eq!(open(&read[2..], Some(PASSWORD)), Ok(()));
}
