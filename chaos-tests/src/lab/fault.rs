//! The faults that a lab can inject.

use serde::{Deserialize, Serialize};
use std::fmt;

/// A fault, which lasts from [`Lab::inject`](super::Lab::inject) until [`Lab::heal`](super::Lab::heal).
///
/// Faults may overlap. A process runs again once no active fault keeps it down. Network faults affect only the traffic
/// between regions: clients always reach every gateway.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "camelCase", rename_all_fields = "camelCase")]
pub enum Fault {
    /// SIGKILL of a server.
    KillServer {
        /// Region of the server.
        region: String,
    },
    /// SIGKILL of an agent. The tenant control planes that it started keep running.
    KillAgent {
        /// Region of the agent.
        region: String,
    },
    /// SIGKILL of the server, the agent and the tenant control planes of a region.
    KillRegion {
        /// The region.
        region: String,
    },
    /// A [`Fault::KillRegion`] behind a [`Fault::Partition`], so that no other region sees a connection close.
    SilenceRegion {
        /// The region.
        region: String,
    },
    /// SIGKILL of every process in every region.
    KillAll,
    /// SIGSTOP of a server.
    PauseServer {
        /// Region of the server.
        region: String,
    },
    /// SIGSTOP of an agent.
    PauseAgent {
        /// Region of the agent.
        region: String,
    },
    /// SIGSTOP of the server, the agent and the tenant control planes of a region.
    PauseRegion {
        /// The region.
        region: String,
    },
    /// Loss of all packets between a region and the others.
    Partition {
        /// The isolated region.
        region: String,
    },
    /// Loss of all packets between two regions, which both still reach the third.
    PartialPartition {
        /// One region.
        a: String,
        /// The other region.
        b: String,
    },
    /// Loss of all packets in one direction.
    OneWayPartition {
        /// Region that sends the lost packets.
        from: String,
        /// Region that does not receive them.
        to: String,
    },
    /// A [`Fault::Partition`] that comes and goes.
    FlappingPartition {
        /// The isolated region.
        region: String,
        /// Milliseconds for which the region is isolated, and then for which it is connected.
        period_ms: u32,
    },
    /// Random loss and delay of the packets between all regions.
    PacketLoss {
        /// Probability that a packet is lost, in each direction.
        percent: u8,
        /// Upper bound of the uniformly distributed delay in each direction, in milliseconds.
        jitter_ms: u32,
    },
    /// Constant delay of the packets between all regions.
    Delay {
        /// Milliseconds added in each direction. The round-trip time grows by twice as much.
        millis: u32,
    },
    /// Offset of the wall clock of a region's server and agent. The Kubernetes processes keep the real time.
    ClockSkew {
        /// The region.
        region: String,
        /// Offset in milliseconds. The clock is behind if it is negative.
        millis: i64,
    },
    /// Delay of every sync of a server's storage engine.
    SlowDisk {
        /// Region of the server.
        region: String,
        /// Milliseconds added to each sync.
        millis: u32,
    },
    /// No free space on a server's disk. The server may exit, and healing restarts it.
    FullDisk {
        /// Region of the server.
        region: String,
    },
    /// SIGKILL of a server and loss of its data. Healing brings it back with an empty disk.
    WipeDisk {
        /// Region of the server.
        region: String,
    },
    /// A fourth server that joins the installation. Healing removes it.
    MembershipChange {
        /// Region of the new server.
        region: String,
    },
}

impl Fault {
    /// Returns the region names in the fault, so that the caller can replace them.
    pub fn regions_mut(&mut self) -> Vec<&mut String> {
        match self {
            Self::KillAll | Self::PacketLoss { .. } | Self::Delay { .. } => Vec::new(),
            Self::PartialPartition { a, b } | Self::OneWayPartition { from: a, to: b } => vec![a, b],
            Self::KillServer { region }
            | Self::KillAgent { region }
            | Self::KillRegion { region }
            | Self::SilenceRegion { region }
            | Self::PauseServer { region }
            | Self::PauseAgent { region }
            | Self::PauseRegion { region }
            | Self::Partition { region }
            | Self::FlappingPartition { region, .. }
            | Self::ClockSkew { region, .. }
            | Self::SlowDisk { region, .. }
            | Self::FullDisk { region }
            | Self::WipeDisk { region }
            | Self::MembershipChange { region } => vec![region],
        }
    }

    /// Returns the region names in the fault.
    pub fn regions(&self) -> Vec<String> {
        self.clone().regions_mut().into_iter().map(std::mem::take).collect()
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::KillServer { region } => write!(f, "kill the server of {region}"),
            Self::KillAgent { region } => write!(f, "kill the agent of {region}"),
            Self::KillRegion { region } => write!(f, "kill region {region}"),
            Self::SilenceRegion { region } => write!(f, "isolate and kill region {region}"),
            Self::KillAll => write!(f, "kill every region"),
            Self::PauseServer { region } => write!(f, "pause the server of {region}"),
            Self::PauseAgent { region } => write!(f, "pause the agent of {region}"),
            Self::PauseRegion { region } => write!(f, "pause region {region}"),
            Self::Partition { region } => write!(f, "isolate {region}"),
            Self::PartialPartition { a, b } => write!(f, "partition {a} from {b}"),
            Self::OneWayPartition { from, to } => write!(f, "drop packets from {from} to {to}"),
            Self::FlappingPartition { region, period_ms } => {
                write!(f, "isolate {region} on and off every {period_ms} ms")
            }
            Self::PacketLoss { percent, jitter_ms } => {
                write!(f, "{percent} % packet loss with {jitter_ms} ms of jitter")
            }
            Self::Delay { millis } => write!(f, "{millis} ms of delay between regions"),
            Self::ClockSkew { region, millis } => write!(f, "skew the clock of {region} by {millis:+} ms"),
            Self::SlowDisk { region, millis } => write!(f, "slow the disk of {region} by {millis} ms"),
            Self::FullDisk { region } => write!(f, "fill the disk of {region}"),
            Self::WipeDisk { region } => write!(f, "wipe the disk of {region}"),
            Self::MembershipChange { region } => write!(f, "add a server in {region}"),
        }
    }
}
