//! Error codes carried in RESET_STREAM, STOP_SENDING and CONNECTION_CLOSE frames. Their numbers are part of the
//! protocol.

use std::fmt;

/// Reason for which one end closed a stream or a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Code {
    /// No error. The remaining data is not needed.
    None,
    /// The request was not forwarded, so it is safe to retry.
    NotDialed,
    /// The upstream connection failed.
    UpstreamReset,
    /// A policy denied the request.
    PolicyDenied,
    /// The process is shutting down. On a stream, the request was not read.
    Draining,
    /// A deadline was exceeded.
    Deadline,
    /// The request was cancelled.
    Cancelled,
    /// The peer violated the protocol.
    Malformed,
    /// A message was too large.
    TooLarge,
    /// A concurrency limit was reached. The request was not read.
    Busy,
    /// The server knows of no leader for the store. The request was not read.
    NoLeader,
    /// A newer session of the same agent replaced this one.
    Superseded,
    /// The peer stopped responding to liveness checks.
    Unresponsive,
    /// The peer's identity was revoked.
    Revoked,
    /// An unknown code from a later version.
    Other(u32),
}

impl Code {
    const TABLE: [(u32, Self); 14] = [
        (0, Self::None),
        (0x10, Self::NotDialed),
        (0x11, Self::UpstreamReset),
        (0x12, Self::PolicyDenied),
        (0x13, Self::Draining),
        (0x14, Self::Deadline),
        (0x15, Self::Cancelled),
        (0x16, Self::Malformed),
        (0x17, Self::TooLarge),
        (0x18, Self::Busy),
        (0x19, Self::NoLeader),
        (0x20, Self::Superseded),
        (0x21, Self::Unresponsive),
        (0x22, Self::Revoked),
    ];

    /// Returns the code's number on the wire.
    pub fn number(self) -> u32 {
        match self {
            Self::Other(number) => number,
            known => Self::TABLE
                .iter()
                .find(|(_, code)| *code == known)
                .map_or(0, |(number, _)| *number),
        }
    }

    /// Returns the code for a number from the wire.
    pub fn from_number(number: u64) -> Self {
        let number = u32::try_from(number).unwrap_or(u32::MAX);
        Self::TABLE
            .iter()
            .find(|(known, _)| *known == number)
            .map_or(Self::Other(number), |(_, code)| *code)
    }
}

impl fmt::Display for Code {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::None => "closed",
            Self::NotDialed => "not dialed",
            Self::UpstreamReset => "upstream reset",
            Self::PolicyDenied => "policy denied",
            Self::Draining => "draining",
            Self::Deadline => "deadline",
            Self::Cancelled => "cancelled",
            Self::Malformed => "malformed message",
            Self::TooLarge => "message too large",
            Self::Busy => "busy",
            Self::NoLeader => "no leader",
            Self::Superseded => "superseded by a newer session",
            Self::Unresponsive => "peer unresponsive",
            Self::Revoked => "revoked",
            Self::Other(number) => return write!(f, "code {number}"),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codes_round_trip_and_unknown_codes_are_preserved() {
        for (number, code) in Code::TABLE {
            assert_eq!(code.number(), number);
            assert_eq!(Code::from_number(u64::from(number)), code);
        }
        assert_eq!(Code::from_number(77), Code::Other(77));
        assert_eq!(Code::from_number(u64::MAX), Code::Other(u32::MAX));
    }
}
