//! Three members of either store, as processes with disks.

use std::fs;
use std::net::{SocketAddr, TcpStream};
use std::process::{Command, Stdio};
use std::time::Duration;

use tempfile::TempDir;

use crate::common::servers::Process;
use crate::common::{Launch, NodeProcess, Reply, eventually, free_port, http_get};

const MEMBERS: usize = 3;

/// A cluster that takes writes; it ends when this is dropped.
pub(crate) enum Cluster {
    Ours(Vec<NodeProcess>),
    Etcd(Vec<EtcdProcess>),
}

pub(crate) struct EtcdProcess {
    process: Process,
    door: SocketAddr,
    _folder: TempDir,
}

impl Cluster {
    /// Nodes in strong mode, of this build or of another.
    pub(crate) fn ours(program: Option<&str>) -> Self {
        let mut nodes: Vec<NodeProcess> = Vec::new();
        for number in 0..MEMBERS {
            let flags = ["--data=data", "--consistency=strong", "--voters=3"];
            let peers: Vec<_> = nodes.iter().map(|peer| peer.listen).collect();
            let mut launch = Launch::on_loopback(&format!("node{number}"), &peers, &flags);
            if let Some(program) = program {
                let program = fs::canonicalize(program).expect("`beside` names programs");
                launch = launch.with_program(program.to_str().unwrap());
            }
            nodes.push(NodeProcess::launch(launch));
        }
        for node in &nodes {
            eventually("strong mode to begin", || {
                (node.ask(&["SET", "k", "v"]) == Reply::Simple("OK".into())).then_some(())
            });
        }
        Self::Ours(nodes)
    }

    pub(crate) fn etcd() -> Self {
        let address = || SocketAddr::from(([127, 0, 0, 1], free_port()));
        let peers = [(); MEMBERS].map(|()| format!("http://{}", address()));
        let all: Vec<_> = peers.iter().enumerate().map(|(at, it)| format!("m{at}={it}")).collect();
        let start = |at: usize| {
            let (door, folder) = (address(), tempfile::tempdir().unwrap());
            let child = Command::new("etcd")
                .args(["--name", &format!("m{at}"), "--log-level", "error", "--logger", "zap"])
                .arg("--data-dir")
                .arg(folder.path().join("data"))
                .args(["--listen-client-urls", &format!("http://{door}")])
                .args(["--advertise-client-urls", &format!("http://{door}")])
                .args(["--listen-peer-urls", &peers[at]])
                .args(["--initial-advertise-peer-urls", &peers[at]])
                .args(["--initial-cluster", &all.join(","), "--initial-cluster-state", "new"])
                .stdout(Stdio::null())
                .stderr(Stdio::null())
                .spawn()
                .expect("etcd is installed (package etcd-server)");
            EtcdProcess { process: Process(child), door, _folder: folder }
        };
        let members: Vec<_> = (0..MEMBERS).map(start).collect();
        for member in &members {
            eventually("etcd to take writes", || {
                TcpStream::connect(member.door).ok()?;
                http_get(member.door, "/health").contains("true").then_some(())
            });
        }
        Self::Etcd(members)
    }

    /// Where clients reach a member; behind the last comes the first again.
    pub(crate) fn door(&self, member: usize) -> SocketAddr {
        match self {
            Self::Ours(nodes) => nodes[member % MEMBERS].resp,
            Self::Etcd(members) => members[member % MEMBERS].door,
        }
    }

    /// Which member orders the log.
    pub(crate) fn primary(&self) -> usize {
        eventually("a primary", || match self {
            Self::Ours(nodes) => {
                let mut all = nodes.iter().map(NodeProcess::status);
                all.position(|status| status["strong"]["primary"] == status["node"])
            }
            Self::Etcd(members) => {
                let mut all = members.iter().map(|member| http_get(member.door, "/metrics"));
                all.position(|metrics| metrics.contains("\netcd_server_is_leader 1"))
            }
        })
    }

    /// What all members have used so far, in the kernel as well; nothing where the system is not Linux.
    pub(crate) fn processor_time(&self) -> Duration {
        let processes: Vec<u32> = match self {
            Self::Ours(nodes) => nodes.iter().map(NodeProcess::id).collect(),
            Self::Etcd(members) => members.iter().map(|member| member.process.0.id()).collect(),
        };
        let ticks = processes.iter().map(|process| {
            let stat = fs::read_to_string(format!("/proc/{process}/stat")).unwrap_or_default();
            let fields = stat.rsplit(')').next().unwrap().split_whitespace();
            fields.skip(11).take(2).map(|ticks| ticks.parse::<f64>().unwrap()).sum::<f64>()
        });
        Duration::from_secs_f64(ticks.sum::<f64>() / rustix::param::clock_ticks_per_second() as f64)
    }
}
