//! Store groups, partitions, failback and the restore of an installation, under the runtimes `helm` and `pod`.

use super::both_runtimes::{
    TENANTS, Writers, add_cluster, context, control_plane_containers, create_tenants, finish, start_installation,
    wait_for_first_container, wait_for_host, wait_until_working,
};
use crate::e2e_autonomy::{check_cut_off, finish_drill, start_drill};
use crate::e2e_groups::step;
use crate::e2e_recovery::restore_intents::{lose_and_restore, wait_for_restored_data, write};
use crate::tenants::{status, uid};
use anyhow::{Result, ensure};
use hanse_chaos_tests::Informer;
use hanse_chaos_tests::writers::config_map_names;
use hanse_e2e::kube_cluster::KubeCluster;
use hanse_e2e::{Installation, REGIONS, wait_for_output};
use hanse_testkit::blocking::eventually;

/// Moves both tenant clusters to eu-local, back, and there again. No client, control plane or pod may notice.
async fn check_migrations(site: &Installation) -> Result<()> {
    let containers = control_plane_containers(site)?;
    let mut informers = Vec::new();
    for tenant in TENANTS {
        ensure!(site.store_group(tenant)?.0 == "eu");
        informers.push(Informer::start(site, &context(tenant), "configmaps.v1.").await?);
    }

    let writers = Writers::start(site, "eu", "moving").await?;
    for group in ["eu-local", "eu", "eu-local"] {
        for tenant in TENANTS {
            step(site, &format!("move {tenant} --store-group {group} --yes"))?;
            ensure!(site.store_group(tenant)?.0 == group);
        }
    }
    wait_until_working(site, "eu", "migrated")?;
    writers.finish_without_failures().await?;

    for (tenant, informer) in TENANTS.into_iter().zip(informers) {
        let mut written = config_map_names(&site.client(&context(tenant)).await?).await?;
        written.retain(|name| name.starts_with("moving-"));
        informer.check_resumed(&written, 0).await?;
    }
    ensure!(
        control_plane_containers(site)? == containers,
        "a control plane has restarted"
    );
    wait_for_first_container(site)
}

/// Cuts eu off while both tenant clusters sleep. They must wake there, and outlive the pods of their agent.
async fn check_partition(site: &Installation) -> Result<()> {
    for tenant in TENANTS {
        step(site, &format!("sleep {tenant} --yes"))?;
        eventually("the autonomy", || {
            let store = status(site, tenant)?["store"].take();
            ensure!(store["autonomous"] == true, "{store}");
            Ok(())
        })?;
    }

    let [eu, ..] = site.gateways();
    let drill = start_drill(site, "180s")?;
    eventually("the partition", || check_cut_off(site, &eu))?;
    wait_until_working(site, "eu", "woken")?;

    let writers = Writers::start(site, "eu", "cut-off").await?;
    site.run(
        "kubectl --context kube-eu -n hanse-agent rollout restart deployment/hanse-agent
         kubectl --context kube-eu -n hanse-agent rollout status deployment/hanse-agent",
    )?;
    wait_until_working(site, "eu", "new-agents")?;
    check_cut_off(site, &eu)?;

    finish_drill(site, drill)?;
    writers.finish_without_failures().await?;
    wait_for_host(site, "kube-eu")?;
    wait_until_working(site, "us", "reconnected")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tenants_migrate_to_a_regional_group_and_work_while_it_is_cut_off() -> Result<()> {
    let site = start_installation(&REGIONS)?;
    step(&site, "store-group create eu-local --region eu")?;
    step(&site, "region update eu --autonomy 1h")?;
    let clusters = vec![add_cluster(&site, "eu")?];

    let steps = async {
        create_tenants(&site, "")?;
        check_migrations(&site).await?;
        check_partition(&site).await
    };
    let outcome = Box::pin(steps).await;
    finish(site, clusters, outcome)
}

/// Waits until `cluster` has no namespace of `tenant`.
fn wait_for_removal(site: &Installation, cluster: &str, tenant: &str) -> Result<()> {
    let line = format!("get namespaces -o name -l hanse.dev/owner-uid={}", uid(site, tenant)?);
    wait_for_output("", || site.kubectl(cluster, &line))
}

async fn check_failback(site: &Installation, clusters: &mut Vec<KubeCluster>) -> Result<()> {
    step(
        site,
        "placement-policy create stay --failover-after 10s --failback=false",
    )?;
    step(site, "placement-policy create return --failback-after 5s")?;
    create_tenants(site, "--placement-policy stay")?;
    // With a second host from the beginning, a slow start would be a reason to fail over.
    clusters.push(add_cluster(site, "us")?);

    let writers = Writers::start(site, "us", "outage").await?;
    let mut drill = start_drill(site, "120s")?;
    wait_for_host(site, "kube-us")?;
    wait_until_working(site, "us", "away")?;
    ensure!(drill.0.wait()?.success(), "{}", site.run("cat drill.log")?);
    writers.finish().await?;

    let writers = Writers::start(site, "us", "return").await?;
    for tenant in TENANTS {
        step(site, &format!("update {tenant} --placement-policy return --yes"))?;
    }
    wait_for_host(site, "kube-eu")?;
    for tenant in TENANTS {
        let placement = status(site, tenant)?["placement"].take();
        let history = &placement["history"];
        let has_returned = history[0]["reason"] == "Failover" && history[1]["failback"] == true;
        ensure!(has_returned && history[2].is_null(), "{placement}");
        wait_for_removal(site, "kube-us", tenant)?;
    }

    // Only a vCluster stops for a move.
    let mut failures = writers.finish().await?;
    failures.retain(|failure| !failure.starts_with("helm:"));
    ensure!(failures.is_empty(), "writes have failed: {failures:#?}");

    wait_until_working(site, "eu", "back")?;
    site.wait_for("timeout 30 kubectl --context hanse_helm_default exec deployment/away -- true")
        .map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tenants_fail_back_with_what_was_written_while_they_were_away() -> Result<()> {
    let site = start_installation(&REGIONS)?;
    let mut clusters = vec![add_cluster(&site, "eu")?];

    let outcome = Box::pin(check_failback(&site, &mut clusters)).await;
    finish(site, clusters, outcome)
}

fn check_restore(site: &Installation) -> Result<()> {
    create_tenants(site, "")?;
    for tenant in TENANTS {
        write(site, &context(tenant), "backed-up")?;
    }
    step(site, "backup create all.backup --no-encrypt")?;

    step(site, "create newer-helm --no-wait")?;
    step(site, "create newer-pod -f private-nodes.yaml")?;
    wait_for_output("Ready", || {
        site.management("get vci newer-helm -o jsonpath={.status.phase}")
    })?;
    let newer_namespace = site.management("get vci newer-helm -o jsonpath={.status.helm.namespace}")?;
    let newer_pod = format!(
        "get namespaces -o name -l hanse.dev/owner-uid={}",
        uid(site, "newer-pod")?
    );
    ensure!(!site.kubectl("kube-eu", &newer_pod)?.is_empty());

    wait_until_working(site, "eu", "lost")?;
    let lost_pods = "get pods -A -l app=lost -o name";
    ensure!(!site.kubectl("kube-eu", lost_pods)?.is_empty());
    let mut revisions = Vec::new();
    for tenant in TENANTS {
        revisions.push(write(site, &context(tenant), "lost")?);
    }

    lose_and_restore(site, "eu", "all.backup")?;
    for (tenant, seen) in TENANTS.into_iter().zip(revisions) {
        wait_for_restored_data(site, &context(tenant))?;
        let revision = eventually("a write", || write(site, &context(tenant), "new"))?;
        ensure!(revision > seen, "{tenant}: revision {revision} follows {seen}");
    }
    wait_for_host(site, "kube-eu")?;
    wait_until_working(site, "eu", "restored")?;
    wait_for_first_container(site)?;

    // The host follows the backup, but a newer vCluster keeps its namespace, because that may have volumes.
    wait_for_output("", || site.kubectl("kube-eu", lost_pods))?;
    wait_for_output("", || site.kubectl("kube-eu", &newer_pod))?;
    wait_for_output("", || {
        site.kubectl(
            "kube-eu",
            &format!("-n {newer_namespace} get pods -l app=vcluster -o name"),
        )
    })?;
    let phase = format!("get namespace {newer_namespace} -o jsonpath={{.status.phase}}");
    ensure!(site.kubectl("kube-eu", &phase)? == "Active");
    Ok(())
}

#[test]
fn hosts_follow_the_backup_of_a_restored_installation() -> Result<()> {
    let site = start_installation(&["eu"])?;
    let clusters = vec![add_cluster(&site, "eu")?];

    let outcome = check_restore(&site);
    finish(site, clusters, outcome)
}
