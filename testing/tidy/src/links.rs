//! Checks that links in Markdown pages point to existing files and headings.

use std::collections::BTreeSet;
use std::path::Path;

use super::source::{SourceFile, root};

/// Returns a page's text without its code, in which brackets are not links.
fn prose(page: &str) -> String {
    let mut text = String::new();
    for (at, part) in page.split("```").enumerate() {
        if at % 2 == 0 {
            let spans = part.split('`').step_by(2);
            spans.for_each(|span| text.push_str(span));
        }
    }
    text
}

/// Returns the link targets of a page, excluding external sites.
fn targets(page: &str) -> Vec<String> {
    let text = prose(page);
    let links = text.split("](").skip(1);
    let targets = links.filter_map(|rest| rest.split(')').next());
    let ours = targets.filter(|target| !target.contains("://"));
    ours.map(str::to_owned).collect()
}

/// Returns the anchors of a page's headings: lower case, with hyphens for spaces and no
/// punctuation.
fn headings(page: &str) -> BTreeSet<String> {
    let mut in_code = false;
    let mut names = BTreeSet::new();
    for line in page.lines() {
        in_code ^= line.trim_start().starts_with("```");
        if in_code || !line.starts_with('#') {
            continue;
        }
        let title = line.trim_start_matches('#').trim().to_lowercase();
        let kept = |c: &char| c.is_alphanumeric() || " -_".contains(*c);
        names.insert(
            title
                .chars()
                .filter(kept)
                .collect::<String>()
                .replace(' ', "-"),
        );
    }
    names
}

/// Returns `page: target` for every broken link in `pages`.
pub(crate) fn broken(pages: &[SourceFile]) -> Vec<String> {
    let mut broken = Vec::new();
    for page in pages {
        let folder = Path::new(&page.path)
            .parent()
            .unwrap_or_else(|| Path::new(""));
        for target in targets(&page.text) {
            let (file, heading) = target.split_once('#').unwrap_or((&target, ""));
            let path = root().join(folder).join(file);
            let text = if file.is_empty() {
                Some(page.text.clone())
            } else {
                std::fs::read_to_string(&path).ok()
            };
            let has_heading = || text.is_some_and(|text| headings(&text).contains(heading));
            if !path.exists() || !(heading.is_empty() || has_heading()) {
                broken.push(format!("{}: {target}", page.path));
            }
        }
    }
    broken
}
