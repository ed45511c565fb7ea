//! Validates and records the drives that an operator adds or removes. Performs no I/O.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use super::Registry;

/// The highest node number that fits into a Raft member ID.
const NODE_MAX: u64 = 0xffff;

impl Registry {
    /// Returns the pool, number and path of a node's drives.
    fn drives_on(&self, node: u64) -> impl Iterator<Item = (u16, u16, &Path)> {
        let pools = self.pools.iter().filter(|(_, entry)| !entry.removed);
        pools.flat_map(move |(pool, entry)| {
            let drives = entry.present().filter(move |drive| drive.1 == node);
            drives.map(|(drive, _, path)| (*pool, drive, path))
        })
    }

    fn count_nodes(&self) -> usize {
        self.nodes
            .keys()
            .filter(|node| self.drives_on(**node).next().is_some())
            .count()
    }

    /// Returns the registry with these addresses and paths in `pool`, and the number and node of each.
    /// Those that are in the pool already keep their numbers.
    ///
    /// # Errors
    ///
    /// Returns a message for the operator if a drive conflicts with another one.
    pub(crate) fn with_added(
        &self,
        pool: u16,
        endpoints: &[(String, PathBuf)],
    ) -> Result<(Self, Vec<(u16, u64)>), String> {
        let mut next = self.next_edit(pool);
        let mut added = Vec::new();
        let is_single_node = self.count_nodes() < 2;
        for (address, path) in endpoints {
            let invalid = |problem: &str| format!("{address}{}: {problem}", path.display());
            // The number of a node that left with its pool is not used again.
            let mut known = next
                .nodes
                .iter()
                .filter(|(_, known)| *known == address)
                .map(|(node, _)| *node);
            let node = match known.find(|node| next.drives_on(*node).next().is_some()) {
                Some(node) => node,
                None if is_single_node => {
                    return Err(invalid("a single node can only add drives of its own"));
                }
                None => {
                    next.removed_nodes.extend(next.node_at(address));
                    next.nodes.keys().last().map_or(1, |last| last + 1)
                }
            };
            let overlap = next
                .drives_on(node)
                .find(|(.., other)| other.starts_with(path) || path.starts_with(other));
            let drive = match overlap {
                Some((.., other)) if other != path => {
                    return Err(invalid(&format!(
                        "contains or is inside the drive {}",
                        other.display()
                    )));
                }
                Some((other, ..)) if other != pool => {
                    return Err(invalid("is a drive of another pool"));
                }
                Some((_, drive, _)) if added.contains(&(drive, node)) => {
                    return Err(invalid("specified twice"));
                }
                Some((_, drive, _)) => drive,
                None => {
                    let entry = next.pools.get_mut(&pool).ok_or("there is no such pool")?;
                    let drive = u16::try_from(entry.drives.len())
                        .ok()
                        .filter(|_| node <= NODE_MAX);
                    entry.drives.push((node, path.clone()));
                    next.nodes.insert(node, address.clone());
                    drive.ok_or("too many drives or nodes")?
                }
            };
            added.push((drive, node));
        }
        Ok((next, added))
    }

    /// Returns the registry without these drives, and without the nodes that have no others.
    ///
    /// # Errors
    ///
    /// Returns a message for the operator if a cluster would be left with one node.
    pub(crate) fn with_removed(&self, pool: u16, drives: &BTreeSet<u16>) -> Result<Self, String> {
        let mut next = self.next_edit(pool);
        let entry = next.pools.get_mut(&pool).ok_or("there is no such pool")?;
        let mut nodes = entry.nodes();
        entry.removed_drives.extend(drives);
        nodes.retain(|node| next.drives_on(*node).next().is_none());
        next.removed_nodes.extend(nodes);
        if next.count_nodes() < self.count_nodes().min(2) {
            return Err("a cluster must keep at least two nodes; add another one first".to_owned());
        }
        Ok(next)
    }

    fn next_edit(&self, pool: u16) -> Self {
        let mut next = Self {
            revision: self.revision + 1,
            edits: self.edits + 1,
            ..self.clone()
        };
        next.pools
            .entry(pool)
            .and_modify(|entry| entry.is_edited = true);
        next
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::registry::tests::{config, describe};

    fn seeded(drives: &str) -> Registry {
        Registry::default().with_config(&config(drives), |_| true)
    }

    fn add(registry: &Registry, drives: &str) -> Result<(Registry, Vec<(u16, u64)>), String> {
        let endpoint = |drive: &str| {
            let (address, path) = drive.split_at(drive.find('/').unwrap());
            (address.to_owned(), path.into())
        };
        registry.with_added(0, &Vec::from_iter(drives.split(' ').map(endpoint)))
    }

    #[test]
    fn old_widened_and_narrowed_arguments_yield_the_registered_drives() {
        let seed = "http://{a...d}/d{1...4}";
        let (grown, _) = add(&seeded(seed), "e:1/d1 e:1/d2 e:1/d3 e:1/d4").unwrap();
        let shrunk = grown.with_removed(0, &[0, 4, 8, 12].into()).unwrap();
        for registry in [seeded(seed), grown, shrunk] {
            let mut lines = vec![
                seed,
                "http://{a...e}/d{1...4}",
                "http://{a...f}/d{1...5}",
                "http://{b...d}/d{2...4}",
            ];
            if registry.edits > 0 {
                lines.extend([
                    "http://{b...e}/d{1...4}",
                    "http://{a...d}/d{1...4} http://e/d1",
                ]);
            }
            for line in lines {
                let resolved = registry.resolve(&config(line)).unwrap();
                let [pool] = &resolved.pools[..] else {
                    panic!("{line}")
                };
                assert_eq!(pool.sets.concat(), registry.endpoints(0), "{line}");
                assert_eq!(
                    (pool.classes, &pool.problem),
                    (config(seed).pools[0].classes, &None)
                );
                assert_eq!(resolved.nodes.len(), registry.count_nodes(), "{line}");
                assert_eq!(
                    registry.with_config(&resolved, |_| true),
                    registry,
                    "{line}"
                );
            }
        }
    }

    #[test]
    fn edited_pool_accepts_new_addresses_paths_and_further_pools() {
        let (registry, _) = add(&seeded("http://{a...b}/d"), "c:1/d").unwrap();
        let resolve = |line| registry.resolve(&config(line)).unwrap();
        let table = [
            ("http://a/d http://x/d http://c/d", "0:1,2,3 1=a 2=x 3=c"),
            ("http://{d...f}/d", "0:1,2,3 1=d 2=e 3=f"),
            ("http://{b...d}/d", "0:1,2,3 1=a 2=b 3=c"),
            (
                "http://{a...b}/d http://{e...f}/d",
                "0:1,2,3 1:4,5 1=a 2=b 3=c 4=e 5=f",
            ),
        ];
        for (line, expected) in table {
            assert_eq!(describe(&resolve(line)), expected);
        }
        assert_eq!(
            resolve("http://{a...c}/new").pools[0].sets[1][0].path,
            Path::new("/new")
        );
    }

    #[test]
    fn repeated_endpoint_keeps_its_numbers_unless_it_was_removed() {
        let (registry, numbers) = add(&seeded("http://{a...b}/d"), "c:1/d a:1/e").unwrap();
        assert_eq!(numbers, [(2, 3), (3, 1)]);
        assert_eq!(add(&registry, "c:1/d a:1/e").unwrap().1, numbers);
        let registry = registry.with_removed(0, &[2, 3].into()).unwrap();
        assert_eq!(add(&registry, "c:1/d a:1/e").unwrap().1, [(4, 4), (5, 1)]);
        assert!(registry.with_removed(0, &[0].into()).is_err());
    }

    #[test]
    fn rejects_conflicting_endpoints() {
        let registry = seeded("http://{a...b}/x/d http://{a...b}/e");
        for drives in [
            "a:1/x",
            "a:1/x/d/y",
            "a:1/e",
            "c:1/d c:1/d",
            "c:1/d c:1/d/e",
        ] {
            assert!(add(&registry, drives).is_err(), "{drives}");
        }
        assert!(add(&seeded("/d{1...4}"), "a:1/d").is_err());
        assert_eq!(add(&seeded("/d{1...4}"), "/d5").unwrap().1, [(4, 1)]);
    }
}
