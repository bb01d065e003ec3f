//! Forwards the IP packets between regions, with the loss and delay of the link model. It needs no netem.
//!
//! A packet socket (packet(7)) in the hub receives every packet that a region sends, and a raw socket (raw(7)) sends it
//! on. TCP and QUIC therefore see real loss and delay, and recover by their own means. One thread receives, and also
//! sends while there is no delay. A second thread sends the packets that had to wait.

use super::link::Links;
use super::namespace::Namespace;
use super::{Fault, network, packet};
use anyhow::{Context as _, Result, bail};
use hanse_base::rng::SeededRng;
use rustix::io::Errno;
use rustix::net::sockopt::{Timeout, set_socket_recv_buffer_size_force, set_socket_timeout};
use rustix::net::{AddressFamily, SendFlags, SocketFlags, SocketType, eth, ipproto, sendto, socket_with};
use std::io;
use std::net::SocketAddrV4;
use std::os::fd::OwnedFd;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// Size of the kernel's buffer for packets that the relay has not read yet, in bytes.
const RECEIVE_BUFFER: usize = 16 << 20;
/// Maximum size of an IPv4 packet.
const MAX_PACKET: usize = 65_535;
/// Longest time for which an idle thread waits before it checks whether the relay has stopped.
const IDLE_TIMEOUT: Duration = Duration::from_millis(200);

/// The running relay. Dropping it ends its threads.
#[derive(Debug)]
pub(super) struct Relay(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    input: OwnedFd,
    output: OwnedFd,
    start: Instant,
    state: Mutex<State>,
    /// Signals that the next packet arrives earlier than the sending thread expects.
    earlier_arrival: Condvar,
}

#[derive(Debug, Default)]
struct State {
    links: Links,
    stopped: bool,
    /// The first error of either socket.
    failure: Option<Errno>,
}

impl Relay {
    /// Starts to relay the packets that reach `hub`.
    pub(super) fn start(hub: &Namespace, seed: u64) -> Result<Self> {
        let sockets = hub.enter(open_sockets);
        let (input, output) = sockets.context("open the relay's sockets, which needs CAP_NET_RAW and CONFIG_PACKET")?;
        let relay = Self(Arc::new(Shared {
            input,
            output,
            start: Instant::now(),
            state: Mutex::default(),
            earlier_arrival: Condvar::new(),
        }));

        let thread = || std::thread::Builder::new().name("relay".to_owned());
        let receiver = Arc::clone(&relay.0);
        thread()
            .spawn(move || receiver.receive(&SeededRng::new(seed)))
            .context("start the relay")?;
        let sender = Arc::clone(&relay.0);
        thread()
            .spawn(move || sender.send_delayed())
            .context("start the relay")?;
        Ok(relay)
    }

    /// Applies `fault`, if it concerns the network.
    pub(super) fn add(&self, fault: &Fault) {
        self.0.lock().links.add(fault, self.0.start.elapsed());
    }

    /// Ends `fault`. Fails if the relay has lost packets that no fault explains.
    pub(super) fn remove(&self, fault: &Fault) -> Result<()> {
        let mut state = self.0.lock();
        state.links.remove(fault);
        if let Some(error) = state.failure {
            bail!("the packet relay has failed: {error}");
        }
        Ok(())
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.0.lock().stopped = true;
    }
}

fn open_sockets() -> io::Result<(OwnedFd, OwnedFd)> {
    let flags = SocketFlags::CLOEXEC;
    let input = socket_with(AddressFamily::PACKET, SocketType::DGRAM, flags, Some(eth::IP))?;
    set_socket_recv_buffer_size_force(&input, RECEIVE_BUFFER)?;
    set_socket_timeout(&input, Timeout::Recv, Some(IDLE_TIMEOUT))?;
    let output = socket_with(AddressFamily::INET, SocketType::RAW, flags, Some(ipproto::RAW))?;
    Ok((input, output))
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn receive(&self, rng: &SeededRng) {
        let mut buffer = vec![0_u8; MAX_PACKET];
        loop {
            let received = rustix::io::read(&self.input, &mut buffer[..]);
            let mut state = self.lock();
            match received {
                _ if state.stopped => return,
                Ok(length) => self.forward(&mut state, &buffer[..length], rng),
                Err(Errno::AGAIN | Errno::INTR) => {}
                Err(error) => {
                    state.failure = Some(error);
                    return;
                }
            }
        }
    }

    fn forward(&self, state: &mut State, packet: &[u8], rng: &SeededRng) {
        let Some((from, to)) = packet::addresses(packet) else {
            return;
        };
        // The kernel delivers the packets from and to the hub itself.
        let Some(regions) = network::region_of(from).zip(network::region_of(to)) else {
            return;
        };

        let expected = state.links.next_arrival();
        state.links.send(regions, packet.to_vec(), self.start.elapsed(), rng);
        self.deliver(state);
        if state.links.next_arrival() != expected {
            self.earlier_arrival.notify_one();
        }
    }

    fn send_delayed(&self) {
        let mut state = self.lock();
        while !state.stopped {
            self.deliver(&mut state);
            let arrival = state.links.next_arrival();
            let wait = arrival.map_or(IDLE_TIMEOUT, |arrival| arrival.saturating_sub(self.start.elapsed()));
            let woken = self.earlier_arrival.wait_timeout(state, wait);
            state = woken.unwrap_or_else(PoisonError::into_inner).0;
        }
    }

    /// Sends the packets that are due to their regions.
    fn deliver(&self, state: &mut State) {
        let now = self.start.elapsed();
        while let Some(mut packet) = state.links.receive(now) {
            let Some((_, to)) = packet::addresses(&packet) else {
                continue;
            };
            packet::complete_checksum(&mut packet);
            match sendto(&self.output, &packet, SendFlags::DONTWAIT, &SocketAddrV4::new(to, 0)) {
                // A full buffer loses the packet, as in any router.
                Ok(_) | Err(Errno::AGAIN | Errno::NOBUFS) => {}
                Err(error) => state.failure = state.failure.or(Some(error)),
            }
        }
    }
}
