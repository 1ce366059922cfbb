//! Checks the relative links between the Markdown pages.

use crate::{markdown_files, read};

/// Returns the anchor that GitHub gives a heading.
fn anchor(heading: &str) -> String {
    let text = heading.trim_start_matches('#').trim().to_lowercase();
    // If the heading is a link, keep only its text.
    let text = text.split("](").next().unwrap().replace(' ', "-");
    text.replace(
        |letter: char| !letter.is_alphanumeric() && !"-_".contains(letter),
        "",
    )
}

#[test]
fn relative_links_resolve() {
    let mut broken = Vec::new();
    for page in markdown_files() {
        let text = read(&page);
        let links = text
            .split("](")
            .skip(1)
            .filter_map(|rest| Some(rest.split_once(')')?.0));
        for link in links.filter(|link| !link.contains("://")) {
            let (file, fragment) = link.split_once('#').unwrap_or((link, ""));
            let target = if file.is_empty() {
                page.clone()
            } else {
                page.with_file_name(file)
            };
            let has_anchor = || {
                let is_target_heading =
                    |line: &str| line.starts_with('#') && anchor(line) == fragment;
                fragment.is_empty() || read(&target).lines().any(is_target_heading)
            };
            if !target.exists() || !has_anchor() {
                broken.push(format!("{}: {link}", page.display()));
            }
        }
    }
    assert!(broken.is_empty(), "{broken:#?}");
}
