//! Examples in the manual, which the steps run.

/// Returns the code block with this position among those of its language in a page, such as `workloads/undo`.
pub fn block(page: &str, language: &str, position: usize) -> String {
    let text =
        std::fs::read_to_string(test_support::root().join(format!("docs/{page}.md"))).expect("the page");
    let mut blocks = text.split("```").filter_map(|block| block.strip_prefix(language)?.strip_prefix('\n'));
    blocks.nth(position).expect("an example").to_owned()
}
