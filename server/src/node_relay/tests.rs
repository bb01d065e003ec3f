//! Tests of the relay with a real hub, agents and nodes on loopback.
