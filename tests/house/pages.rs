//! Checks the links in Markdown pages, source comments and alert rules. `packaging/manuals` checks the commands and
//! flags that the pages mention.

use std::path::{Path, PathBuf};

use crate::{read, root};

/// The Markdown pages, relative to the repository root.
fn pages() -> Vec<PathBuf> {
    let folders = ["", "docs", "monitoring"];
    let files = folders
        .iter()
        .flat_map(|folder| std::fs::read_dir(root().join(folder)).expect("a folder"));
    let paths = files.map(|file| file.expect("a file").path());
    let pages = paths.filter(|path| path.extension().is_some_and(|end| end == "md"));
    pages
        .map(|path| path.strip_prefix(root()).expect("below the root").to_owned())
        .collect()
}

/// The anchor that Git hosting sites generate for a heading.
fn anchor(heading: &str) -> String {
    let kept = heading.trim().chars().filter(|c| c.is_alphanumeric() || " -_".contains(*c));
    kept.flat_map(char::to_lowercase).map(|c| if c == ' ' { '-' } else { c }).collect()
}

/// Returns why the link `target`, in a file in `dir`, is broken, if it is.
fn fault(folder: &Path, target: &str) -> Option<String> {
    let (path, wanted) = target.split_once('#').unwrap_or((target, ""));
    let file = folder.join(path);
    if !root().join(&file).exists() {
        return Some(format!("{target}: there is no {}", file.display()));
    }
    let has = || {
        read(&file)
            .lines()
            .any(|line| line.starts_with('#') && anchor(line.trim_start_matches('#')) == wanted)
    };
    (!wanted.is_empty() && !has()).then(|| format!("{target}: no such heading"))
}

#[test]
fn every_link_leads_somewhere() {
    let mut faults = Vec::new();
    let mut links = 0;
    for page in pages() {
        let text = read(&page);
        let folder = page.parent().expect("a page lies in a folder");
        let targets = text.split("](").skip(1).filter_map(|rest| Some(rest.split_once(')')?.0));
        for target in targets.filter(|target| !target.contains("://")) {
            links += 1;
            // A bare anchor refers to this page.
            let whole = target
                .strip_prefix('#')
                .map(|name| format!("{}#{name}", page.file_name().unwrap().display()));
            let found = fault(folder, whole.as_deref().unwrap_or(target));
            faults.extend(found.map(|fault| format!("{}: {fault}", page.display())));
        }
    }
    assert!(links > 10, "the pages have lost their links");
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

#[test]
fn comments_name_pages_that_are_there() {
    let mut faults = Vec::new();
    let mut folders = vec![root().join("crates")];
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(&folder).expect("a source folder") {
            let path = entry.expect("an entry").path();
            if path.is_dir() {
                folders.push(path);
            } else if path.extension().is_some_and(|end| end == "rs") {
                let text = read(&path);
                let named = text.split('`').filter(|word| word.starts_with("docs/") && word.contains(".md"));
                let found = named.filter_map(|target| fault(Path::new(""), target));
                faults.extend(found.map(|fault| format!("{}: {fault}", path.display())));
            }
        }
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

#[test]
fn every_alert_links_to_its_runbook() {
    let rules = read("monitoring/rules.yml");
    let runbooks = read("docs/runbooks.md");
    let alerts: Vec<&str> = rules.split("- alert: ").skip(1).collect();
    assert!(alerts.len() > 10, "monitoring/rules.yml has lost its alerts");
    for alert in alerts {
        let name = alert.lines().next().expect("an alert has a name").trim();
        let link = format!("runbook_url: \"docs/runbooks.md#{}\"", anchor(name));
        let has_link = alert.lines().any(|line| line.trim() == link);
        assert!(has_link, "{name} in monitoring/rules.yml lacks {link}");
        let heading = format!("### {name}");
        let has_heading = runbooks.lines().any(|line| line == heading);
        assert!(has_heading, "docs/runbooks.md lacks the heading {heading}");
    }
}
