//! Tests of whole Raft clusters under failures. Each test runs its own cluster in one process (see [`harness`]).

mod authentication;
mod conformance;
mod disk_space;
mod failure_detector;
mod feature_levels;
mod flow_control;
mod forwarding;
mod groups;
mod harness;
mod leadership_transfer;
mod link;
mod membership;
mod partitions;
mod procedures;
mod reads;
mod rejoin;
mod replication;
mod snapshots;
mod writers;

use hanse_consensus::GroupId;

const TENANTS: GroupId = GroupId::TENANTS;
