//! Runs `quorumor watch`, and reads what it prints.

use std::fs::{self, File};
use std::path::Path;
use std::process::Child;

use super::{NodeProcess, PROGRAM, eventually, without_settings};

/// A running `quorumor watch --json`.
pub(crate) struct Watch(pub(crate) Child, tempfile::TempDir);

impl Watch {
    pub(crate) fn start(node: &NodeProcess, arguments: &[&str]) -> Self {
        Self::start_program(PROGRAM.as_ref(), node, arguments)
    }

    /// The same with another build of the program.
    pub(crate) fn start_program(program: &Path, node: &NodeProcess, arguments: &[&str]) -> Self {
        let folder = tempfile::tempdir().expect("a folder");
        let file = |name| File::create(folder.path().join(name)).expect("a file");
        let mut command = without_settings(program);
        command.args(["watch", "--json", &format!("--http={}", node.http)]).args(arguments);
        let child = command.stdout(file("out")).stderr(file("err")).spawn().expect("the program");
        let watch = Self(child, folder);
        watch.read_until("err", "Watching", 1);
        watch
    }

    /// The whole lines of a file, once they have `part` so many times.
    pub(crate) fn read_until(&self, name: &str, part: &str, count: usize) -> String {
        eventually(part, || {
            let text = fs::read_to_string(self.1.path().join(name)).ok()?;
            (text.ends_with('\n') && text.matches(part).count() >= count).then_some(text)
        })
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
