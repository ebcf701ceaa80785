//! Checks of the repository itself: crate boundaries, builds, documentation, tiers and the wire contract.

mod boundaries;
mod contract;
mod doc_accuracy;
mod doc_links;
mod features;
mod tiers;

use std::path::{Path, PathBuf};

fn root() -> PathBuf {
    let manifest = Path::new(env!("CARGO_MANIFEST_DIR"));
    manifest
        .ancestors()
        .nth(3)
        .expect("this package is three levels below the root")
        .to_owned()
}

fn read(path: impl AsRef<Path>) -> String {
    let path = root().join(path);
    std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// The text of all Rust files below a directory.
fn rust_source(dir: impl AsRef<Path>) -> String {
    let mut source = String::new();
    for entry in std::fs::read_dir(root().join(dir)).expect("a directory") {
        let path = entry.expect("an entry").path();
        if path.is_dir() && !path.ends_with("node_modules") {
            source += &rust_source(&path);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            source += &read(&path);
        }
    }
    source
}

/// The rows of a contract table, each as the values of the named columns.
fn table<const N: usize>(name: &str, columns: [&str; N]) -> Vec<[String; N]> {
    let text = read(Path::new("tests/data/contract").join(name));
    let mut lines = text.lines();
    let header: Vec<&str> = lines.next().expect("a header").split('\t').collect();
    let indexes = columns.map(|column| {
        header
            .iter()
            .position(|h| *h == column)
            .unwrap_or_else(|| panic!("no column {column} in {name}"))
    });
    lines
        .map(|line| {
            let cells: Vec<&str> = line.split('\t').collect();
            indexes.map(|index| cells.get(index).copied().unwrap_or_default().to_owned())
        })
        .collect()
}
