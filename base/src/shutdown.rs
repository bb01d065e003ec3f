//! Graceful shutdown in ordered phases, each with its own cancellation token.

use std::fmt;
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

/// A phase of the shutdown. Each phase ends before the next one begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Phase {
    /// Listeners close and the readiness check fails.
    Refuse,
    /// Requests in flight and watches end.
    Drain,
    /// Controllers stop after the current step.
    Controllers,
    /// Agents are told to use other servers.
    Agents,
    /// Leadership is transferred and consensus stops.
    Consensus,
    /// Engines are flushed and closed.
    Flush,
}

impl Phase {
    /// All phases, in order.
    pub const ALL: [Self; 6] = [
        Self::Refuse,
        Self::Drain,
        Self::Controllers,
        Self::Agents,
        Self::Consensus,
        Self::Flush,
    ];

    const fn index(self) -> usize {
        match self {
            Self::Refuse => 0,
            Self::Drain => 1,
            Self::Controllers => 2,
            Self::Agents => 3,
            Self::Consensus => 4,
            Self::Flush => 5,
        }
    }
}

impl fmt::Display for Phase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Refuse => "refuse",
            Self::Drain => "drain",
            Self::Controllers => "controllers",
            Self::Agents => "agents",
            Self::Consensus => "consensus",
            Self::Flush => "flush",
        })
    }
}

/// Signals the start of each shutdown phase to tasks. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Shutdown {
    tokens: Arc<[CancellationToken; 6]>,
    announced: CancellationToken,
}

impl Shutdown {
    /// Creates a shutdown signal that has not been triggered.
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns the token that is cancelled when `phase` begins.
    pub fn phase(&self, phase: Phase) -> CancellationToken {
        self.tokens[phase.index()].clone()
    }

    /// Begins `phase` (and every earlier one).
    pub fn begin(&self, phase: Phase) {
        for token in &self.tokens[..=phase.index()] {
            token.cancel();
        }
    }

    /// Announces that the shutdown begins soon. The readiness check fails, but nothing stops yet.
    pub fn announce(&self) {
        self.announced.cancel();
    }

    /// Returns true if the shutdown was announced or has begun.
    pub fn is_announced(&self) -> bool {
        self.announced.is_cancelled() || self.is_cancelled()
    }

    /// Completes when the shutdown begins.
    pub async fn cancelled(&self) {
        self.tokens[0].cancelled().await;
    }

    /// Returns true if the shutdown has begun.
    pub fn is_cancelled(&self) -> bool {
        self.tokens[0].is_cancelled()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn phases_begin_in_order() {
        let shutdown = Shutdown::new();
        assert!(!shutdown.is_cancelled());
        shutdown.begin(Phase::Controllers);
        for phase in Phase::ALL {
            assert_eq!(
                shutdown.phase(phase).is_cancelled(),
                phase <= Phase::Controllers,
                "{phase}"
            );
        }
    }
}
