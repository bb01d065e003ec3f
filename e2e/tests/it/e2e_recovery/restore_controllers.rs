//! Restores a backup under a running controller manager. One that survives remembers a later generation of each
//! EndpointSlice, and never updates it again.

use super::restore_intents::lose_and_restore;
use anyhow::{Result, ensure};
use hanse_e2e::Installation;
use hanse_testkit::blocking::eventually;
use std::collections::BTreeSet;

const PODS: &str = "get pods -o jsonpath={.items[*].metadata.name}";
const ENDPOINTS: &str =
    "get endpointslices -l kubernetes.io/service-name=web -o jsonpath={.items[*].endpoints[*].targetRef.name}";

type Names = BTreeSet<String>;

/// Waits until the pods are as expected and the Service has exactly those. Returns their names.
fn wait_for_pods(
    site: &Installation,
    context: &str,
    what: &str,
    is_expected: impl Fn(&Names) -> bool,
) -> Result<Names> {
    let names = |query: &str| -> Result<Names> {
        Ok(site
            .kubectl(context, query)?
            .split_whitespace()
            .map(str::to_owned)
            .collect())
    };
    eventually(what, || -> Result<Names> {
        let pods = names(PODS)?;
        let endpoints = names(ENDPOINTS)?;
        ensure!(
            is_expected(&pods) && pods == endpoints,
            "pods {pods:?}, endpoints {endpoints:?}"
        );
        Ok(pods)
    })
}

#[test]
fn service_follows_a_rollout_after_each_restore() -> Result<()> {
    let site = Installation::up()?;
    site.disable_failover()?;
    let shop = site.create_tenant("shop", "us")?;
    site.kubectl(&shop, "create deployment web --image=nginx --replicas=2")?;
    site.kubectl(&shop, "expose deployment web --port=80")?;
    let saved = wait_for_pods(&site, &shop, "two pods", |pods| pods.len() == 2)?;
    site.hanse("backup create all.backup --no-encrypt")?;
    // The first restore finds the control plane at the epoch that is in the backup.
    for case in ["installation", "tenant", "agent down"] {
        println!("restoring: {case}");
        site.kubectl(&shop, "scale deployment web --replicas=3")?;
        wait_for_pods(&site, &shop, "three pods", |pods| pods.len() == 3)?;
        if case == "agent down" {
            site.process("agent", "us")?.kill()?;
        }
        if case == "tenant" {
            site.hanse("backup restore all.backup --tenant shop --yes")?;
        } else {
            lose_and_restore(&site, "us", "all.backup")?;
        }
        wait_for_pods(&site, &shop, "the pods of the backup", |pods| *pods == saved)?;
        eventually("a rollout", || site.kubectl(&shop, "rollout restart deployment web"))?;
        wait_for_pods(&site, &shop, "new pods", |pods| {
            pods.len() == 2 && pods.is_disjoint(&saved)
        })?;
    }
    site.finish()
}
