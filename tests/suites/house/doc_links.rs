//! Checks the links in Markdown pages, source comments and alert rules. `packaging/manuals` checks the commands and
//! flags that the pages mention.

use std::path::{Path, PathBuf};

use crate::{read, root, rust_source};

/// The Markdown pages, relative to the repository root.
fn pages() -> Vec<PathBuf> {
    let dirs = [
        "",
        "docs",
        "docs/getting-started",
        "docs/operating",
        "docs/reference",
        "docs/internals",
        "monitoring",
    ];
    let files = dirs
        .iter()
        .flat_map(|dir| std::fs::read_dir(root().join(dir)).expect("a directory"));
    let paths = files.map(|file| file.expect("a file").path());
    let pages = paths.filter(|path| path.extension().is_some_and(|extension| extension == "md"));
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
fn link_error(dir: &Path, target: &str) -> Option<String> {
    let (path, wanted) = target.split_once('#').unwrap_or((target, ""));
    let file = dir.join(path);
    if !root().join(&file).exists() {
        return Some(format!("{target}: {} does not exist", file.display()));
    }
    let has_heading = || {
        read(&file)
            .lines()
            .any(|line| line.starts_with('#') && anchor(line.trim_start_matches('#')) == wanted)
    };
    (!wanted.is_empty() && !has_heading()).then(|| format!("{target}: no such heading"))
}

#[test]
fn every_relative_link_resolves() {
    let mut errors = Vec::new();
    let mut links = 0;
    for page in pages() {
        let text = read(&page);
        let dir = page.parent().expect("a page has a parent directory");
        let targets = text.split("](").skip(1).filter_map(|rest| Some(rest.split_once(')')?.0));
        for target in targets.filter(|target| !target.contains("://")) {
            links += 1;
            // A bare anchor refers to this page.
            let same_page = target
                .strip_prefix('#')
                .map(|name| format!("{}#{name}", page.file_name().unwrap().display()));
            let found = link_error(dir, same_page.as_deref().unwrap_or(target));
            errors.extend(found.map(|error| format!("{}: {error}", page.display())));
        }
    }
    assert!(links > 10, "too few links were found");
    assert!(errors.is_empty(), "{}", errors.join("\n"));
}

#[test]
fn doc_paths_in_comments_resolve() {
    let mut errors = Vec::new();
    let mut dirs = vec![root().join("crates")];
    while let Some(dir) = dirs.pop() {
        for entry in std::fs::read_dir(&dir).expect("a source directory") {
            let path = entry.expect("an entry").path();
            if path.is_dir() {
                dirs.push(path);
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                let text = read(&path);
                let named = text.split('`').filter(|word| word.starts_with("docs/") && word.contains(".md"));
                let found = named.filter_map(|target| link_error(Path::new(""), target));
                errors.extend(found.map(|error| format!("{}: {error}", path.display())));
            }
        }
    }
    assert!(errors.is_empty(), "{}", errors.join("\n"));
}

#[test]
fn headings_that_messages_quote_exist() {
    let manual: String = pages().iter().map(read).collect();
    let code = rust_source("crates");
    let quotes = code.match_indices(r#"\" in the manual"#).map(|(end, _)| &code[..end]);
    let headings: Vec<&str> = quotes.filter_map(|before| Some(before.rsplit_once(r#"\""#)?.1)).collect();
    assert!(!headings.is_empty(), "no quoted heading was found");
    for heading in headings {
        assert!(manual.contains(&format!("# {heading}\n")), "no page has the heading {heading}");
    }
}

#[test]
fn every_procedure_fits_on_one_screen() {
    const SCREEN_LINES: usize = 50;
    for page in pages() {
        // A single `#` can begin a comment in a command.
        for section in read(&page).split("\n##") {
            let lines = Vec::from_iter(section.trim_end().lines());
            let has_steps = lines.iter().any(|line| line.trim_start_matches('*').starts_with("1. "));
            assert!(
                !has_steps || lines.len() <= SCREEN_LINES,
                "{}: {} is too long",
                page.display(),
                lines[0]
            );
        }
    }
}

#[test]
fn every_alert_links_to_its_runbook() {
    let rules = read("monitoring/rules.yml");
    let runbooks = read("docs/runbooks.md");
    let alerts: Vec<&str> = rules.split("- alert: ").skip(1).collect();
    assert!(alerts.len() > 10, "too few alerts were found in monitoring/rules.yml");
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
