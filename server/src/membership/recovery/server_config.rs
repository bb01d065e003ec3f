//! Applies a rejoin ([`crate::membership::recovery`]) to a server's configuration. The file is not modified. The new ID
//! is substituted when it is loaded.

use super::{LocalMember, RecoveryHints, RejoinRecord};
use crate::config::{InitialClusterState, MemberConfig, ServerConfig};
use crate::error::ServerError;
use crate::membership::recovery;

/// Recovery instructions for `hanse server`.
const HINTS: RecoveryHints = RecoveryHints {
    setting: "raft.rejoin",
    manual_steps: "remove this server, wipe its data directory and join it again with a token",
    no_peers: "there is no other server that could have the lost data: restore a backup",
};

/// Returns `config` with the ID and contacts from the rejoin record.
pub(crate) fn with_rejoin_record(mut config: ServerConfig, record: &RejoinRecord) -> ServerConfig {
    if config.id != record.configured {
        // An administrator has configured a different ID, which takes precedence.
        return config;
    }

    for member in &mut config.members {
        if member.id == config.id {
            member.id = record.id;
        }
    }
    config.id = record.id;
    config.raft.initial_cluster_state = InitialClusterState::Existing;

    for contact in &record.members {
        if config.members.iter().all(|member| member.id != contact.id) {
            config.members.push(MemberConfig {
                id: contact.id,
                name: contact.name.clone(),
                region: String::new(),
                gateway: String::new(),
                raft: contact.raft.clone(),
                tunnel: String::new(),
                key_sha256: None,
            });
        }
    }
    config
}

/// Applies the rejoin record, if there is one, and completes an interrupted quarantine.
pub(crate) fn effective_config(config: ServerConfig) -> Result<ServerConfig, ServerError> {
    let dir = config.data_dir.clone();
    let Some(record) = recovery::read_record(&dir)? else {
        return Ok(config);
    };
    let config = with_rejoin_record(config, &record);
    recovery::finish_quarantine(&dir, &record, config.id)?;
    Ok(config)
}

/// Describes this server for data loss recovery.
pub(crate) fn local_member(config: &ServerConfig) -> LocalMember<'_> {
    LocalMember {
        data_dir: &config.data_dir,
        id: config.id,
        allowed: config.raft.rejoin,
        others: config.members.len().saturating_sub(1),
        hints: &HINTS,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership::recovery::tests::{simulate_rejoin, with_data};
    use hanse_base::config::parse_text;
    use std::path::Path;

    fn config(dir: &Path) -> ServerConfig {
        let member = |id: u64| {
            format!(
                "[[member]]\nid = {id}\nname = \"s-{id}\"\nregion = \"eu\"\ngateway = \"g\"\nraft = \"h{id}:1\"\ntunnel = \"t\"\n"
            )
        };
        let text = format!(
            "name = \"s-3\"\nid = 3\nregion = \"eu\"\ndata_dir = {:?}\n[tls]\nca = \"a\"\nca_key = \"b\"\ncert = \"c\"\nkey = \"d\"\n\
             seal_key = \"e\"\n[gateway]\nlisten = \"127.0.0.1:1\"\nexternal_url = \"https://x\"\n[raft]\nlisten = \"127.0.0.1:2\"\n\
             [tunnel]\nlisten = \"127.0.0.1:3\"\n{}{}",
            dir.to_str().unwrap(),
            member(2),
            member(3)
        );
        parse_text(&text, Path::new("server.toml")).unwrap()
    }

    #[test]
    fn new_id_persists_across_restarts() {
        let dir = tempfile::tempdir().unwrap();
        with_data(dir.path(), 3);
        let record = simulate_rejoin(dir.path(), 3, 7);
        let immediate = with_rejoin_record(config(dir.path()), &record);
        let after_restart = effective_config(config(dir.path())).unwrap();
        for effective in [immediate, after_restart] {
            assert_eq!(effective.id, 7);
            assert_eq!(effective.raft.initial_cluster_state, InitialClusterState::Existing);
            assert_eq!(effective.own_member().unwrap().name, "s-3");
            let ids: Vec<u64> = effective.members.iter().map(|member| member.id).collect();
            assert_eq!(ids, [2, 7, 5], "members that are not configured become contacts too");
        }
        with_data(dir.path(), 7);
        std::fs::rename(dir.path().join("lost-data"), dir.path().join("elsewhere")).unwrap();
        simulate_rejoin(dir.path(), 7, 9);
        let third = effective_config(config(dir.path())).unwrap();
        assert_eq!((third.id, third.members.len()), (9, 3));
        let other = ServerConfig {
            id: 2,
            ..config(dir.path())
        };
        assert_eq!(
            effective_config(other).unwrap().id,
            2,
            "an explicitly configured ID takes precedence"
        );
    }
}
