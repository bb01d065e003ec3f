//! Tests that a write acknowledged in one region is immediately visible in every other, both on a new installation and
//! right after the leader dies.

use anyhow::{Context as _, Result, bail};
use hanse_e2e::{Installation, REGIONS};
use kube::api::{Api, ApiResource, DynamicObject, PostParams};
use serde_json::json;
use std::time::Instant;

/// Number of passes over all pairs of regions.
const PASSES: usize = 12;

fn resource() -> ApiResource {
    ApiResource {
        group: "management.loft.sh".into(),
        version: "v1".into(),
        api_version: "management.loft.sh/v1".into(),
        kind: "Project".into(),
        plural: "projects".into(),
    }
}

/// Creates a project in one region and reads it in another, for all pairs of `regions`.
async fn check_all_pairs(installation: &Installation, prefix: &str, regions: &[&str]) -> Result<usize> {
    let mut clients = Vec::new();
    for region in regions {
        let client = installation.client(&format!("hanse_management_{region}")).await?;
        clients.push((region, Api::<DynamicObject>::all_with(client, &resource())));
    }
    let mut checked = 0;
    for pass in 0..PASSES {
        for (a, write) in &clients {
            for (b, read) in &clients {
                let name = format!("{prefix}-{pass}-{a}-{b}");
                let object = DynamicObject::new(&name, &resource()).data(json!({ "spec": {} }));
                write
                    .create(&PostParams::default(), &object)
                    .await
                    .with_context(|| format!("create {name}"))?;
                match read.get_opt(&name).await.with_context(|| format!("read {name}"))? {
                    Some(_) => checked += 1,
                    None => bail!("{name} was acknowledged in {a} but is missing in {b}"),
                }
            }
        }
    }
    Ok(checked)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acknowledged_write_is_immediately_visible_in_every_region() -> Result<()> {
    let installation = Installation::up()?;
    let started = Instant::now();
    let checked = check_all_pairs(&installation, "first", &REGIONS).await?;
    println!("{checked} writes read at once elsewhere in {:.1?}", started.elapsed());
    let leader = installation.leader(0)?;
    installation.process("server", &leader)?.kill()?;
    let survivors: Vec<&str> = REGIONS.into_iter().filter(|r| *r != leader).collect();
    installation.leader(0)?;
    let checked = check_all_pairs(&installation, "second", &survivors).await?;
    println!("{checked} more after the leader's death");
    installation.hanse(&["start", &leader])?;
    let checked = check_all_pairs(&installation, "third", &REGIONS).await?;
    println!("{checked} more after its return");
    installation.finish()
}
