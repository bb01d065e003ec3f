//! The decisions for one tenant cluster.

use crate::model::{Input, Plan};

/// Returns the claims to create and to release for one tenant cluster, and the status of its pools.
pub fn plan(input: &Input<'_>) -> Plan {
    Plan {
        status: input.previous.clone(),
        ..Plan::default()
    }
}
