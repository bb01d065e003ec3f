//! Fixtures for unit tests.

use hanse_base::clock::SystemClock;
use hanse_base::rng::SystemRng;
use hanse_base::supervisor::Supervisor;
use hanse_state::engine::{LogWriter, MemoryEngine, WriterOptions};
use hanse_state::objects::Objects;
use hanse_state::{GroupId, LocalStore, LocalStoreDeps};
use std::sync::Arc;

/// Returns an empty in-memory registry.
pub(crate) fn objects() -> Objects {
    let deps = LocalStoreDeps {
        writer: LogWriter::start(Arc::new(MemoryEngine::new()), WriterOptions::default()).unwrap(),
        clock: SystemClock::shared(),
        rng: SystemRng::shared(),
        supervisor: Supervisor::default(),
    };
    Objects::new(LocalStore::open(GroupId::MANAGEMENT, deps).unwrap())
}
