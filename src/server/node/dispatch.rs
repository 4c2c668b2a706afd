//! Opens the links, and dispatches their events and frames to the node's parts.
//! A frame arrives on a *lane* of its link: as a datagram, or on a stream. `protocol::wire::framing` lists what it can be.

use std::sync::Arc;

use super::Parts;
use crate::net::{self, Lane, Membership, Net, NetError, NetEvent, PeerPolicy};
use crate::protocol::model::id::NodeId;
use crate::protocol::transfer::{Actions, Kind, is_frame as is_transfer_frame};
use crate::protocol::wire::boundary::Input;
use crate::protocol::wire::codec;
use crate::protocol::wire::framing::{CALLS_EXCHANGE, READS_EXCHANGE};
use crate::protocol::wire::message::{Envelope, Message};
use crate::server::admin::Admin;
use crate::server::admin::backup::transfer;
use crate::server::admin::partitioned::survey;
use crate::server::config::setup::net_config;
use crate::server::host::{Host, addresses, detect, offload, wall};
use crate::server::measure;
use crate::server::rpc::{Request, Response};
use crate::task;

impl Parts {
    /// Binds the socket, starts to look for peers that speak at least wire level `level`, and starts the host's tasks.
    pub(super) fn open_links(
        self: &Arc<Self>,
        level: u8,
        membership: Membership,
    ) -> Result<(), NetError> {
        let (host, config) = (&self.admin.host, &self.admin.host.config);
        let weak = Arc::downgrade(self);
        let handler = move |net: &Net, event: NetEvent| {
            if let Some(parts) = weak.upgrade() {
                parts.on_link_event(net, event);
            }
        };
        let link_config = net_config(config, host.levels.max);
        let second_secret = config.second_secret.as_ref();
        let policy = PeerPolicy {
            level_min: level,
            layout: host.layout,
            second_secret,
            membership,
            accepts_any_cluster: config.merge,
            guards: config.guards,
            is_founder: config.referral.is_none(),
        };
        let net = Net::open(link_config, policy, config.allow_faults, Arc::new(handler))?;
        for peer in &config.peers {
            net.dial(*peer);
        }
        if let Some(secret) = config.secret.as_ref().filter(|_| config.discovery) {
            net.discover(secret);
        }
        // Allow links that are relayed through a third member. Not under emulation: an experiment must have only the
        // links of its profile.
        if config.emulation.is_none() {
            net.start_relaying();
        }
        // This cannot fail, because nothing else sets `host.net`.
        let _ = host.net.set(net);
        let weak = Arc::downgrade(self);
        host.serve_with(Box::new(move |request| Some(Box::pin(weak.upgrade()?.serve(request)))));
        if let Some((name, port)) = config.advertise.clone() {
            task::spawn(addresses::keep_advertising(Arc::downgrade(host), name, port));
        }
        net::spawn(detect::run_timers(Arc::downgrade(host)));
        Ok(())
    }

    /// Handles an event on the links' thread, which must not wait.
    fn on_link_event(self: Arc<Self>, net: &Net, event: NetEvent) {
        let Admin { host, replicas, requests, .. } = &*self.admin;
        match event {
            // The network layer has already logged the refusal.
            NetEvent::Refused { .. } => {}
            // Another node has this node's identity and has been running longer, so this one must stop.
            NetEvent::GivesWay { why } => host.stopping.stop_as_duplicate(why),
            NetEvent::Up { peer, name, round_trip, .. } => {
                host.on_link_up(net, peer, round_trip);
                replicas.home.handle(Input::PeerUp(peer, round_trip));
                requests.router.on_link_change(peer, Some(round_trip));
                host.detector.on_link_up(net, host.now(), peer, &name);
                host.addresses.introduce(host, net, peer);
            }
            NetEvent::Down { peer, .. } => {
                host.transfers.link_down(peer);
                replicas.home.peer_down(peer);
                requests.router.on_link_change(peer, None);
                host.addresses.unlinked(peer);
                host.in_flight.unlinked(peer);
                host.detector.on_link_down(net, host.now(), peer);
            }
            NetEvent::Frame { peer, lane: Lane::Datagram, bytes } => {
                host.detector.on_datagram(net, host.now(), peer, &bytes);
            }
            NetEvent::Frame { peer, lane: Lane::Exchange { id: CALLS_EXCHANGE, .. }, bytes } => {
                // The host handles calls and responses itself. It returns only the messages with which replicas measure
                // how long their writes take to arrive (`replica::convergence`).
                if let Some((shard, message)) = host.receive_rpc(peer, &bytes)
                    && let Some(replica) = replicas.get(shard)
                {
                    replica.receive_sampling(peer, message);
                }
            }
            NetEvent::Frame { peer, lane: Lane::Exchange { id: READS_EXCHANGE, .. }, bytes } => {
                self.evictor.receive(peer, &bytes);
            }
            NetEvent::Frame { peer, bytes, .. } if is_transfer_frame(&bytes) => {
                host.trace(|trace, now| trace.record_received_frame(now, peer, &bytes));
                match host.transfers.receive(host.now(), peer, &bytes) {
                    Ok(actions) => self.apply_transfer_actions(net, actions),
                    Err(error) => host.drop_frame(peer, error),
                }
            }
            // Decoding a large frame would block this thread, so a background thread does it.
            NetEvent::Frame { peer, lane, bytes } if Host::is_large(lane, bytes.len()) => {
                let (parts, net) = (Arc::clone(&self), net.clone());
                host.offload(bytes.len(), move |_| parts.receive(&net, peer, &bytes));
            }
            NetEvent::Frame { peer, bytes, .. } => self.receive(net, peer, &bytes),
        }
    }

    /// Carries out what a frame of a large-value transfer has caused: sends packets, delivers the messages that are now
    /// complete (`into_encoded` reassembles one), and wakes a shard that waited for the transfer.
    fn apply_transfer_actions(
        self: &Arc<Self>,
        net: &Net,
        Actions { send, arrived, shard_to_wake: wake }: Actions,
    ) {
        let Admin { host, replicas, .. } = &*self.admin;
        host.send_packets(send);
        for message in arrived {
            let (from, bytes) = (message.from, message.bytes());
            // A log message is never offloaded to a background thread. Later ones would overtake it, so the voter would
            // see a missing slot and request it again.
            if message.kind == Kind::Log || bytes <= offload::LARGE_BYTES {
                self.receive(net, from, &message.into_encoded());
            } else {
                let (parts, net) = (Arc::clone(self), net.clone());
                host.offload(bytes, move |_| parts.receive(&net, from, &message.into_encoded()));
            }
        }
        if let Some(replica) = wake.and_then(|shard| replicas.get(shard)) {
            replica.handle(Input::Wake(wall()));
        }
    }

    /// Decodes a whole message, and passes it to the router, the host or the replica of its shard.
    fn receive(&self, net: &Net, peer: NodeId, frame: &[u8]) {
        let Admin { host, replicas, requests, .. } = &*self.admin;
        if requests.router.try_handle_frame(peer, frame) {
            return;
        }
        match codec::decode_within(frame, host.levels) {
            Ok(Envelope { message: Message::Members { members }, .. }) => {
                host.addresses.receive(host, net, peer, &members);
            }
            Ok(Envelope { message: Message::Publish { messages }, .. }) => {
                host.listeners.deliver(&messages, None);
            }
            Ok(envelope) => match (replicas.get(envelope.shard), envelope.shard.0) {
                (Some(replica), _) => replica.receive(peer, envelope),
                // The shard exists, but its replica here has just been deleted or is about to be created. Drop the
                // message silently.
                (None, shard) if usize::from(shard) < host.effective_layout().shards() => {}
                (None, shard) => {
                    host.drop_frame(peer, format_args!("this node does not hold shard {shard}"));
                }
            },
            Err(error) => host.drop_frame(peer, error),
        }
    }

    /// Answers another server's request, or this node's own.
    async fn serve(self: Arc<Self>, request: Request) -> Response {
        let admin = &self.admin;
        match request {
            Request::Probe(id, command) => {
                Response::Probe(self.probes.serve(id, command, &self.redis).await)
            }
            Request::Cluster(command) => {
                Response::Cluster(measure::serve(admin, None, command).await)
            }
            Request::Shard(shard, command) => {
                Response::Cluster(measure::serve(admin, Some(shard), command).await)
            }
            Request::Transfer(shard, request) => {
                Response::Transfer(transfer::serve(&admin.replicas, shard, request).await)
            }
            Request::Recovery(request) => {
                Response::Recovery(survey::serve(&*admin.requests.router, request).await)
            }
            Request::Listeners(request) => Response::Listeners(self.redis.serve(request).await),
            Request::Feed(id, request) => {
                Response::Feed(self.feed_leases.serve(admin, id, request))
            }
            Request::Scripts(message) => Response::Scripts(self.redis.scripts.receive(message)),
        }
    }
}
