//! Says what remains in the tenant clusters to which a write has ended someone's access, and what happens to their
//! tokens and certificates.
//!
//! Only a [holder](hanse_api::access::holders) can have left anything there. A background task removes those that lose
//! access, so they are read as of the revision before the write.

use crate::state::GatewayState;
use hanse_api::access::holders::{LostAccess, LostAccessPolicy};
use hanse_api::access::{Action, Principal, Project, Target};
use hanse_api::kinds::{PROJECTS, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::name::{project_namespace, project_of_namespace};
use hanse_api::status::ApiResult;
use hanse_api::tenants::{VirtualClusterInstance, cut_off};
use hanse_auth::permission_changes::Tenants;
use hanse_base::clock::timeout;
use hanse_state::objects::{ObjectKey, Page, Stored, StoredObject};
use std::collections::BTreeSet;
use std::time::Duration;

/// Time for checking the tenant clusters of one request. The warning says so if that is not enough.
const CHECK_TIMEOUT: Duration = Duration::from_secs(2);
/// Number of tenant clusters that are read at a time.
const PAGE_SIZE: i64 = 100;
/// Delay before the index of projects is asked again.
const INDEX_RETRY_DELAY: Duration = Duration::from_millis(20);
/// Maximum number of names in each list of a warning.
const MAX_NAMES: usize = 5;

/// The losses of access that the caller may see. Tenant clusters are named as `PROJECT/NAME`.
#[derive(Default)]
struct Losses {
    holders: BTreeSet<String>,
    /// The tenant clusters whose tokens and certificates end.
    revoked: BTreeSet<String>,
    /// Those whose project keeps them.
    kept: BTreeSet<String>,
}

/// Returns the warnings about the tenant clusters among `affected` that `caller` could get at revision `before`, and
/// whose holders at that revision have lost access since.
pub(super) async fn warnings(
    state: &GatewayState,
    caller: &Principal,
    affected: BTreeSet<Tenants>,
    before: i64,
) -> Vec<String> {
    let mut search = Search {
        state,
        caller,
        before,
        losses: Losses::default(),
    };
    let result = timeout(state.deps.clock.as_ref(), CHECK_TIMEOUT, search.check_all(affected)).await;

    let mut warnings = search.losses.describe();
    let error = match result {
        Ok(Ok(())) => return warnings,
        Ok(Err(status)) => status.message,
        Err(elapsed) => elapsed.to_string(),
    };

    tracing::warn!(error, "cannot check all tenant clusters for users who lost access");
    let text = "not all tenant clusters could be checked; wherever a user has lost access, their workloads and role \
                bindings remain, and `hanse get NAME` shows whether earlier tokens and certificates have ended";
    warnings.push(text.to_owned());
    warnings
}

struct Search<'a> {
    state: &'a GatewayState,
    caller: &'a Principal,
    before: i64,
    losses: Losses,
}

impl Search<'_> {
    async fn check_all(&mut self, affected: BTreeSet<Tenants>) -> ApiResult<()> {
        for tenants in affected {
            match tenants {
                Tenants::All => self.check_visible_projects().await?,
                Tenants::Within(namespace) => self.check_namespace(Some(&namespace)).await?,
                Tenants::One { namespace, name } => {
                    let key = ObjectKey::new(&VIRTUAL_CLUSTER_INSTANCES, namespace, name);
                    if let Some(stored) = self.state.deps.objects.get_at(&key, self.before).await? {
                        self.check_tenant(stored).await?;
                    }
                }
            }
        }
        Ok(())
    }

    /// Checks all projects, or only the caller's own, so that a member cannot cause a scan of the installation.
    async fn check_visible_projects(&mut self) -> ApiResult<()> {
        let authorizer = &self.state.context.authorizer;
        if self.may_get_all().await {
            return self.check_namespace(None).await;
        }

        // The index is unavailable while another request updates it.
        let projects = loop {
            match authorizer.projects_naming(self.caller) {
                Some(projects) => break projects,
                None => self.state.deps.clock.sleep(INDEX_RETRY_DELAY).await,
            }
        };
        for project in projects {
            self.check_namespace(Some(&project_namespace(&project))).await?;
        }
        Ok(())
    }

    async fn check_namespace(&mut self, namespace: Option<&str>) -> ApiResult<()> {
        let objects = &self.state.deps.objects;
        let mut next = Some(Page {
            limit: PAGE_SIZE,
            after: None,
            revision: self.before,
            local: true,
        });

        while let Some(page) = next {
            let list = objects
                .list(&VIRTUAL_CLUSTER_INSTANCES, namespace, page.clone())
                .await?;
            next = list.next_page(page);
            for stored in list.items {
                self.check_tenant(stored).await?;
            }
        }
        Ok(())
    }

    /// Checks a tenant cluster as it was before the write.
    async fn check_tenant(&mut self, stored: StoredObject) -> ApiResult<()> {
        // Reads of the local replica never wait, so the timeout could not end a long search otherwise.
        tokio::task::yield_now().await;

        // An undecodable tenant cluster accepts no credentials.
        let Ok(old) = Stored::<VirtualClusterInstance>::decode(&VIRTUAL_CLUSTER_INSTANCES, stored).map(Box::new) else {
            return Ok(());
        };
        let holders = &old.status.issued_credentials.holders;
        let former_holders = &old.status.issued_credentials.former_holders;
        if (holders.is_empty() && former_holders.is_empty()) || !self.could_get(&old).await? {
            return Ok(());
        }

        let objects = &self.state.deps.objects;
        let tenants = objects.api::<VirtualClusterInstance>().within(old.namespace()).local();
        let tenant = tenants.get_readable(old.name()).await?.map(Box::new);
        let Some(tenant) = tenant.filter(|tenant| tenant.metadata.deletion_timestamp.is_none()) else {
            return Ok(());
        };

        let lost = Box::pin(self.state.context.authorizer.losses(holders, &tenant)).await?;
        if lost.is_empty() && former_holders.is_empty() {
            return Ok(());
        }

        let project = project_of_namespace(tenant.namespace()).unwrap_or_default();
        let stored = objects.api::<Project>().local().get_readable(project).await?;
        let spec = stored.map(|stored| stored.object.spec).unwrap_or_default();
        let name = format!("{project}/{}", tenant.name());

        // A project that stops keeping credentials also ends those that it has kept after earlier losses.
        if spec.on_lost_access == LostAccessPolicy::Revoke && !former_holders.is_empty() {
            self.losses.revoked.insert(name.clone());
            self.losses.holders.extend(former_holders.iter().cloned());
        }

        for LostAccess { subject, .. } in lost {
            let tenants = if cut_off::ends_with(&old, &spec, &subject.subject()) {
                &mut self.losses.revoked
            } else {
                &mut self.losses.kept
            };
            tenants.insert(name.clone());
            self.losses.holders.insert(subject.name().to_owned());
        }
        Ok(())
    }

    /// Returns true if the caller could get `tenant` before the write, which may have ended the caller's own access.
    async fn could_get(&self, tenant: &VirtualClusterInstance) -> ApiResult<bool> {
        let name = project_of_namespace(tenant.namespace()).unwrap_or_default();
        let key = ObjectKey::new(&PROJECTS, "", name);
        let stored = self.state.deps.objects.get_at(&key, self.before).await?;

        // An undecodable project has no members.
        let project = stored.and_then(|stored| Stored::<Project>::decode(&PROJECTS, stored).ok());
        let spec = Box::new(project.map(|project| project.object.spec).unwrap_or_default());

        let authorizer = &self.state.context.authorizer;
        Ok(Box::pin(authorizer.could_get(self.caller, &spec, tenant)).await)
    }

    /// Returns true if the caller may get all tenant clusters.
    async fn may_get_all(&self) -> bool {
        let target = Target::Resource {
            group: VIRTUAL_CLUSTER_INSTANCES.group,
            resource: VIRTUAL_CLUSTER_INSTANCES.plural,
            subresource: None,
            namespace: None,
            name: None,
        };
        let authorizer = &self.state.context.authorizer;
        let decision = Box::pin(authorizer.decision(self.caller, &Action { verb: "get" }, &target)).await;
        decision.allowed
    }
}

impl Losses {
    fn describe(&self) -> Vec<String> {
        if self.holders.is_empty() {
            return Vec::new();
        }

        let mut warnings = vec![format!(
            "any workloads and role bindings that {} created in {} remain, and can obtain new tokens; delete those \
             that you do not trust, and then run `hanse tenant revoke-credentials`",
            enumerate(&self.holders),
            enumerate(&(&self.revoked | &self.kept))
        )];
        if !self.revoked.is_empty() {
            warnings.push(format!(
                "this ends all service account tokens and client certificates that {} issued so far, also those of \
                 other users; pods, nodes and access keys are not affected, so give CI jobs an access key",
                enumerate(&self.revoked)
            ));
        }
        if !self.kept.is_empty() {
            warnings.push(format!(
                "service account tokens and client certificates from {} keep working, because the project's \
                 spec.onLostAccess is Warn; end them with `hanse tenant revoke-credentials`",
                enumerate(&self.kept)
            ));
        }
        warnings
    }
}

/// Lists the first [`MAX_NAMES`] of `names`, and counts the others.
fn enumerate(names: &BTreeSet<String>) -> String {
    let first = Vec::from_iter(names.iter().take(MAX_NAMES).map(String::as_str)).join(", ");
    match names.len().saturating_sub(MAX_NAMES) {
        0 => first,
        more => format!("{first} and {more} more"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_lists_are_counted() {
        let names = BTreeSet::from_iter((100..1100).map(|number| format!("n{number:04}")));
        assert_eq!(enumerate(&names), "n0100, n0101, n0102, n0103, n0104 and 995 more");
    }
}
