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
use hanse_state::objects::{ObjectError, ObjectKey, Objects, Op, Stored};
use tokio::sync::watch;

use super::kinds::{KINDS, Owner, Rule};
use super::side::{Side, Sides};

/// Number of objects that are listed or deleted at once.
pub(super) const PAGE_SIZE: i64 = 100;

/// The reason why a job or a whole link has failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum SyncError {
    /// The link must be opened again.
    #[error("{0}")]
    Restart(&'static str),
    /// One object cannot be copied now.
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

/// The connection of one session to both registries.
pub(super) struct Link<'a> {
    /// Reads the machines and workloads of the region.
    pub(super) inspector: &'a Inspector,
    pub(super) has_calls: HasCalls,
    pub(super) ctx: &'a StepCtx,
    /// The registries, without an audit author or hooks: the original write has passed those.
    pub(super) stores: Sides<Objects>,
    pub(super) record: RegionalRegistry,
    /// Revisions of the record, which every commit requires. That of the region is 0 if it has no record.
    fences: Sides<i64>,
    /// Revisions that the view has reached.
    pub(super) applied: watch::Sender<Sides<i64>>,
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
            stores: Sides {
                region: Objects::new(ctx.objects.store().clone()),
                management: Objects::new(regional.management.store().clone()),
            },
            record: RegionalRegistry::default(),
            fences: Sides::default(),
            applied: watch::Sender::new(Sides::default()),
            mirrored: watch::Sender::new(0),
        };

        let name = regional.group.to_string();
        let record = link.read_record(Side::Management, &name).await?;
        let Some(record) = record.filter(|record| record.spec.region == regional.region) else {
            return Err(SyncError::Restart(
                "the management group has no record of this registry",
            ));
        };
        let own = link.read_record(Side::Region, &name).await?;

        link.record = record.object.clone();
        link.fences = Sides {
            region: own.as_ref().map_or(0, |own| own.revision),
            management: record.revision,
        };

        let own_generation = own.as_ref().map_or(0, |own| own.spec.generation);
        if own_generation == record.spec.generation {
            link.fence_earlier_links(record).await?;
        } else if record.spec.holder != 0 || own_generation > record.spec.generation {
            // The region has lost a generation that it has run, or the management group has lost one that it began.
            link.raise_generation(record, own_generation).await?;
            return Err(SyncError::Restart(
                "one of the registries was restored, so this one starts anew",
            ));
        } else {
            link.clear_region(own).await?;
        }
        Ok(link)
    }

    async fn read_record(&self, side: Side, name: &str) -> Result<Option<Stored<RegionalRegistry>>, ObjectError> {
        let records = self.stores[side].api::<RegionalRegistry>();
        self.bounded(records.get_opt(name)).await
    }

    /// Rewrites the record in both registries, with this lease as its holder.
    async fn fence_earlier_links(&mut self, mut record: Stored<RegionalRegistry>) -> Result<(), SyncError> {
        record.spec.holder = self.ctx.fence.token;

        for side in Side::BOTH {
            let rewrite = Op::put(record.key.clone(), &record.object, Some(self.fences[side]))?;
            let revision = self.commit(side, vec![rewrite]).await?;
            self.fences[side] = revision;
        }
        Ok(())
    }

    /// Begins a generation in the management group that is later than those of both registries.
    async fn raise_generation(
        &self,
        mut record: Stored<RegionalRegistry>,
        own_generation: u64,
    ) -> Result<(), SyncError> {
        self.bounded(hanse_nodes::keep_unclaimed_machines(&self.stores.management))
            .await?;

        record.spec.generation = record.spec.generation.max(own_generation);
        record.spec.raise(self.ctx.clock.wall());
        self.commit(Side::Management, vec![record.update()?]).await?;
        Ok(())
    }

    /// Deletes the region's `own` record and what an earlier generation has left. The objects of the fleet stay,
    /// because the first job makes them equal to those of the management group.
    async fn clear_region(&mut self, own: Option<Stored<RegionalRegistry>>) -> Result<(), SyncError> {
        self.commit(Side::Region, Vec::from_iter(own.map(|own| own.delete())))
            .await?;
        self.fences.region = 0;

        for kind in KINDS {
            if kind.owner != Owner::Fleet || kind.rule == Rule::Event {
                self.wipe(&kind.name).await?;
            }
        }
        Ok(())
    }

    /// Returns true if the regional registry has yet to be filled.
    pub(super) const fn is_new(&self) -> bool {
        self.fences.region == 0
    }

    async fn wipe(&self, kind: &KindName) -> Result<(), SyncError> {
        let mut pages = self.stores.region.pager(kind, None).page_size(PAGE_SIZE);
        while let Some(page) = self.bounded(pages.next()).await? {
            let deletions = Vec::from_iter(page.items.into_iter().map(|item| Op::Delete {
                key: ObjectKey::new(kind, item.namespace, item.name),
                expected: item.revision,
            }));
            self.commit(Side::Region, deletions).await?;
        }
        Ok(())
    }

    /// Runs `call` for at most [`COMMIT_TIMEOUT`].
    pub(super) async fn bounded<T>(
        &self,
        call: impl Future<Output = Result<T, ObjectError>>,
    ) -> Result<T, ObjectError> {
        let result = timeout(self.ctx.clock.as_ref(), COMMIT_TIMEOUT, Box::pin(call)).await;
        result.map_err(|_| StoreError::Timeout)?
    }

    /// Commits `ops` to one side and returns the revision, or 0 if they write nothing.
    pub(super) async fn commit(&self, side: Side, ops: Vec<Op>) -> Result<i64, SyncError> {
        if !ops.iter().any(Op::is_write) {
            return Ok(0);
        }

        let mut fenced = vec![Op::Require {
            key: key_of(&self.record),
            revision: self.fences[side],
        }];
        if side == Side::Region {
            fenced.push(Op::Require {
                key: self.ctx.fence.scope.lease_key(),
                revision: self.ctx.fence.token,
            });
        }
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
    pub(super) async fn write(&self, side: Side, ops: Vec<Op>) -> Result<i64, SyncError> {
        let revision = self.commit(side, ops).await?;

        let mut applied = self.applied.subscribe();
        self.bounded(async { Ok(applied.wait_for(|applied| applied[side] >= revision).await.is_ok()) })
            .await?;
        Ok(revision)
    }
}
