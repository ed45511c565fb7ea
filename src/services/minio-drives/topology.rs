//! Groups drives into pools and erasure sets, by their `format.json`.

use std::cmp::Reverse;
use std::sync::Arc;

use futures_util::future::try_join_all;
use serde::Deserialize;
use siphasher::sip::SipHasher24;
use types::Geometry;
use uuid::Uuid;

use crate::error::Error;
use crate::files::{DriveError, DriveFiles, Layout, SYSTEM_BUCKET};
use crate::set::{Member, Set, unavailable};

/// Limit on the size of `format.json`, in bytes.
const FORMAT_LEN_MAX: u32 = 1 << 20;

/// A drive that is not part of the deployment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnusedDrive {
    /// The name of the drive.
    pub name: String,
    /// Why it is not used.
    pub reason: String,
}

#[derive(Debug)]
pub(crate) struct Topology {
    pub(crate) id: String,
    pub(crate) layout: Layout,
    /// In the order of their first drives among the arguments.
    pub(crate) pools: Vec<Pool>,
    pub(crate) unused: Vec<UnusedDrive>,
}

#[derive(Debug)]
pub(crate) struct Pool {
    pub(crate) sets: Vec<Set>,
    /// The key of the hash that places keys in sets, if the pool uses one that is known.
    placement_key: Option<Uuid>,
}

#[derive(Deserialize)]
struct Format {
    format: String,
    #[serde(default)]
    id: String,
    #[serde(default)]
    xl: XlFormat,
}

#[derive(Deserialize, Default)]
#[serde(default)]
struct XlFormat {
    version: String,
    this: String,
    sets: Vec<Vec<String>>,
    #[serde(rename = "distributionAlgo")]
    placement: String,
}

struct Formatted {
    /// Its position among the arguments.
    argument: usize,
    member: Member,
    format: Format,
}

impl Pool {
    /// Returns the sets that can have the object that is stored under `name`.
    pub(crate) fn sets_of(&self, name: &str) -> &[Set] {
        let Some(key) = self.placement_key else {
            return &self.sets;
        };
        let hash = SipHasher24::new_with_key(key.as_bytes()).hash(name.as_bytes());
        std::slice::from_ref(&self.sets[(hash % self.sets.len() as u64) as usize])
    }
}

impl Format {
    fn layout(&self) -> Option<Layout> {
        let is_valid = |set: &Vec<String>| (1..=Geometry::DRIVES_MAX).contains(&set.len());
        let XlFormat {
            version,
            this,
            sets,
            ..
        } = &self.xl;
        match self.format.as_str() {
            "fs" => Some(Layout::Plain),
            "xl" | "xl-single" if version == "3" && sets.iter().all(is_valid) => sets
                .iter()
                .any(|set| set.contains(this))
                .then_some(Layout::Erasure),
            _ => None,
        }
    }

    fn describes_same_pool(&self, other: &Self) -> bool {
        (&self.id, &self.xl.sets, &self.xl.placement)
            == (&other.id, &other.xl.sets, &other.xl.placement)
    }

    fn mentions(&self, drive_id: &String) -> bool {
        self.xl.sets.iter().any(|set| set.contains(drive_id))
    }
}

/// Reads a drive's format. The inner error says why the drive cannot be used.
async fn probe(
    argument: usize,
    drive: Arc<dyn DriveFiles>,
) -> Result<Result<Formatted, UnusedDrive>, Error> {
    let read = async |name: &str, len| {
        let path = format!("{SYSTEM_BUCKET}/{name}");
        match drive.read(path.clone(), 0, len).await {
            Err(DriveError::Unreachable(cause)) => Err(unavailable(&*drive, &path, &cause)),
            result => Ok(result),
        }
    };
    let reason = match read("format.json", FORMAT_LEN_MAX).await? {
        Ok(file) => match serde_json::from_slice::<Format>(&file) {
            Ok(format) if format.layout().is_some() => {
                let is_healing = read("buckets/.healing.bin", 1).await?.is_ok();
                let member = Member { drive, is_healing };
                return Ok(Ok(Formatted {
                    argument,
                    member,
                    format,
                }));
            }
            _ => "its format.json is damaged or of an unknown version".to_owned(),
        },
        Err(DriveError::NotFound) => "it has no format.json".to_owned(),
        Err(error) => format!("its format.json cannot be read: {error}"),
    };
    let name = drive.name().to_owned();
    Ok(Err(UnusedDrive { name, reason }))
}

impl Topology {
    pub(crate) async fn discover(drives: Vec<Arc<dyn DriveFiles>>) -> Result<Self, Error> {
        let mut probes = Vec::new();
        for (argument, drive) in drives.into_iter().enumerate() {
            probes.push(probe(argument, drive));
        }
        let (mut groups, mut unused) = (Vec::<Vec<Formatted>>::new(), Vec::new());
        for probed in try_join_all(probes).await? {
            match probed {
                Ok(drive) => {
                    let same = |group: &&mut Vec<Formatted>| {
                        group[0].format.describes_same_pool(&drive.format)
                    };
                    match groups.iter_mut().find(same) {
                        Some(group) => group.push(drive),
                        None => groups.push(vec![drive]),
                    }
                }
                Err(drive) => unused.push(drive),
            }
        }
        let groups = select_pools(groups, &mut unused);
        let Some(Formatted { format, .. }) = groups.first().and_then(|group| group.first()) else {
            return Err(refusal("no drive has MinIO's format", &unused));
        };
        let (id, layout) = (
            format.id.clone(),
            format.layout().unwrap_or(Layout::Erasure),
        );
        let pools = groups
            .iter()
            .map(|group| assemble(group, layout, &mut unused))
            .collect();
        let topology = Self {
            id,
            layout,
            pools,
            unused,
        };
        topology.check()?;
        Ok(topology)
    }

    fn check(&self) -> Result<(), Error> {
        let mut vacancies = 0;
        for (pool_number, pool) in (1..).zip(&self.pools) {
            for (number, set) in (1..).zip(&pool.sets) {
                let (drives, present) = (set.members.len(), set.drives().count());
                vacancies += drives - present;
                if set.is_majority(drives - present) {
                    let cause = format!(
                        "only {present} of the {drives} drives of MinIO's set {number} in pool \
                         {pool_number} are present, and {} are needed",
                        drives.div_ceil(2)
                    );
                    return Err(refusal(&cause, &self.unused));
                }
            }
        }
        // They may be a whole pool that is not mounted.
        if self.unused.len() > vacancies {
            return Err(refusal(
                "some drives belong to none of MinIO's pools",
                &self.unused,
            ));
        }
        Ok(())
    }
}

pub(crate) fn refusal(cause: &str, unused: &[UnusedDrive]) -> Error {
    let details = unused
        .iter()
        .map(|drive| format!(" ({}: {})", drive.name, drive.reason));
    Error::Deployment(format!(
        "{cause}{}; mount all of MinIO's drives, and give the same arguments as to MinIO",
        String::from_iter(details)
    ))
}

/// Keeps the groups that are pools of the deployment that has the most drives.
///
/// `format.json` has no checksum, so a damaged one can look like a small pool of its own.
fn select_pools(
    mut groups: Vec<Vec<Formatted>>,
    unused: &mut Vec<UnusedDrive>,
) -> Vec<Vec<Formatted>> {
    groups.sort_by_key(|group| Reverse(group.len()));
    let mut pools: Vec<Vec<Formatted>> = Vec::new();
    for group in groups {
        let format = &group[0].format;
        let overlaps = |pool: &Vec<Formatted>| format.mentions(&pool[0].format.xl.this);
        let reason = if pools.iter().any(overlaps) {
            "its format.json differs from that of the other drives"
        } else if pools
            .first()
            .is_some_and(|pool| pool[0].format.id != format.id)
        {
            "it belongs to another deployment"
        } else {
            pools.push(group);
            continue;
        };
        unused.extend(group.iter().map(|drive| drive.unused(reason)));
    }
    pools.sort_by_key(|pool| pool[0].argument);
    pools
}

impl Formatted {
    fn unused(&self, reason: &str) -> UnusedDrive {
        UnusedDrive {
            name: self.member.drive.name().to_owned(),
            reason: reason.to_owned(),
        }
    }
}

fn assemble(drives: &[Formatted], layout: Layout, unused: &mut Vec<UnusedDrive>) -> Pool {
    let Format { id, xl, .. } = &drives[0].format;
    let find = |id: &String| drives.iter().find(|drive| drive.format.xl.this == *id);
    for drive in drives {
        if find(&drive.format.xl.this).is_some_and(|first| first.argument != drive.argument) {
            unused.push(drive.unused("it is a copy of another drive"));
        }
    }
    let single = [vec![xl.this.clone()]];
    let sets = if layout == Layout::Plain {
        &single[..]
    } else {
        &xl.sets
    };
    let set = |ids: &Vec<String>| Set {
        layout,
        members: ids
            .iter()
            .map(|id| Some(find(id)?.member.clone()))
            .collect(),
    };
    Pool {
        sets: sets.iter().map(set).collect(),
        placement_key: Uuid::try_parse(id)
            .ok()
            .filter(|_| xl.placement == "SIPMOD+PARITY"),
    }
}
