//! Tests of joining and running a node, against a hub on loopback.
