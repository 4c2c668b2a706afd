//! The functions that `docs/tour.md` links are where it says.

use crate::read;
use crate::source::{code, without_tests};

/// Whether `text` defines `name`, which is `function` or `Type::method`.
fn defines(text: &str, name: &str) -> bool {
    let (owner, function) = name.split_once("::").unwrap_or(("", name));
    let (mut block, starts) = ("", [format!("fn {function}("), format!("fn {function}<")]);
    let code = without_tests(&code(text));
    code.lines().any(|line| {
        if line.starts_with("impl") || line == "}" {
            block = line;
        }
        let is_owner = owner.is_empty() || block.split([' ', '<']).any(|word| word == owner);
        is_owner && starts.iter().any(|start| line.contains(start))
    })
}

#[test]
fn every_step_links_functions_that_exist() {
    let tour = read("docs/tour.md");
    let steps: Vec<_> = tour.split("\n### ").skip(1).collect();
    assert!(!steps.is_empty());
    for step in steps {
        assert!(step.contains("[`") && step.contains("\nSkip "), "{step}");
        for link in step.split("[`").skip(1) {
            let (name, rest) = link.split_once("`](../").unwrap();
            let file = rest.split_once(')').unwrap().0;
            assert!(defines(&read(file), name), "docs/tour.md: {file} has no function {name}");
        }
    }
}

#[test]
fn a_missing_function_is_seen() {
    let text = "impl A<'_> {\n    fn b() {}\n}\nfn c() {}\n// fn d()\n";
    let found = ["A::b", "c", "B::b", "A::c", "d"].map(|name| defines(text, name));
    assert_eq!(found, [true, true, false, false, false]);
}
