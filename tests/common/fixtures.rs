//! The files that earlier releases wrote into `tests/fixtures`.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use tempfile::TempDir;

use super::NodeProcess;
use super::fleet::{await_highest_level, await_mode};

const RELEASES: [&str; 12] = [
    "0.1.0", "0.2.0", "0.3.0", "0.4.0", "0.5.0", "0.6.0", "0.7.0", "0.8.0", "0.9.0", "0.10.0",
    "0.11.0", "0.12.0",
];

/// The release `first` and all later ones.
pub(crate) fn releases_from(first: &str) -> impl Iterator<Item = &'static str> + use<> {
    RELEASES.into_iter().skip(RELEASES.iter().position(|it| *it == first).expect("a release"))
}

pub(crate) fn fixture(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures").join(name)
}

/// A copy of a fixture directory, with the zeros that `fixtures/write.sh` left out.
pub(crate) fn unpacked(name: &str) -> TempDir {
    fn unpack(from: &Path, to: &Path) -> std::io::Result<()> {
        fs::create_dir_all(to)?;
        for entry in fs::read_dir(from)? {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            let Some((name, length)) = name.rsplit_once('.') else {
                unpack(&entry.path(), &to.join(name))?;
                continue;
            };
            fs::write(to.join(name), fs::read(entry.path())?)?;
            let file = fs::File::options().write(true).open(to.join(name))?;
            file.set_len(length.parse().expect("a length"))?;
            file.set_permissions(fs::Permissions::from_mode(0o600))?;
        }
        Ok(())
    }
    let data = tempfile::tempdir().expect("a temporary directory");
    unpack(&fixture(name), data.path()).expect("a readable fixture");
    data
}

/// Starts the three nodes of a fixture, and waits until they are in `mode` and use this build's wire level.
pub(crate) fn start_cluster(
    release: &str,
    name: &str,
    mode: &str,
    flags: &[&str],
) -> ([TempDir; 3], Vec<NodeProcess>) {
    let directories = [0, 1, 2].map(|at| unpacked(&format!("{release}/{name}-{at}")));
    let mut nodes: Vec<NodeProcess> = Vec::new();
    for (at, directory) in directories.iter().enumerate() {
        let data = format!("--data={}", directory.path().display());
        let peers: Vec<_> = nodes.iter().map(|node| node.listen).collect();
        let flags = [flags, &[&data]].concat();
        nodes.push(NodeProcess::start_with(&format!("{name}-{at}"), &peers, &flags));
    }
    for node in &nodes {
        await_mode(node, mode);
        await_highest_level(node);
    }
    (directories, nodes)
}
