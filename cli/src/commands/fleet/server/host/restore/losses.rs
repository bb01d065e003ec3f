//! The text with which an administrator confirms the restore of an installation.

use super::machine::Machine;
use crate::confirm::with_losses;
use crate::output::progress::age;
use hanse_api::Timestamp;
use hanse_server::ServerConfig;
use hanse_server::backup::restore::{RegionalGroup, RestorePlan};

/// Describes `plan`. `lost` is the configuration in the kit.
pub(super) fn describe(plan: &RestorePlan, lost: &ServerConfig, machine: &Machine, now: Timestamp) -> String {
    let heading = format!(
        "the installation continues from its backup of {} ({} ago), with this machine as its only server: {} of \
         region {}, at {}. It loses:",
        plan.time,
        age(now.since(plan.time)),
        plan.identity.name,
        machine.server.region,
        machine.server.gateway,
    );

    let mut losses = vec![
        "every later change, including revocations of keys, users and agents".to_owned(),
        "the tenant clusters that were created later, and the newer volume claims of vClusters".to_owned(),
        "the service account tokens and client certificates of all tenant clusters, which get new keys".to_owned(),
    ];
    if !plan.removed_servers.is_empty() {
        let names = plan.removed_servers.join(", ");
        losses.push(format!("the servers {names}, which are locked out"));
    }

    losses.extend(plan.groups.iter().map(group_loss));
    for region in &plan.excluded_regions {
        losses.push(format!(
            "the backups and snapshots that must stay in region {region}, until a server there has them in its \
             data/storage"
        ));
    }

    if plan.has_old_ca {
        losses.push(
            "the rotation of the CA, so all agents and nodes must enrol again, and a lost server that still runs is \
             not detected; see \"With a kit that has an old CA\" in docs/guides/backup.md"
                .to_owned(),
        );
    }
    if machine.has_moved || !plan.identity.is_from_kit {
        let name = &lost.name;
        losses.push(format!(
            "the connections of agents and nodes, which accept only the address and the key of server {name}; see \
             \"At another address\" in docs/guides/backup.md"
        ));
    }
    if lost.tls.public_cert.is_some() && machine.setup.public_cert.is_none() {
        losses.push("the public certificate, unless you add --public-cert and --public-key".to_owned());
    }
    if lost.tls.kms_socket.is_some() && machine.setup.kms_socket.is_none() {
        losses.push("the encryption of the keyring by a key service, unless you add --kms-socket".to_owned());
    }
    with_losses(&heading, &losses)
}

fn group_loss(group: &RegionalGroup) -> String {
    let RegionalGroup { name, region, .. } = group;
    let since = |backup: String| {
        format!("the writes to store group {name} since {backup}; a server of region {region} then restores it")
    };
    let loss = match (&group.storage, group.backups.newest_intact) {
        (Some(url), _) => return since(format!("its newest readable backup in {url}")),
        (None, Some(time)) => since(format!("its backup of {time}")),
        (None, None) => format!(
            "all data of store group {name}, until a server of region {region} has one of its backups in its \
             data/storage"
        ),
    };

    match &group.backups.problem {
        Some(problem) => format!("{loss}. Note that {problem}. If another server has a copy, add its --storage"),
        None => loss,
    }
}
