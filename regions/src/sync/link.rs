//! Fenced commits to the two registries.
//!
//! A link begins by rewriting the `RegionalRegistry` in both, and every commit requires that revision. No commit of an
//! earlier link can take effect afterwards, whether it comes from a former holder of the lease or has timed out.

use hanse_api::fleet::RegionalRegistry;
use hanse_api::kinds::KindName;
use hanse_base::clock::timeout;
use hanse_controller::{COMMIT_TIMEOUT, ObjectRef, Regional, StepCtx, key_of};
use hanse_nodes::Inspector;
use hanse_state::StoreError;
use hanse_state::objects::{ObjectError, ObjectKey, Objects, Op};
use tokio::sync::watch;

use super::kinds::{KINDS, Owner, Rule};
use super::view::{MANAGEMENT, REGION};

/// Number of objects that are listed or deleted at once.
pub(super) const PAGE_SIZE: i64 = 100;

#[derive(Debug, thiserror::Error)]
pub(super) enum SyncError {
    #[error("{0}")]
    Restart(&'static str),
    #[error("cannot copy {object}: {reason}")]
    Skipped { object: String, reason: String },
    #[error(transparent)]
    Objects(#[from] ObjectError),
}

impl SyncError {
    /// Returns true if the link is fenced, or a commit may still take effect.
    pub(super) fn ends_link(&self) -> bool {
        match self {
            Self::Restart(_) => true,
            Self::Objects(ObjectError::Store(error)) => !matches!(error, StoreError::TooLarge | StoreError::TooManyOps),
            Self::Skipped { .. } | Self::Objects(_) => false,
        }
    }
}

/// Returns true while this server calls a node provider for a tenant cluster.
pub(crate) type HasCalls = std::sync::Arc<dyn Fn(&ObjectRef) -> bool + Send + Sync>;

pub(super) struct Link<'a> {
    /// Reads the machines and workloads of the region.
    pub(super) inspector: &'a Inspector,
    pub(super) has_calls: HasCalls,
    pub(super) ctx: &'a StepCtx,
    /// The registries, without an audit author or hooks: the original write has passed those.
    pub(super) stores: [Objects; 2],
    pub(super) record: RegionalRegistry,
    /// Revisions of the record.
    fences: [i64; 2],
    /// Revisions that the view has reached.
    pub(super) applied: watch::Sender<[i64; 2]>,
    /// Revision of the management group up to which the region has the shared objects.
    pub(super) mirrored: watch::Sender<i64>,
}

impl<'a> Link<'a> {
    /// Fences all earlier links, or wipes a registry of an earlier generation.
    pub(super) async fn open(
        ctx: &'a StepCtx,
        regional: &Regional,
        has_calls: HasCalls,
        inspector: &'a Inspector,
    ) -> Result<Self, SyncError> {
        let mut link = Self {
            inspector,
            has_calls,
            ctx,
            stores: [&ctx.objects, &regional.management].map(|objects| Objects::new(objects.store().clone())),
            record: RegionalRegistry::default(),
            fences: [0; 2],
            applied: watch::Sender::new([0; 2]),
            mirrored: watch::Sender::new(0),
        };
        let name = regional.group.to_string();
        let [region, management] = link.stores.clone();
        let record = link
            .bounded(management.api::<RegionalRegistry>().get_opt(&name))
            .await?;
        let record = record.filter(|record| record.spec.region == regional.region);
        let mut record = record.ok_or(SyncError::Restart(
            "the management group has no record of this registry",
        ))?;
        let own = link.bounded(region.api::<RegionalRegistry>().get_opt(&name)).await?;
        let (generation, revision) = own.as_ref().map_or((0, 0), |own| (own.spec.generation, own.revision));
        (link.record, link.fences) = (record.object.clone(), [revision, record.revision]);
        if generation == record.spec.generation {
            record.spec.holder = ctx.fence.token;
            for side in [REGION, MANAGEMENT] {
                let rewrite = Op::put(record.key.clone(), &record.object, Some(link.fences[side]))?;
                link.fences[side] = link.commit(side, vec![rewrite]).await?;
            }
        } else if record.spec.holder != 0 || generation > record.spec.generation {
            record.spec.generation = record.spec.generation.max(generation);
            link.bounded(hanse_nodes::keep_unclaimed_machines(&management)).await?;
            record.spec.raise(ctx.clock.wall());
            link.commit(MANAGEMENT, vec![record.update()?]).await?;
            return Err(SyncError::Restart(
                "one of the registries was restored, so this one starts anew",
            ));
        } else {
            link.commit(REGION, Vec::from_iter(own.map(|own| own.delete()))).await?;
            link.fences[REGION] = 0;
            for kind in KINDS {
                if kind.owner != Owner::Fleet || kind.rule == Rule::Event {
                    link.wipe(&kind.name).await?;
                }
            }
        }
        Ok(link)
    }

    /// Returns true if the regional registry has yet to be filled.
    pub(super) const fn is_new(&self) -> bool {
        self.fences[REGION] == 0
    }

    async fn wipe(&self, kind: &KindName) -> Result<(), SyncError> {
        let mut pages = self.stores[REGION].pager(kind, None).page_size(PAGE_SIZE);
        while let Some(page) = self.bounded(pages.next()).await? {
            let deletions = Vec::from_iter(page.items.into_iter().map(|item| Op::Delete {
                key: ObjectKey::new(kind, item.namespace, item.name),
                expected: item.revision,
            }));
            self.commit(REGION, deletions).await?;
        }
        Ok(())
    }

    pub(super) async fn bounded<T>(
        &self,
        call: impl Future<Output = Result<T, ObjectError>>,
    ) -> Result<T, ObjectError> {
        let result = timeout(self.ctx.clock.as_ref(), COMMIT_TIMEOUT, Box::pin(call)).await;
        result.map_err(|_| StoreError::Timeout)?
    }

    /// Commits `ops` to one side and returns the revision, or 0 if they write nothing.
    pub(super) async fn commit(&self, side: usize, ops: Vec<Op>) -> Result<i64, SyncError> {
        if !ops.iter().any(Op::is_write) {
            return Ok(0);
        }
        let mut fenced = vec![Op::Require {
            key: key_of(&self.record),
            revision: self.fences[side],
        }];
        let key = self.ctx.fence.scope.lease_key();
        let revision = self.ctx.fence.token;
        fenced.extend((side == REGION).then_some(Op::Require { key, revision }));
        let fences = fenced.len();
        fenced.extend(ops);
        match self.bounded(self.stores[side].commit(fenced)).await {
            Err(ObjectError::PreconditionFailed { index, .. }) if index < fences => Err(SyncError::Restart(
                "another server has taken over, or the registry was written off",
            )),
            result => Ok(result?),
        }
    }

    /// Like [`Self::commit`], and waits until the view has the commit, so that no job starts from an older state.
    pub(super) async fn write(&self, side: usize, ops: Vec<Op>) -> Result<i64, SyncError> {
        let revision = self.commit(side, ops).await?;
        let mut applied = self.applied.subscribe();
        self.bounded(async { Ok(applied.wait_for(|applied| applied[side] >= revision).await.is_ok()) })
            .await?;
        Ok(revision)
    }
}
