//! The connected clusters and regions that a user can choose for a tenant cluster.

use crate::client::management::path;
use crate::client::{AnyObject, ManagementClient};
use hanse_api::fleet::Cluster;
use hanse_api::kinds::{KindName, PROJECTS, REGIONS};
use hanse_local::error::{Error, ErrorClass, Result};
use std::collections::BTreeSet;

/// Returns the connected clusters that `project` allows.
pub(super) async fn allowed_in(management: &ManagementClient, project: &str) -> Result<Vec<Cluster>> {
    #[derive(serde::Deserialize)]
    struct ProjectClusters {
        clusters: Vec<Cluster>,
    }
    let clusters = format!("{}/clusters", path(&PROJECTS, None, Some(project)));
    Ok(management.fetch::<ProjectClusters>(&clusters).await?.clusters)
}

/// Returns the names of the regions or clusters. A member may not list those, and gets the ones that `project` allows.
pub(crate) async fn names(
    management: &ManagementClient,
    project: Option<&str>,
    kind: &KindName,
) -> Result<Vec<String>> {
    let api = management.api_of::<AnyObject>(kind);
    if !api.is_denied("list", None).await {
        match api.list().await {
            Err(error) if error.kind() == ErrorClass::Denied => {}
            listed => return Ok(Vec::from_iter(listed?.iter().map(|object| object.name().to_owned()))),
        }
    }

    let Some(project) = project else {
        return Ok(Vec::new());
    };
    let allowed = match allowed_in(management, project).await {
        Err(error) if error.kind().retryable() => return Err(error),
        allowed => allowed.unwrap_or_default(),
    };

    let mut names = BTreeSet::new();
    for Cluster { metadata, spec, .. } in allowed {
        if *kind != REGIONS {
            names.insert(metadata.name);
        } else if !spec.region.is_empty() {
            names.insert(spec.region);
        }
    }
    Ok(Vec::from_iter(names))
}

/// Checks the name of a region or cluster. If the caller sees none, the check is left to the server.
pub(super) async fn require(management: &ManagementClient, project: &str, kind: &KindName, name: &str) -> Result<()> {
    let known = names(management, Some(project), kind).await?;
    if known.is_empty() || known.iter().any(|other| other == name) {
        return Ok(());
    }
    let noun = if *kind == REGIONS { "region" } else { "cluster" };
    Err(
        Error::not_found(format!("there is no {noun} {name:?} that you can use"))
            .with_hint(format!("the {noun}s are: {}", known.join(", "))),
    )
}
