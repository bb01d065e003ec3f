//! Stores in memory, for the tests of steps.

use crate::files::{Files, Sources};
use async_trait::async_trait;
use hanse_api::Timestamp;
use hanse_api::status::ApiResult;
use hanse_base::clock::testing::PauseFreeClock;
use hanse_base::rng::SystemRng;
use hanse_base::supervisor::Supervisor;
use hanse_controller::{Fence, Scope, StepCtx};
use hanse_crypto::seal::Sealer;
use hanse_net::http_client::{Guard, OutboundConfig};
use hanse_state::engine::{LogWriter, MemoryEngine, SharedEngine, WriterOptions};
use hanse_state::objects::{ObjectError, Objects};
use hanse_state::{GroupId, LocalKeySpaces, LocalStore, LocalStoreDeps, StoreError};
use hanse_storage::{ByteStream, Credentials, Storage, StorageDeps, Storages};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

/// Time of the retirement of an encryption key that has been deleted.
pub(crate) const KEY_RETIRED_AT: Timestamp = Timestamp::from_millis(-1000);

struct NoSources;

#[async_trait]
impl Sources for NoSources {
    async fn backup(&self, _tenant: &str) -> Result<ByteStream, StoreError> {
        Err(StoreError::NoLeader)
    }

    async fn project_secret(&self, _namespace: &str, _name: &str) -> ApiResult<Option<BTreeMap<String, String>>> {
        Ok(None)
    }

    async fn needs_deleted_key(&self, time: Timestamp) -> Result<bool, ObjectError> {
        Ok(time <= KEY_RETIRED_AT)
    }
}

/// Returns the context of a fleet coordinator whose tenants are in the empty store group 2.
pub(crate) fn context() -> StepCtx {
    context_on(Arc::new(MemoryEngine::new()))
}

/// Like [`context`], with both groups in `engine`.
pub(crate) fn context_on(engine: SharedEngine) -> StepCtx {
    let deps = LocalStoreDeps {
        writer: LogWriter::start(engine, WriterOptions::default()).unwrap(),
        clock: PauseFreeClock::shared(),
        rng: SystemRng::shared(),
        supervisor: Supervisor::default(),
    };
    StepCtx {
        objects: Objects::new(LocalStore::open(GroupId::MANAGEMENT, deps.clone()).unwrap()),
        tenants: LocalKeySpaces::shared(LocalStore::open(GroupId(2), deps.clone()).unwrap()),
        sealer: Sealer::from_key(&[1; 32]).unwrap(),
        fence: Fence {
            scope: Scope::Fleet,
            token: 0,
        },
        clock: deps.clock,
        rng: deps.rng,
    }
}

pub(crate) fn files_without_storage(ctx: &StepCtx) -> Files {
    files(None, ctx)
}

/// Returns the files of an installation whose storage is `directory`.
pub(crate) fn files_in(directory: &Path, ctx: &StepCtx) -> Files {
    let url = directory.to_str().unwrap();
    let storage = Storage::for_installation(url, &Credentials::default(), storage_deps(ctx));
    files(Some(storage.unwrap()), ctx)
}

fn storage_deps(ctx: &StepCtx) -> StorageDeps {
    StorageDeps {
        sealer: ctx.sealer.clone(),
        clock: Arc::clone(&ctx.clock),
        rng: Arc::clone(&ctx.rng),
        supervisor: Supervisor::default(),
    }
}

fn files(storage: Option<Storage>, ctx: &StepCtx) -> Files {
    let guard = Guard::new(OutboundConfig::default(), Arc::clone(&ctx.clock));
    Files {
        region: "eu".to_owned(),
        storages: Storages::new(storage, guard, storage_deps(ctx)),
        sources: Arc::new(NoSources),
    }
}
