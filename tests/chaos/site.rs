//! Where the nodes stand: each with an address that it keeps, links that can be cut, a disk that can
//! be filled and a clock that can be set.
//!
//! In a sealed room each node is a machine with a network card of its own, all on one switch, and a
//! small disk of its own. Elsewhere all of them stand on loopback, where disks stay whole, and only a
//! network profile can cut links.

use std::fs;
use std::io::Write;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::common::needs::{faketime, privileged, tool};
use crate::common::{Launch, eventually, finish, quorumor, succeed};

const PEER_PORT: u16 = 7400;
const RESP_PORT: u16 = 7401;
const HTTP_PORT: u16 = 7402;

/// The time between two rounds: short, so that more of them meet faults.
const INTERVAL: &str = "200ms";

/// How many bytes at a time a disk is filled with, at first.
const BALLAST_BYTES: usize = 1 << 20;

/// What a failing disk claims to have, and what it has.
const CLAIMED_BYTES: usize = 256 << 20;
const BEHIND_BYTES: usize = 40 << 20;

/// How a disk is mounted that is handed nothing by itself while a test lasts.
const ONLY_IF_ASKED: &str = "loop,commit=3600";

/// Machines and what joins them.
pub(crate) struct Site {
    folder: tempfile::TempDir,
    size: usize,
    is_sealed: bool,
    /// The third byte of the addresses on loopback: tests run side by side.
    number: [u8; 2],
    clock: PathBuf,
    /// What the links do, where the nodes do it themselves.
    profile: Option<PathBuf>,
}

impl Site {
    /// Machines in a sealed room, each with a disk of so many bytes.
    pub(crate) fn sealed(size: usize, disk_bytes: usize) -> Self {
        let site = Self::new(size, true);
        run("ip", &["link", "add", "switch", "type", "bridge"]);
        run("ip", &["addr", "add", "10.77.0.254/24", "dev", "switch"]);
        run("ip", &["link", "set", "switch", "up"]);
        for index in 0..size {
            let (machine, cable) = (format!("m{index}"), format!("cable{index}"));
            let address = format!("{}/24", site.address(index));
            run("ip", &["netns", "add", &machine]);
            let card = ["type", "veth", "peer", "name", "eth0", "netns", &machine];
            run("ip", &[&["link", "add", &cable][..], &card].concat());
            run("ip", &["link", "set", &cable, "master", "switch", "up"]);
            run("ip", &["-n", &machine, "addr", "add", &address, "dev", "eth0"]);
            run("ip", &["-n", &machine, "link", "set", "eth0", "up"]);
            run("ip", &["-n", &machine, "link", "set", "lo", "up"]);
            let rules = "table ip chaos { set cut { type ipv4_addr; }; chain input { type filter \
                         hook input priority 0; ip saddr @cut drop; }; }";
            run("ip", &["netns", "exec", &machine, "nft", rules]);
            let disk = site.disk(index).display().to_string();
            let options = format!("size={disk_bytes}");
            run("mount", &["-t", "tmpfs", "-o", &options, "none", &disk]);
        }
        site
    }

    /// Nodes on loopback.
    pub(crate) fn loopback(size: usize) -> Self {
        Self::new(size, false)
    }

    /// Nodes on loopback, whose links are as these tables of a profile say.
    pub(crate) fn loopback_with(size: usize, tables: &str) -> Self {
        let mut site = Self::new(size, false);
        let mut text = "description = \"Links that are cut\"\n[addresses]\n".to_owned();
        for index in 0..size {
            text += &format!("{index} = \"{}:{PEER_PORT}\"\n", site.address(index));
        }
        text += tables;
        let profile = site.folder.path().join("links.toml");
        fs::write(&profile, text).expect("a file of ours");
        site.profile = Some(profile);
        site
    }

    fn new(size: usize, is_sealed: bool) -> Self {
        let folder = tempfile::tempdir().expect("a temporary folder");
        for index in 0..size {
            fs::create_dir(folder.path().join(format!("disk{index}"))).expect("a folder of ours");
        }
        let clock = folder.path().join("clock");
        let number = [fastrand::u8(1..=254), fastrand::u8(1..=254)];
        let site = Self { folder, size, is_sealed, number, clock, profile: None };
        site.set_clock("+0");
        succeed(quorumor().arg("keygen").arg(site.secret()));
        site
    }

    pub(crate) fn size(&self) -> usize {
        self.size
    }

    /// The node whose clock can be set.
    pub(crate) fn clock_owner(&self) -> usize {
        self.size - 1
    }

    fn secret(&self) -> PathBuf {
        self.folder.path().join("secret")
    }

    fn disk(&self, index: usize) -> PathBuf {
        self.folder.path().join(format!("disk{index}"))
    }

    /// The data directory of a node.
    pub(crate) fn data(&self, index: usize) -> PathBuf {
        self.disk(index).join("data")
    }

    fn address(&self, index: usize) -> Ipv4Addr {
        let last = u8::try_from(index + 1).expect("few machines");
        if self.is_sealed {
            Ipv4Addr::new(10, 77, 0, last)
        } else {
            Ipv4Addr::new(127, self.number[0], self.number[1], last)
        }
    }

    /// Where clients reach a node.
    pub(crate) fn resp(&self, index: usize) -> SocketAddr {
        (self.address(index), RESP_PORT).into()
    }

    /// How a node is started here.
    pub(crate) fn launch<'a>(
        &self,
        index: usize,
        durability: impl Into<Option<&'a str>>,
    ) -> Launch {
        let at = |port| SocketAddr::from((self.address(index), port)).to_string();
        let (listen, resp, http) = (at(PEER_PORT), at(RESP_PORT), at(HTTP_PORT));
        let data = self.data(index).display().to_string();
        let secret = self.secret().display().to_string();
        let mut arguments = vec!["--listen", &listen, "--resp", &resp, "--http", &http];
        arguments.extend(["--data", &data, "--secret-file", &secret]);
        if let Some(durability) = durability.into() {
            arguments.extend(["--durability", durability]);
        }
        arguments.extend(["--interval", INTERVAL, "--protected-mode", "no", "--discovery", "off"]);
        let mut arguments: Vec<String> = arguments.into_iter().map(str::to_owned).collect();
        if let Some(profile) = &self.profile {
            arguments.extend(["--profile".to_owned(), profile.display().to_string()]);
        }
        let others = (0..self.size).filter(|other| *other != index);
        arguments.extend(others.map(|other| format!("--peer={}:{PEER_PORT}", self.address(other))));
        let through = if self.is_sealed {
            // Unlike `ip netns exec` it leaves the mounts as they are, so that disks can be changed.
            vec!["nsenter".to_owned(), format!("--net=/run/netns/m{index}"), "--".to_owned()]
        } else {
            Vec::new()
        };
        let mut environment = Vec::new();
        if index == self.clock_owner() {
            let mut add = |name: &str, value: String| environment.push((name.to_owned(), value));
            add("LD_PRELOAD", faketime().display().to_string());
            add("FAKETIME_TIMESTAMP_FILE", self.clock.display().to_string());
            add("FAKETIME_CACHE_DURATION", "1".to_owned());
            // Only the clock on the wall is set: that is what happens to machines.
            add("FAKETIME_DONT_FAKE_MONOTONIC", "1".to_owned());
        }
        Launch { name: format!("node-{index}"), through, arguments, environment }
    }

    /// From now on nothing that one sends reaches the other; the other way stays open.
    pub(crate) fn cut(&self, from: usize, to: usize) {
        let element = format!("{{ {} }}", self.address(from));
        self.filter(to, &["add", "element", "ip", "chaos", "cut", &element]);
    }

    /// All links are whole again.
    pub(crate) fn mend_links(&self) {
        (0..self.size)
            .for_each(|index| self.filter(index, &["flush", "set", "ip", "chaos", "cut"]));
    }

    fn filter(&self, index: usize, arguments: &[&str]) {
        run("ip", &[&["netns", "exec", &format!("m{index}"), "nft"][..], arguments].concat());
    }

    /// Puts all data directories on the first node's disk.
    pub(crate) fn share_first_disk(&self) {
        for index in 1..self.size {
            let folder = self.disk(0).join(format!("instance{index}"));
            fs::create_dir(&folder).expect("a folder of ours");
            succeed(tool("mount").arg("--bind").arg(folder).arg(self.disk(index)));
        }
    }

    /// Changes the size of a disk.
    pub(crate) fn resize(&self, index: usize, bytes: usize) {
        let options = format!("remount,size={bytes}");
        run("mount", &["-o", &options, &self.disk(index).display().to_string()]);
    }

    /// Fills a disk to the last byte.
    pub(crate) fn fill(&self, index: usize) {
        fill_folder(&self.disk(index));
    }

    /// Makes a failing disk fail at its next write to a block that has only zeros, such as a segment's unused part.
    pub(crate) fn fill_behind_disk(&self, index: usize) {
        run("sync", &["-f", &self.disk(index).display().to_string()]);
        run("fallocate", &["--dig-holes", &self.behind(index).join("image").display().to_string()]);
        fill_folder(&self.behind(index));
    }

    /// Leaves a disk without a free inode. Returns the folder of the files that have taken them.
    pub(crate) fn use_up_inodes(&self, index: usize) -> PathBuf {
        run("mount", &["-o", "remount,nr_inodes=100", &self.disk(index).display().to_string()]);
        let folder = self.disk(index).join("many");
        fs::create_dir(&folder).expect("a folder of ours");
        assert!((0..100).any(|number| fs::write(folder.join(number.to_string()), "").is_err()));
        folder
    }

    /// Frees so many bytes of a disk that was filled.
    pub(crate) fn free(&self, index: usize, bytes: usize) {
        let ballast = fs::File::options().write(true).open(self.disk(index).join("ballast"));
        let ballast = ballast.expect("a file of ours");
        let length = ballast.metadata().expect("a file of ours").len();
        ballast.set_len(length - bytes as u64).expect("a file of ours");
    }

    /// Makes room on a disk that was filled.
    pub(crate) fn make_room(&self, index: usize) {
        let removed = fs::remove_file(self.disk(index).join("ballast"));
        removed.expect("a file of ours");
    }

    /// Gives a node a disk that claims to have more room than there is behind it, so that writes fail
    /// late, as they do on worn disks.
    pub(crate) fn put_in_failing_disk(&self, index: usize) {
        self.put_in_image(index, BEHIND_BYTES, &[]);
        self.mount_image(index, "loop");
    }

    /// Has the file system on a failing disk give up, as it does when it cannot write its own journal.
    pub(crate) fn abort_file_system(&self, index: usize) {
        // It fails where the file system has given up already.
        finish(Command::new("mount").args(["-o", "remount,abort"]).arg(self.disk(index)));
    }

    /// Gives a node a disk of which [`copy_what_reached_the_disk`](Self::copy_what_reached_the_disk)
    /// takes what a loss of power would leave.
    pub(crate) fn put_in_disk_without_power(&self, index: usize) {
        // The image and its copy.
        let room = 2 * CLAIMED_BYTES + BEHIND_BYTES;
        // What is left for later is written by the system at any time.
        let at_once = ["-E", "lazy_itable_init=0,lazy_journal_init=0"];
        self.put_in_image(index, room, &at_once);
        self.mount_image(index, ONLY_IF_ASKED);
    }

    /// Gives a node a large disk with a quota, which the free space does not show.
    pub(crate) fn put_in_disk_with_quota(&self, index: usize, bytes: usize) {
        let (image, disk) = (self.behind(index), self.disk(index).display().to_string());
        succeed(tool("truncate").args(["-s", "4G"]).arg(&image));
        succeed(tool("mkfs.btrfs").arg("-q").arg(&image));
        privileged(tool("mount").args(["-t", "btrfs", "-o", "loop"]).arg(&image).arg(&disk));
        run("btrfs", &["quota", "enable", &disk]);
        self.set_quota(index, bytes);
    }

    pub(crate) fn set_quota(&self, index: usize, bytes: usize) {
        let disk = self.disk(index).display().to_string();
        run("btrfs", &["qgroup", "limit", &bytes.to_string(), &disk]);
    }

    /// Makes all writes to a disk image hang during `action`.
    pub(crate) fn while_frozen(&self, index: usize, action: impl FnOnce()) {
        let disk = self.disk(index).display().to_string();
        run("fsfreeze", &["--freeze", &disk]);
        // A process that waits for a frozen disk cannot be killed.
        let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(action));
        run("fsfreeze", &["--unfreeze", &disk]);
        result.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
    }

    fn put_in_image(&self, index: usize, behind_bytes: usize, options: &[&str]) {
        let behind = self.behind(index);
        fs::create_dir(&behind).expect("a folder of ours");
        let size = format!("size={behind_bytes}");
        run("mount", &["-t", "tmpfs", "-o", &size, "none", &behind.display().to_string()]);
        let image = behind.join("image").display().to_string();
        run("truncate", &["-s", &CLAIMED_BYTES.to_string(), &image]);
        succeed(tool("mkfs.ext4").args(["-q", "-F"]).args(options).arg(&image));
    }

    /// Copies what a disk has been handed until now, without what its file system still holds in
    /// memory. Its node must stand still; if the system wrote something while it was copied, the copy is
    /// made anew.
    pub(crate) fn copy_what_reached_the_disk(&self, index: usize) {
        let disk = self.disk(index).display().to_string();
        let device = finish(tool("findmnt").args(["-n", "-o", "SOURCE", &disk])).stdout;
        // The one that was mounted last is on top.
        let device = device.lines().last().expect("it is mounted").replace("/dev/", "/sys/block/");
        // Counts of what was asked of the device, and of what it still has to do.
        let counts = || fs::read_to_string(format!("{device}/stat")).expect("a device of ours");
        let writes = |counts: &str| {
            let fields =
                counts.split_whitespace().map(|field| field.parse::<u64>().expect("a count"));
            let fields: Vec<u64> = fields.collect();
            (fields[4], fields[8])
        };
        let behind = self.behind(index);
        eventually("nothing to be written while it is copied", || {
            let before = writes(&counts());
            run(
                "cp",
                &[
                    "--sparse=always",
                    &behind.join("image").display().to_string(),
                    &behind.join("copy").display().to_string(),
                ],
            );
            (before.1 == 0 && before == writes(&counts())).then_some(())
        });
    }

    /// Puts in the copy that was made in place of the disk; its node must not be running.
    pub(crate) fn put_in_the_copy(&self, index: usize) {
        run("umount", &[&self.disk(index).display().to_string()]);
        let behind = self.behind(index);
        fs::rename(behind.join("copy"), behind.join("image")).expect("files of ours");
        self.mount_image(index, ONLY_IF_ASKED);
    }

    /// Puts as much room behind the failing disk as it claims to have.
    pub(crate) fn mend_disk(&self, index: usize) {
        let options = format!("remount,size={}", 2 * CLAIMED_BYTES);
        run("mount", &["-o", &options, &self.behind(index).display().to_string()]);
    }

    /// Takes the mended disk out, has it checked and puts it in again; its node must not be running.
    pub(crate) fn put_in_mended_disk(&self, index: usize) {
        run("umount", &[&self.disk(index).display().to_string()]);
        let image = self.behind(index).join("image");
        let checked = finish(tool("e2fsck").args(["-f", "-y"]).arg(image));
        // 1: errors were found and mended.
        assert!(checked.status.code() < Some(2), "{}{}", checked.stdout, checked.stderr);
        self.mount_image(index, "loop");
    }

    fn behind(&self, index: usize) -> PathBuf {
        self.folder.path().join(format!("behind{index}"))
    }

    fn mount_image(&self, index: usize, options: &str) {
        let image = self.behind(index).join("image");
        let mut mount = Command::new("mount");
        mount.args(["-t", "ext4", "-o", options]).arg(image).arg(self.disk(index));
        privileged(&mut mount);
    }

    /// Lets a disk be read only, or written again; its node must not be running.
    pub(crate) fn set_writable(&self, index: usize, is_writable: bool) {
        let options = if is_writable { "remount,rw" } else { "remount,ro" };
        run("mount", &["-o", options, &self.disk(index).display().to_string()]);
    }

    /// Sets the clock of the node that has one, as far from the true time as libfaketime is told.
    pub(crate) fn set_clock(&self, offset: &str) {
        let new = self.clock.with_extension("new");
        fs::write(&new, format!("{offset}\n")).expect("a file of ours");
        fs::rename(&new, &self.clock).expect("a file of ours");
    }
}

fn fill_folder(folder: &Path) {
    let ballast = fs::File::options().create(true).append(true).open(folder.join("ballast"));
    let (mut file, mut bytes) = (ballast.expect("a file of ours"), vec![1; BALLAST_BYTES]);
    while !bytes.is_empty() {
        if file.write_all(&bytes).is_err() {
            bytes.truncate(bytes.len() / 2);
        }
    }
}

fn run(program: &str, arguments: &[&str]) {
    succeed(tool(program).args(arguments));
}
