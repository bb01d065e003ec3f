//! A fixture with an in-memory store, and a real etcd to compare it with.

pub(crate) mod etcd;

use hanse_base::clock::testing::PauseFreeClock;
use hanse_base::rng::SystemRng;
use hanse_base::supervisor::Supervisor;
use hanse_state::engine::{LogWriter, MemoryEngine, WriterOptions};
use hanse_state::{GroupId, LocalStore, LocalStoreDeps};
use hanse_testkit::TIMEOUT;
use std::sync::Arc;

pub(crate) struct Fixture {
    pub(crate) store: Arc<LocalStore>,
    pub(crate) supervisor: Supervisor,
    writer: LogWriter,
}

impl Fixture {
    pub(crate) fn memory() -> Self {
        let writer = LogWriter::start(Arc::new(MemoryEngine::new()), WriterOptions::default()).unwrap();
        let supervisor = Supervisor::default();
        let deps = LocalStoreDeps {
            writer: writer.clone(),
            clock: PauseFreeClock::shared(),
            rng: SystemRng::shared(),
            supervisor: supervisor.clone(),
        };
        let store = LocalStore::open(GroupId::TENANTS, deps).unwrap();
        Self {
            store,
            supervisor,
            writer,
        }
    }

    /// Shuts the store down and checks that no task failed or is still running.
    pub(crate) async fn stop(self) {
        self.supervisor.shut_down(TIMEOUT).await;
        assert_eq!(self.supervisor.failure(), None);
        assert_eq!(self.supervisor.running(), Vec::<String>::new());
        drop(self.store);
        let writer = self.writer;
        tokio::task::spawn_blocking(move || writer.close()).await.unwrap();
    }
}
