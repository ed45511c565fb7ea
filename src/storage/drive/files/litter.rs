//! Names that file systems, NAS systems and file managers create in an otherwise empty directory.

/// Whole names, in lower case.
const NAMES: &[&str] = &[
    // File systems: repair, snapshots and quotas.
    "lost+found",
    ".zfs",
    ".snap",
    ".snapshot",
    ".snapshots",
    "~snapshot",
    "aquota.group",
    "aquota.user",
    "quota.group",
    "quota.user",
    // Synology, QNAP, TrueNAS and Samba.
    "#recycle",
    "#snapshot",
    "@eadir",
    "@recently-snapshot",
    "@recycle",
    "@sharebin",
    "@tmp",
    "@transcode",
    ".recycle",
    ".streams",
    ".windows",
    // macOS and its file servers.
    ".apdisk",
    ".appledb",
    ".appledesktop",
    ".appledouble",
    ".documentrevisions-v100",
    ".ds_store",
    ".fseventsd",
    ".localized",
    ".metadata_never_index",
    ".spotlight-v100",
    ".temporaryitems",
    "network trash folder",
    "temporary items",
    // Windows.
    "$recycle.bin",
    "desktop.ini",
    "system volume information",
    "thumbs.db",
    // Desktops, backup tools and placeholders for version control.
    ".directory",
    ".nobackup",
    ".gitignore",
    ".gitkeep",
    ".keep",
];

/// Beginnings of names, in lower case.
const PREFIXES: &[&str] = &["._", ".@", ".fuse_hidden", ".nfs0", ".trash", "@syno"];

/// Returns whether a directory entry is one of these names, which say nothing about what the
/// directory is used for.
pub fn is_litter(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    NAMES.contains(&name.as_str()) || PREFIXES.iter().any(|prefix| name.starts_with(prefix))
}
