//! Tests of node credentials on an in-memory store.
