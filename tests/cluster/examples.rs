//! Every example runs, and prints what `examples/README.md` says that it prints.

use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use crate::common;

/// The examples with their output, from the sections of the page. An interactive one has none.
fn documented() -> Vec<(String, Option<String>)> {
    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("examples/README.md");
    let page = fs::read_to_string(page).expect("the page is there");
    let sections = page.split("\n## ").skip(1);
    let parsed = sections.map(|section| {
        let (name, rest) = section.split_once('\n').expect("a name");
        let output =
            rest.split_once("```text\n").map(|(_, it)| it.split_once("```").expect("its end").0);
        assert_eq!(output.is_none(), name.trim() == "embedded", "{name}");
        (name.trim().to_owned(), output.map(str::to_owned))
    });
    parsed.collect()
}

fn example(name: &str) -> Command {
    let folder = Path::new(common::PROGRAM).parent().expect("a folder");
    let example = folder.join("examples").join(name.to_owned() + std::env::consts::EXE_SUFFIX);
    assert!(example.exists(), "{name} is missing: run `cargo build --examples` in this profile");
    Command::new(example)
}

#[test]
fn examples_print_what_their_page_says() {
    for (name, output) in
        documented().into_iter().filter_map(|(name, output)| Some((name, output?)))
    {
        let finished = common::finish(&mut example(&name));
        assert!(finished.status.success(), "{name}: {}", finished.stderr);
        assert_eq!(finished.stdout, output, "{name}");
    }
}

/// A running `embedded`, and the file with its output. It ends with its input.
struct Board(Child, PathBuf);

impl Board {
    fn start(folder: &Path, listen: &str, arguments: &[&str]) -> Self {
        let (mut command, output) = (example("embedded"), folder.join(arguments[0]));
        command.args(arguments).current_dir(folder).env("LISTEN", listen).stdin(Stdio::piped());
        let file = fs::File::create(&output).expect("a file");
        Self(command.stdout(file).spawn().expect("the example"), output)
    }

    fn enter(&self, line: &str) {
        writeln!(self.0.stdin.as_ref().expect("a pipe"), "{line}").expect("it runs");
    }

    /// Waits for a line with `part`, and returns the rest of it.
    fn shows(&self, part: &str) -> String {
        common::eventually(part, || {
            Some(
                fs::read_to_string(&self.1)
                    .ok()?
                    .split_once(part)?
                    .1
                    .split_once('\n')?
                    .0
                    .to_owned(),
            )
        })
    }

    fn end(mut self) {
        assert!(self.0.wait().expect("it ran").success());
    }
}

#[test]
fn the_board_joins_with_a_code_works_offline_and_follows_the_mode() {
    let folder = tempfile::tempdir().unwrap();
    let [first, second] = [(); 2].map(|()| format!("127.0.0.1:{}", common::free_port()));
    let ada = Board::start(folder.path(), &first, &["ada"]);
    ada.enter("baking\n/invite");
    let bob = Board::start(folder.path(), &second, &["bob", &ada.shows("code: "), &first]);
    bob.shows(r#"ada: "baking""#);
    [ada, bob].into_iter().for_each(Board::end);

    let bob = Board::start(folder.path(), &second, &["bob"]);
    bob.enter("offline");
    bob.shows("posted in eventual mode");
    bob.shows(r#"ada: "baking""#);
    let ada = Board::start(folder.path(), &first, &["ada"]);
    ada.shows(r#"bob: "offline""#);
    ada.enter("/strong\nswitched");
    ada.shows("posted in strong mode");
    bob.shows(r#"ada: "switched""#);
    bob.enter("following");
    bob.shows("posted in strong mode");
    [ada, bob].into_iter().for_each(Board::end);
}

#[test]
fn every_example_stands_on_the_page() {
    let mut names: Vec<_> = documented().into_iter().map(|(name, _)| name).collect();
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("examples");
    let files = fs::read_dir(folder).expect("the folder is there");
    let files = files.map(|file| file.expect("an entry").path());
    let sources = files.filter(|path| path.extension().is_some_and(|ending| ending == "rs"));
    let mut sources: Vec<_> = sources
        .map(|path| path.file_stem().expect("a name").to_string_lossy().into_owned())
        .collect();
    names.sort();
    sources.sort();
    assert_eq!(names, sources);
}
