//! Temporary file systems for tests.

use std::path::Path;
use std::process::Command;

use super::TempDir;

/// A tmpfs that is unmounted on drop.
pub(crate) struct TestMount(TempDir);

impl TestMount {
    /// Mounts a tmpfs of `size`, in `mount` syntax. Panics if mounting is not permitted.
    pub(crate) fn new(size: &str) -> Self {
        let dir = TempDir::new();
        let size = format!("size={size}");
        let mount = ["-t", "tmpfs", "-o", &size, "tmpfs"];
        assert!(run("mount", &mount, dir.path()), "cannot mount a tmpfs");
        Self(dir)
    }

    pub(crate) fn dir(&self) -> &TempDir {
        &self.0
    }

    pub(crate) fn path(&self) -> &Path {
        self.0.path()
    }

    pub(crate) fn unmount(&self) {
        assert!(run("umount", &["--lazy"], self.path()));
    }
}

impl Drop for TestMount {
    fn drop(&mut self) {
        run("umount", &["--lazy", "--quiet"], self.path());
    }
}

/// Runs a program with `path` as its last argument, and returns whether it succeeded.
pub(crate) fn run(program: &str, arguments: &[&str], path: &Path) -> bool {
    let output = Command::new(program).args(arguments).arg(path).output();
    output.is_ok_and(|output| output.status.success())
}
