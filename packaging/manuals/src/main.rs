//! Generates man pages and completion scripts from the tables that the command-line parsers use: `manuals DIRECTORY`.
//!
//! With `--docs`, it writes the flag and metric references instead. `packaging/deb` runs it. It defines no flag of the
//! tools itself.

mod completion;
#[cfg(test)]
mod pages;
mod reference;
mod roff;
mod server_page;
mod tool_page;

use std::path::Path;

use anyhow::{Context, bail};

fn main() -> anyhow::Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let (dir, files) = match &arguments[..] {
        [flag, dir] if flag == "--docs" => (dir, reference::pages()),
        [dir] if !dir.starts_with('-') => (dir, all()),
        _ => bail!("usage: manuals [--docs] DIRECTORY"),
    };
    for (name, text) in files {
        let path = Path::new(dir).join(name);
        let parent = path.parent().context("a file stands in a folder")?;
        std::fs::create_dir_all(parent)?;
        std::fs::write(&path, text).with_context(|| path.display().to_string())?;
    }
    Ok(())
}

/// All files, by path relative to `/usr/share`.
fn all() -> Vec<(String, String)> {
    let mut files = vec![("man/man1/etcd.1".to_owned(), server_page::page())];
    files.extend(completion::server());
    let summary = "command-line client for an etcd cluster";
    files.extend(tool_page::files(&etcdctl::ROOT, summary, Some("ETCDCTL_")));
    let summary = "offline tool for etcd data directories, snapshots and backups";
    files.extend(tool_page::files(&etcdutl::ETCDUTL, summary, None));
    files
}
