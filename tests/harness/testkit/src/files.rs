//! Operations on the files of stopped members.

use std::path::Path;
use std::process::Command;

/// Copies the directory `from` as `to`, with its owners, modes and times.
pub fn copy_tree(from: &Path, to: &Path) {
    let status = Command::new("cp").arg("-aT").args([from, to]).status().expect("cp runs");
    assert!(status.success(), "cannot copy {}", from.display());
}
