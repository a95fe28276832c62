//! Checks that the links of the README and the manual resolve.

use std::{
    fs,
    path::{Path, PathBuf},
};

/// Returns each link of the README and the manual under `root` whose file or heading is missing, as `PAGE: TARGET`.
pub(crate) fn broken(root: &Path) -> Vec<String> {
    let mut pages = vec![root.join("README.md")];
    pages.extend(["docs", "docs/decisions"].into_iter().flat_map(|folder| pages_in(&root.join(folder))));
    let mut found = Vec::new();
    for page in pages {
        let text = prose(&page);
        let targets = text.split("](").skip(1).filter_map(|rest| Some(rest.split_once(')')?.0));
        let missing = targets.filter(|target| !target.contains("://") && !resolves(&page, target));
        found.extend(
            missing.map(|target| format!("{}: {target}", page.strip_prefix(root).unwrap().display())),
        );
    }
    found
}

fn pages_in(folder: &Path) -> Vec<PathBuf> {
    let files = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    files.filter(|file| file.extension().is_some_and(|extension| extension == "md")).collect()
}

/// Reads a page without its code blocks.
fn prose(page: &Path) -> String {
    fs::read_to_string(page).unwrap().split("```").step_by(2).collect()
}

fn resolves(page: &Path, target: &str) -> bool {
    let (path, fragment) = target.split_once('#').unwrap_or((target, ""));
    let file = if path.is_empty() { page.to_owned() } else { page.with_file_name(path) };
    file.exists() && (fragment.is_empty() || prose(&file).lines().filter_map(anchor).any(|id| id == fragment))
}

/// Returns the ID that GitHub gives a line, if that line is a heading.
fn anchor(line: &str) -> Option<String> {
    let title = line.strip_prefix('#')?.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
    Some(title.chars().filter(|c| c.is_alphanumeric() || matches!(c, '-' | '_')).collect())
}

#[test]
fn every_link_resolves_in_the_repository() {
    let broken = broken(&Path::new(env!("CARGO_MANIFEST_DIR")).join(".."));
    assert!(broken.is_empty(), "{broken:#?}");
}

#[test]
fn a_missing_file_or_heading_is_reported() {
    let root = tempfile::tempdir().unwrap();
    fs::create_dir_all(root.path().join("docs/decisions")).unwrap();
    let readme =
        "[a](docs/a.md#the-labs-api), [b](docs/b.md), [c](docs/a.md#comment), [d](https://example.com)";
    fs::write(root.path().join("README.md"), readme).unwrap();
    fs::write(root.path().join("docs/a.md"), "## The lab's `API`\n```\n# comment\n```\n[e](#gone)").unwrap();
    assert_eq!(
        broken(root.path()),
        ["README.md: docs/b.md", "README.md: docs/a.md#comment", "docs/a.md: #gone"]
    );
}
