//! Links to the documentation: each page and heading that a file names exists, and the index lists every page.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use regex::Regex;
use test_support::root;

use crate::docs::{files_below, is_markdown, pages};

/// Returns all files that can name a page: sources, the console, packaging, scripts and the pages themselves.
fn repository_files() -> Vec<PathBuf> {
    let directories = [".ci", "benches", "chaos-tests", "cluster", "deploy", "docs", "src"];
    let mut files = vec![root().join("README.md"), root().join("Cargo.toml")];
    files.extend(directories.iter().flat_map(|name| files_below(&root().join(name))));
    files
}

fn read(path: &Path) -> String {
    String::from_utf8_lossy(&std::fs::read(path).expect("readable file")).into_owned()
}

/// Returns the lines outside of fenced code blocks.
fn prose(markdown: &str) -> impl Iterator<Item = &str> {
    markdown.split("```").step_by(2).flat_map(str::lines)
}

/// Returns the anchors that GitHub gives to the headings.
fn anchors(markdown: &str) -> Vec<String> {
    let anchor = |heading: &str| {
        let mut title = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        title.retain(|character| character.is_alphanumeric() || matches!(character, '-' | '_'));
        title
    };
    prose(markdown).filter(|line| line.starts_with('#')).map(anchor).collect()
}

/// Returns the targets of the links and images that have no URL scheme.
fn relative_links(markdown: &str) -> Vec<&str> {
    let starts = prose(markdown).flat_map(|line| line.split("](").skip(1));
    starts.filter_map(|rest| rest.split(')').next()).filter(|target| !target.contains(':')).collect()
}

/// Returns the file that a link in `page` leads to, or `None` if the file or its heading does not exist.
fn resolve(page: &Path, link: &str) -> Option<PathBuf> {
    let (name, anchor) = link.split_once('#').unwrap_or((link, ""));
    let path = if name.is_empty() { page.to_owned() } else { page.with_file_name(name) };
    let path = path.canonicalize().ok()?;
    let has_heading = anchor.is_empty() || anchors(&read(&path)).iter().any(|found| found == anchor);
    has_heading.then_some(path)
}

#[test]
fn links_lead_to_existing_pages_and_headings() {
    let mut broken = Vec::new();
    let mut checked = 0;
    for page in repository_files().iter().filter(|path| is_markdown(path)) {
        for link in relative_links(&read(page)) {
            checked += 1;
            if resolve(page, link).is_none() {
                broken.push(format!("{}: {link}", page.display()));
            }
        }
    }
    assert!(checked > 300, "only {checked} links found");
    assert!(broken.is_empty(), "broken links:\n{}", broken.join("\n"));
}

#[test]
fn pages_named_in_messages_comments_and_shipped_files_exist() {
    let mention = Regex::new(r"docs/[\w./-]+\.md(#[\w-]+)?").unwrap();
    let readme = root().join("README.md");
    let mut broken = Vec::new();
    let mut checked = 0;
    for file in repository_files() {
        for found in mention.find_iter(&read(&file)) {
            checked += 1;
            if resolve(&readme, found.as_str()).is_none() {
                broken.push(format!("{}: {}", file.display(), found.as_str()));
            }
        }
    }
    assert!(checked > 30, "only {checked} mentions found");
    assert!(broken.is_empty(), "no such page or heading:\n{}", broken.join("\n"));
}

/// The file names let a reader find a page without knowing its folder.
#[test]
fn the_index_lists_every_page_by_a_unique_file_name() {
    let index = read(&root().join("docs/README.md"));
    let mut names = BTreeSet::new();
    for page in pages().iter().filter(|page| !page.ends_with("README.md") && !page.ends_with("CHANGELOG.md"))
    {
        let name = page.file_name().unwrap().to_str().unwrap();
        let path = page.strip_prefix(root().join("docs")).unwrap();
        let entry = format!("[{name}]({})", path.display());
        assert!(index.contains(&entry), "docs/README.md lacks {entry}");
        assert!(names.insert(name.to_owned()), "two pages are named {name}");
    }
}

#[test]
fn a_missing_page_or_heading_is_noticed() {
    let directory = tempfile::tempdir().unwrap();
    let page = directory.path().join("page.md");
    std::fs::write(&page, "## From `release` 0.2\n```sh\n# comment\n```\n").unwrap();
    for link in ["page.md", "#from-release-02", "page.md#from-release-02"] {
        assert!(resolve(&page, link).is_some(), "{link}");
    }
    for link in ["other.md", "#comment", "page.md#from"] {
        assert_eq!(resolve(&page, link), None, "{link}");
    }
}
