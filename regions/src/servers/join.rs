//! Server join: registers a new server in exchange for one use of a token.
//!
//! A join token has the form `<id>.<secret>`, like an enrolment token, but is a separate kind, so neither can be used
//! as the other. It is stored with its number of uses, and may be limited to one region.
//!
//! Each use is bound to one key, name, region and ID, in the same transaction that creates the `Server` object. Of two
//! servers that race for the last use or for a name, only one succeeds. The same key may repeat the request in case the
//! response was lost.
//!
//! This module does not change the Raft membership: a registered server is not a member yet.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use hanse_api::Timestamp;
use hanse_api::access::AccessKey;
use hanse_api::fleet::{Cluster, JoinToken, JoinTokenUse, RevokedKey, RevokedKeySpec, Server, ServerSpec, StoreGroup};
use hanse_api::kinds::{ACCESS_KEYS, REVOKED_KEYS, SERVERS};
use hanse_api::name::check_subdomain;
use hanse_base::rng::Rng;
use hanse_controller::{ObjectRef, key_of};
use hanse_crypto::pki::{Ca, LeafSpec, PkiError, csr_key_sha256, sha256_hex};
use hanse_state::objects::{Conflict, ObjectError, Objects, Op, Stored, StoredObject, retry_on_conflict};

/// Lifetime of a server's certificate, in days. It is the same as for the initial servers.
const CERTIFICATE_DAYS: u32 = 3650;
/// Maximum size of a token or CSR, in bytes.
const MAX_INPUT_BYTES: usize = 64 << 10;

/// Error of a server's join request. The message is shown to the server's operator.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    /// The token is malformed, unknown or not a join token, or its secret is wrong. These cases share one message to
    /// prevent probing.
    #[error("the token is not valid, or not for a server; create a new one with `hanse server token create`")]
    InvalidToken,
    /// The token has expired.
    #[error("the token expired at {expires}; create a new one with `hanse server token create`")]
    Expired {
        /// Expiry time of the token.
        expires: Timestamp,
    },
    /// The access key that created the token is no longer a valid key of an administrator.
    #[error(
        "the login or access key that created the token was revoked, has expired or is no longer an administrator's; \
         create a new token with `hanse server token create`"
    )]
    ParentRevoked,
    /// Other keys have taken all uses of the token.
    #[error(
        "each use of the token was used by another key; create a new one, and check `hanse server list` for servers \
         that you do not know"
    )]
    Used,
    /// Neither the token nor the server states a region.
    #[error("the token is not for a certain region; name the region of this server with --region")]
    NoRegion,
    /// The token, or this server's earlier use of it, is for another region.
    #[error("the token admits this server only to the region {region:?}; use that region, or create a new token")]
    RegionMismatch {
        /// That region.
        region: String,
    },
    /// The token was already used for a server with another name.
    #[error("the token was used for the server {name:?}; continue with that name, or create a new token")]
    NameMismatch {
        /// Name of that server.
        name: String,
    },
    /// The server that joined with this token has been removed.
    #[error(
        "the server {name:?} that joined with this token was permanently removed; create a new token, and join \
         with an empty directory"
    )]
    Removed {
        /// Name of that server.
        name: String,
    },
    /// The key belongs to a removed server.
    #[error("the key in this directory belongs to a server that was permanently removed; join with an empty directory")]
    KeyRevoked,
    /// Another server already has the name.
    #[error("a server named {name:?} already exists; choose another name, or remove that server first")]
    NameTaken {
        /// The requested name.
        name: String,
    },
    /// A store group of another region still names a removed server, and would send its data to the new one.
    #[error(
        "store group {0:?} of another region has a voter with this name; choose another name, or replace the voter \
         with `hanse store-group update`"
    )]
    VoterElsewhere(String),
    /// A store group still names a removed server as its learner, and would send its data to the new one.
    #[error(
        "store group {0:?} has a removed learner with this name; choose another name, or first run `hanse store-group \
         update {0} --learner ''`"
    )]
    FormerLearner(String),
    /// Every attempt conflicted with a concurrent change.
    #[error("other servers joined or left at the same time; try again")]
    Contended,
    /// The CSR could not be parsed or signed.
    #[error("the certificate request is not valid")]
    InvalidCsr(#[source] PkiError),
    /// The management group is unavailable.
    #[error("the management group is unavailable; check that a majority of servers is running, and try again")]
    Management(#[source] ObjectError),
    /// A stored object could not be decoded.
    #[error("cannot decode a stored token or server")]
    Json(#[source] ObjectError),
}

impl From<ObjectError> for JoinError {
    fn from(error: ObjectError) -> Self {
        match error {
            ObjectError::PreconditionFailed { .. } => Self::Contended,
            ObjectError::Json { .. } => Self::Json(error),
            _ => Self::Management(error),
        }
    }
}

impl Conflict for JoinError {
    fn is_conflict(&self) -> bool {
        matches!(self, Self::Contended)
    }
}

impl JoinError {
    /// Returns true if the same request may succeed later.
    pub fn retryable(&self) -> bool {
        match self {
            Self::Management(error) => error.retryable(),
            Self::Contended => true,
            Self::InvalidToken | Self::Expired { .. } | Self::Used | Self::NameMismatch { .. } => false,
            Self::NoRegion | Self::RegionMismatch { .. } => false,
            Self::Removed { .. } | Self::KeyRevoked | Self::ParentRevoked | Self::NameTaken { .. } => false,
            Self::VoterElsewhere(_) | Self::FormerLearner(_) | Self::InvalidCsr(_) | Self::Json(_) => false,
        }
    }
}

/// Returns the URI that identifies the server `name` in its certificate.
pub fn server_uri(name: &str) -> String {
    format!("hanse://server/{name}")
}

/// Join request of a new server.
#[derive(Clone, Copy, Debug)]
pub struct JoinReservation<'a> {
    /// The secret join token.
    pub token: &'a str,
    /// Certificate signing request. Only its key is used.
    pub csr_pem: &'a str,
    /// Requested server name.
    pub name: &'a str,
    /// Requested region, or empty for that of the token.
    pub region: &'a str,
    /// Addresses of the server. Its ID and region are ignored.
    pub addresses: &'a ServerSpec,
}

/// Current and former Raft members.
#[derive(Clone, Debug, Default)]
pub struct MemberIds {
    /// Names of the current members, by ID.
    pub current: BTreeMap<u64, String>,
    /// IDs of removed members.
    pub removed: BTreeSet<u64>,
}

/// Binds the token to the requesting server and creates its `Server` object. Returns the spec with the assigned ID and
/// region. The caller must have validated the token's [`parent_key`].
///
/// # Errors
///
/// Returns an error if the token or CSR is not valid for this server, if the key is revoked or the name is taken, or if
/// the write cannot be committed.
pub async fn reserve(
    objects: &Objects,
    request: &JoinReservation<'_>,
    members: &MemberIds,
    rng: &dyn Rng,
    now: Timestamp,
) -> Result<ServerSpec, JoinError> {
    retry_on_conflict(|| async {
        let Admission {
            mut token,
            servers,
            spec,
        } = admit(objects, request, members, now).await?;

        let name = request.name.to_owned();
        let mut ops = match servers.into_iter().find(|server| server.key.name == name) {
            Some(server) if server.spec == spec => Vec::new(),
            Some(mut server) => {
                server.spec = spec.clone();
                server.metadata.generation += 1;
                vec![server.update()?]
            }
            None => {
                let server = Server::new(&SERVERS, "", &name, spec.clone()).created(rng.uuid(), now);
                vec![Op::put(key_of(&server), &server, None)?]
            }
        };

        let used = JoinTokenUse {
            key_sha256: spec.key_sha256.clone(),
            name,
            region: spec.region.clone(),
            id: spec.id,
        };
        if !token.spec.uses.contains(&used) {
            token.spec.uses.retain(|earlier| earlier.key_sha256 != used.key_sha256);
            token.spec.uses.push(used);
            ops.push(token.update()?);
        }
        if !ops.is_empty() {
            objects.commit(ops).await?;
        }
        Ok(spec)
    })
    .await
}

/// A request that may succeed, with the objects that it was checked against.
struct Admission {
    token: Stored<JoinToken>,
    servers: Vec<Stored<Server>>,
    spec: ServerSpec,
}

/// Checks a request, and returns the spec that the server gets.
async fn admit(
    objects: &Objects,
    request: &JoinReservation<'_>,
    members: &MemberIds,
    now: Timestamp,
) -> Result<Admission, JoinError> {
    let (token, key_sha256) = authenticate(objects, request, now).await?;
    if is_revoked(objects, &key_sha256).await? {
        return Err(JoinError::KeyRevoked);
    }

    let name = request.name;
    let earlier = use_by(&token, &key_sha256);
    if let Some(earlier) = earlier.filter(|earlier| earlier.name != name) {
        let name = earlier.name.clone();
        return Err(JoinError::NameMismatch { name });
    }
    let region = choose_region(&token, &key_sha256, request.region)?;

    let servers = objects.api::<Server>().list().await?;
    let id = assign_id(earlier.map(|earlier| earlier.id), name, members, &servers)?;
    let is_repeated = servers
        .iter()
        .any(|server| server.key.name == name && server.spec.key_sha256 == key_sha256);
    check_store_groups(objects, name, &region, is_repeated).await?;

    let spec = ServerSpec {
        id,
        region,
        key_sha256,
        ..request.addresses.clone()
    };
    Ok(Admission { token, servers, spec })
}

/// Returns the name and the spec that [`reserve`] would give a server, and writes nothing. If the request has no name,
/// it chooses one. The caller must have validated the token's [`parent_key`].
///
/// # Errors
///
/// Returns the errors of [`reserve`].
pub async fn preview(
    objects: &Objects,
    request: &JoinReservation<'_>,
    members: &MemberIds,
    now: Timestamp,
) -> Result<(String, ServerSpec), JoinError> {
    let name = match request.name {
        "" => default_name(objects, request, now).await?,
        requested => requested.to_owned(),
    };

    let named = JoinReservation {
        name: &name,
        ..*request
    };
    let Admission { spec, .. } = admit(objects, &named, members, now).await?;
    Ok((name, spec))
}

/// Returns the name that the server's key already has, or else the first `REGION-N` that no server has ever had. The
/// names of connected clusters are left out too, because the host on the server's machine gets the same name.
async fn default_name(objects: &Objects, request: &JoinReservation<'_>, now: Timestamp) -> Result<String, JoinError> {
    let (token, key_sha256) = authenticate(objects, request, now).await?;
    let region = choose_region(&token, &key_sha256, request.region)?;

    let servers = objects.api::<Server>().list().await?;
    if let Some(own) = servers.iter().find(|server| server.spec.key_sha256 == key_sha256) {
        return Ok(own.key.name.clone());
    }
    if let Some(earlier) = use_by(&token, &key_sha256) {
        return Ok(earlier.name.clone());
    }

    let removed = objects.api::<RevokedKey>().list().await?;
    let clusters = objects.api::<Cluster>().select(|_| true).await?;
    let mut taken = BTreeSet::from_iter(servers.iter().map(|server| &server.key.name));
    taken.extend(removed.iter().map(|key| &key.spec.server));
    taken.extend(clusters.iter().map(|cluster| &cluster.key.name));

    let mut names = (1..=taken.len() + 1).map(|number| format!("{region}-{number}"));
    Ok(names.find(|name| !taken.contains(name)).unwrap_or_default())
}

/// Returns the stored access key that created the token `id`, or `None` if the token does not record one.
///
/// # Errors
///
/// Returns an error if the token or its secret is wrong, if the key was deleted or replaced, or if a read fails.
pub async fn parent_key(objects: &Objects, id: &str, secret: &str) -> Result<Option<StoredObject>, JoinError> {
    check_subdomain(id).map_err(|_| JoinError::InvalidToken)?;
    let token = objects.api::<JoinToken>().get_opt(id).await?;
    let token = token.ok_or(JoinError::InvalidToken)?;
    if sha256_hex(secret.as_bytes()) != token.spec.secret_sha256 {
        return Err(JoinError::InvalidToken);
    }

    let Some(parent) = &token.spec.parent else {
        return Ok(None);
    };

    let stored = objects
        .get(&ObjectRef::cluster_scoped(&parent.name).key(ACCESS_KEYS))
        .await?;
    let stored = stored.ok_or(JoinError::ParentRevoked)?;
    let key = Stored::<AccessKey>::decode(&ACCESS_KEYS, stored.clone())?;
    if key.metadata.uid != parent.uid {
        return Err(JoinError::ParentRevoked);
    }
    Ok(Some(stored))
}

/// Rejects a name under which a store group would send its data to a region that no administrator has chosen.
async fn check_store_groups(objects: &Objects, name: &str, region: &str, is_repeated: bool) -> Result<(), JoinError> {
    for group in objects.api::<StoreGroup>().select(|_| true).await? {
        let spec = &group.spec;
        if spec.region != region && spec.voters.iter().any(|voter| voter == name) {
            return Err(JoinError::VoterElsewhere(group.key.name));
        }
        if spec.learner == name && !is_repeated {
            return Err(JoinError::FormerLearner(group.key.name));
        }
    }
    Ok(())
}

async fn is_revoked(objects: &Objects, key_sha256: &str) -> Result<bool, JoinError> {
    let key = ObjectRef::cluster_scoped(key_sha256).key(REVOKED_KEYS);
    Ok(objects.get(&key).await?.is_some())
}

/// Deletes the `Server` object of a server that registered with `id` but never became a member. Does nothing if there
/// is none.
///
/// # Errors
///
/// Returns an error if the object cannot be read or the deletion cannot be committed.
pub async fn withdraw(objects: &Objects, name: &str, id: u64) -> Result<(), JoinError> {
    delete_server(objects, name, id, None).await
}

/// Deletes the `Server` object of a removed member and revokes its key.
///
/// # Errors
///
/// Returns an error if the object cannot be read or the deletion cannot be committed.
pub async fn retire(objects: &Objects, rng: &dyn Rng, name: &str, id: u64) -> Result<(), JoinError> {
    let uid = rng.uuid();
    delete_server(objects, name, id, Some(uid.as_str())).await
}

/// Updates the ID of a server that rejoined under a new one. Its key stays valid, because it is the same server on the
/// same machine.
///
/// # Errors
///
/// Returns an error if the object cannot be read or the update cannot be committed.
pub async fn update_rejoined_id(objects: &Objects, name: &str, old: u64, new: u64) -> Result<(), JoinError> {
    let renumber = |server: &mut Server| {
        if server.spec.id == old {
            server.spec.id = new;
            server.metadata.generation += 1;
        }
        Ok(())
    };
    match objects.api().update_with(name, renumber).await {
        Err(error) if error.is_not_found() => Ok(()),
        result => Ok(result?),
    }
}

/// Deletes a `Server` object, and takes the server out of the store groups whose learner it is. With `revocation_uid`,
/// it also revokes the key.
async fn delete_server(objects: &Objects, name: &str, id: u64, revocation_uid: Option<&str>) -> Result<(), JoinError> {
    retry_on_conflict(|| async {
        let server = objects.api::<Server>().get_opt(name).await?;
        let Some(server) = server.filter(|server| server.spec.id == id) else {
            return Ok(());
        };

        let mut ops = vec![server.delete()];
        let is_learner = |group: &StoreGroup| group.spec.learner == name;
        for mut group in objects.api::<StoreGroup>().select(is_learner).await? {
            group.spec.learner.clear();
            group.metadata.generation += 1;
            ops.push(group.update()?);
        }

        let hash = &server.spec.key_sha256;
        if let Some(uid) = revocation_uid
            && !hash.is_empty()
            && !is_revoked(objects, hash).await?
        {
            let server = name.to_owned();
            let spec = RevokedKeySpec {
                server,
                id,
                compromised: false,
            };
            let mut revoked = RevokedKey::new(&REVOKED_KEYS, "", hash, spec);
            // Logins rely on the UID as a value that the removed server cannot know.
            uid.clone_into(&mut revoked.metadata.uid);
            ops.push(Op::put(key_of(&revoked), &revoked, None)?);
        }
        objects.commit(ops).await?;
        Ok(())
    })
    .await
}

/// Issues a certificate for the key in `csr_pem`, for the server `name` that clients reach at `hosts`.
///
/// # Errors
///
/// Returns an error if the CSR is invalid or cannot be signed.
pub fn certificate(ca: &Ca, csr_pem: &str, name: &str, hosts: &[String], now: Timestamp) -> Result<String, PkiError> {
    let mut ips = Vec::new();
    let mut dns = Vec::new();
    for host in hosts {
        match host.parse::<IpAddr>() {
            Ok(ip) => ips.push(ip),
            Err(_) => dns.push(host.clone()),
        }
    }
    let leaf = LeafSpec {
        common_name: name.to_owned(),
        uris: vec![server_uri(name)],
        dns,
        ips,
        client: true,
        server: true,
        days: CERTIFICATE_DAYS,
        ..LeafSpec::default()
    };
    ca.sign_csr(csr_pem, &leaf, now)
}

/// Validates the token, its secret and the key. Returns the token and the key's hash.
async fn authenticate(
    objects: &Objects,
    request: &JoinReservation<'_>,
    now: Timestamp,
) -> Result<(Stored<JoinToken>, String), JoinError> {
    if request.token.len() > MAX_INPUT_BYTES || request.csr_pem.len() > MAX_INPUT_BYTES {
        return Err(JoinError::InvalidToken);
    }
    let (id, secret) = request.token.trim().split_once('.').ok_or(JoinError::InvalidToken)?;
    check_subdomain(id).map_err(|_| JoinError::InvalidToken)?;

    let token = objects.api::<JoinToken>().get_opt(id).await?;
    let token = token.ok_or(JoinError::InvalidToken)?;
    // Comparing hashes means that timing reveals nothing about the secret.
    if sha256_hex(secret.as_bytes()) != token.spec.secret_sha256 {
        return Err(JoinError::InvalidToken);
    }

    let expires = token.spec.expires;
    if now >= expires {
        return Err(JoinError::Expired { expires });
    }

    let key_sha256 = csr_key_sha256(request.csr_pem).map_err(JoinError::InvalidCsr)?;
    if use_by(&token, &key_sha256).is_none() && token.spec.uses.len() >= token.spec.max_uses {
        return Err(JoinError::Used);
    }
    Ok((token, key_sha256))
}

/// Returns the use of `token` that is bound to a key.
fn use_by<'a>(token: &'a JoinToken, key_sha256: &str) -> Option<&'a JoinTokenUse> {
    token.spec.uses.iter().find(|used| used.key_sha256 == key_sha256)
}

/// Returns the region of the server with this key: that of its earlier use, of the token, or else the requested one.
fn choose_region(token: &JoinToken, key_sha256: &str, requested: &str) -> Result<String, JoinError> {
    let fixed = use_by(token, key_sha256).map_or(&token.spec.region, |earlier| &earlier.region);
    match (fixed.as_str(), requested) {
        ("", "") => Err(JoinError::NoRegion),
        ("", region) | (region, "") => Ok(region.to_owned()),
        (region, _) if region == requested => Ok(region.to_owned()),
        _ => Err(JoinError::RegionMismatch { region: fixed.clone() }),
    }
}

/// Returns the ID for the joining server: the one that it has `used` earlier, or else one that has never been used.
fn assign_id(used: Option<u64>, name: &str, members: &MemberIds, servers: &[Stored<Server>]) -> Result<u64, JoinError> {
    if used.is_some_and(|id| members.removed.contains(&id)) {
        return Err(JoinError::Removed { name: name.to_owned() });
    }
    let taken_by_other = |id: &u64| members.current.get(id).is_some_and(|member_name| member_name != name);
    let reserved = used.filter(|id| !taken_by_other(id));

    let registered = servers.iter().find(|server| server.key.name == name);
    let registered_id = registered.map(|server| server.spec.id);
    let member = members
        .current
        .iter()
        .find(|(_, member_name)| *member_name == name)
        .map(|(id, _)| *id);
    // Another server may have become a member with the ID reserved for this one. The `Server` object still belongs to
    // this one.
    if registered_id.is_some_and(|id| used != Some(id)) || member.is_some_and(|id| reserved != Some(id)) {
        return Err(JoinError::NameTaken { name: name.to_owned() });
    }

    let used_ids = members.current.keys().chain(&members.removed).copied();
    let used_ids = used_ids.chain(servers.iter().map(|server| server.spec.id));
    let next_id = used_ids.max().unwrap_or(0) + 1;
    Ok(reserved.unwrap_or(next_id))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::agents::enrolment;
    use crate::testing::{START, objects};
    use hanse_api::fleet::JoinTokenSpec;
    use hanse_api::kinds::{JOIN_TOKENS, STORE_GROUPS};
    use hanse_base::rng::SeededRng;
    use hanse_crypto::pki::generate_csr;
    use hanse_state::objects::Page;
    use std::time::Duration;

    const HOUR: Duration = Duration::from_secs(3600);

    /// Stores a join token for one server of `region`, and returns it.
    async fn issue(objects: &Objects, id: &str, region: &str) -> String {
        issue_for(objects, id, region, 1).await
    }

    async fn issue_for(objects: &Objects, id: &str, region: &str, max_uses: usize) -> String {
        let mut token = JoinToken {
            api_version: JOIN_TOKENS.api_version(),
            kind: JOIN_TOKENS.kind.to_owned(),
            spec: JoinTokenSpec {
                region: region.to_owned(),
                secret_sha256: sha256_hex(b"secret"),
                expires: START.plus(HOUR),
                max_uses,
                uses: Vec::new(),
                parent: None,
            },
            ..JoinToken::default()
        };
        token.metadata.name = id.to_owned();
        let key = ObjectRef::cluster_scoped(id).key(JOIN_TOKENS);
        let put = Op::put(key, &token, None).unwrap();
        objects.commit(vec![put]).await.unwrap();
        format!("{id}.secret")
    }

    fn initial_members() -> MemberIds {
        MemberIds {
            current: BTreeMap::from([(1, "eu-1".to_owned())]),
            removed: BTreeSet::from([4]),
        }
    }

    async fn join(
        objects: &Objects,
        (token, csr_pem, name): (&str, &str, &str),
        members: &MemberIds,
        now: Timestamp,
    ) -> Result<ServerSpec, JoinError> {
        let addresses = ServerSpec {
            id: 77,
            region: "moon".into(),
            raft: format!("{name}:8444"),
            ..ServerSpec::default()
        };
        let request = JoinReservation {
            token,
            csr_pem,
            name,
            region: "",
            addresses: &addresses,
        };
        reserve(objects, &request, members, &SeededRng::new(1), now).await
    }

    /// Joins as the installer does, under the name that a preview gives. Returns that name.
    async fn join_in(objects: &Objects, token: &str, csr_pem: &str, region: &str) -> Result<String, JoinError> {
        let addresses = ServerSpec::default();
        let unnamed = JoinReservation {
            token,
            csr_pem,
            name: "",
            region,
            addresses: &addresses,
        };
        let members = initial_members();

        let revision = objects.store().revision();
        let (name, previewed) = preview(objects, &unnamed, &members, START).await?;
        assert_eq!(objects.store().revision(), revision);

        let named = JoinReservation { name: &name, ..unnamed };
        let reserved = reserve(objects, &named, &members, &SeededRng::new(1), START).await?;
        assert_eq!(reserved, previewed);
        Ok(name)
    }

    #[tokio::test]
    async fn each_use_of_a_token_is_bound_to_one_key_and_region() {
        let objects = objects();
        let token = issue_for(&objects, "t1", "", 2).await;
        let [us, ap, thief] = std::array::from_fn(|_| generate_csr("x").unwrap().1);

        let rejected = join_in(&objects, &token, &us, "").await;
        assert!(matches!(rejected, Err(JoinError::NoRegion)), "{rejected:?}");
        assert_eq!(join_in(&objects, &token, &us, "us").await.unwrap(), "us-1");
        assert_eq!(join_in(&objects, &token, &ap, "ap").await.unwrap(), "ap-1");

        let rejected = join_in(&objects, &token, &thief, "us").await;
        assert!(matches!(rejected, Err(JoinError::Used)), "{rejected:?}");
        assert_eq!(join_in(&objects, &token, &us, "us").await.unwrap(), "us-1");
        let rejected = join_in(&objects, &token, &us, "ap").await;
        assert!(
            matches!(rejected, Err(JoinError::RegionMismatch { .. })),
            "{rejected:?}"
        );

        let for_us = issue(&objects, "t2", "us").await;
        let rejected = join_in(&objects, &for_us, &thief, "ap").await;
        assert!(
            matches!(rejected, Err(JoinError::RegionMismatch { .. })),
            "{rejected:?}"
        );
    }

    #[tokio::test]
    async fn default_name_is_not_that_of_a_server_a_removed_server_or_a_host() {
        let objects = objects();
        let token = issue_for(&objects, "t1", "us", 3).await;
        let [first, second, third] = std::array::from_fn(|_| generate_csr("x").unwrap().1);
        assert_eq!(join_in(&objects, &token, &first, "").await.unwrap(), "us-1");
        assert_eq!(join_in(&objects, &token, &second, "").await.unwrap(), "us-2");

        retire(&objects, &SeededRng::new(2), "us-1", 5).await.unwrap();
        let host = serde_json::json!({ "metadata": { "name": "us-3" }, "spec": { "region": "us" } });
        let key = ObjectRef::cluster_scoped("us-3").key(hanse_api::kinds::CLUSTERS);
        objects.commit(vec![Op::put(key, &host, None).unwrap()]).await.unwrap();
        assert_eq!(join_in(&objects, &token, &third, "").await.unwrap(), "us-4");
    }

    #[tokio::test]
    async fn token_registers_one_server_in_its_region_with_an_unused_id() {
        let objects = objects();
        let token = issue(&objects, "t1", "us").await;
        let (_, csr) = generate_csr("x").unwrap();
        let members = initial_members();
        let spec = join(&objects, (&token, &csr, "us-1"), &members, START).await.unwrap();
        assert_eq!(
            (spec.id, spec.region.as_str(), spec.raft.as_str()),
            (5, "us", "us-1:8444")
        );
        // Retry, as if the response was lost.
        let again = join(&objects, (&token, &csr, "us-1"), &members, START).await.unwrap();
        assert_eq!(again, spec);
        let (_, thief) = generate_csr("x").unwrap();
        let rejected = join(&objects, (&token, &thief, "us-1"), &members, START).await;
        assert!(matches!(rejected, Err(JoinError::Used)), "{rejected:?}");
        let rejected = join(&objects, (&token, &csr, "us-2"), &members, START).await;
        assert!(matches!(rejected, Err(JoinError::NameMismatch { .. })), "{rejected:?}");
        let mut removed = members;
        removed.removed.insert(5);
        let rejected = join(&objects, (&token, &csr, "us-1"), &removed, START).await;
        assert!(matches!(rejected, Err(JoinError::Removed { .. })), "{rejected:?}");
    }

    #[tokio::test]
    async fn name_of_a_removed_voter_is_free_only_in_its_region() {
        let objects = objects();
        let members = initial_members();
        let (_, csr) = generate_csr("x").unwrap();
        let group = serde_json::json!({ "spec": { "region": "eu", "voters": ["eu-1", "old"] } });
        let put = Op::put(ObjectRef::cluster_scoped("local").key(STORE_GROUPS), &group, None).unwrap();
        objects.commit(vec![put]).await.unwrap();
        let us = issue(&objects, "t1", "us").await;
        let eu = issue(&objects, "t2", "eu").await;
        let rejected = join(&objects, (&us, &csr, "old"), &members, START).await;
        assert!(matches!(rejected, Err(JoinError::VoterElsewhere(_))), "{rejected:?}");
        join(&objects, (&eu, &csr, "old"), &members, START).await.unwrap();
    }

    #[tokio::test]
    async fn rejected_requests_write_nothing_and_keep_the_token_valid() {
        let objects = objects();
        let token = issue(&objects, "t1", "us").await;
        let (_, csr) = generate_csr("x").unwrap();
        let members = initial_members();
        let revision = objects.store().revision();
        for bad in ["", "t1", "t1.wrong", "t2.secret", "../t1.secret"] {
            let rejected = join(&objects, (bad, &csr, "us-1"), &members, START).await;
            assert!(matches!(rejected, Err(JoinError::InvalidToken)), "{bad}: {rejected:?}");
        }
        let rejected = join(&objects, (&token, &csr, "us-1"), &members, START.plus(HOUR)).await;
        assert!(matches!(rejected, Err(JoinError::Expired { .. })), "{rejected:?}");
        let rejected = join(&objects, (&token, "nonsense", "us-1"), &members, START).await;
        assert!(matches!(rejected, Err(JoinError::InvalidCsr(_))), "{rejected:?}");
        let rejected = join(&objects, (&token, &csr, "eu-1"), &members, START).await;
        assert!(matches!(rejected, Err(JoinError::NameTaken { .. })), "{rejected:?}");
        assert_eq!(objects.store().revision(), revision);
        join(&objects, (&token, &csr, "us-1"), &members, START).await.unwrap();
    }

    #[tokio::test]
    async fn removed_learner_leaves_its_group_and_frees_its_name() {
        let objects = objects();
        let members = initial_members();
        let token = issue(&objects, "a", "us").await;
        let (_, csr) = generate_csr("x").unwrap();
        let first = join(&objects, (&token, &csr, "us-1"), &members, START).await.unwrap();
        let group = serde_json::json!({ "metadata": { "name": "g" }, "spec": { "region": "eu", "learner": "us-1" } });
        let key = ObjectRef::cluster_scoped("g").key(hanse_api::kinds::STORE_GROUPS);
        objects.commit(vec![Op::put(key, &group, None).unwrap()]).await.unwrap();
        join(&objects, (&token, &csr, "us-1"), &members, START).await.unwrap();
        retire(&objects, &SeededRng::new(2), "us-1", first.id).await.unwrap();
        let token = issue(&objects, "b", "ap").await;
        let (_, csr) = generate_csr("x").unwrap();
        let groups = objects.api::<StoreGroup>();
        assert_eq!(groups.get("g").await.unwrap().spec.learner, "");
        join(&objects, (&token, &csr, "us-1"), &members, START).await.unwrap();

        // An update of the group can commit just after the removal of the learner that it names.
        let name_learner = |group: &mut StoreGroup| {
            group.spec.learner = "us-2".to_owned();
            Ok(())
        };
        groups.update_with("g", name_learner).await.unwrap();
        let token = issue(&objects, "c", "ap").await;
        let (_, csr) = generate_csr("x").unwrap();
        let rejected = join(&objects, (&token, &csr, "us-2"), &members, START).await;
        assert!(matches!(rejected, Err(JoinError::FormerLearner(_))), "{rejected:?}");
    }

    #[tokio::test]
    async fn enrolment_and_join_tokens_are_not_interchangeable() {
        let objects = objects();
        let rng = SeededRng::new(3);
        let ca = Ca::generate("system", 10, START).unwrap();
        let (_, csr) = generate_csr("x").unwrap();
        let agents = enrolment::issue(&objects, &rng, "us", HOUR, START).await.unwrap();
        let rejected = join(&objects, (&agents, &csr, "us-1"), &initial_members(), START).await;
        assert!(matches!(rejected, Err(JoinError::InvalidToken)), "{rejected:?}");
        let servers = issue(&objects, "t1", "us").await;
        let rejected = enrolment::enrol(&objects, &ca, &servers, &csr, START).await;
        assert!(
            matches!(rejected, Err(enrolment::EnrolError::InvalidToken)),
            "{rejected:?}"
        );
    }

    #[tokio::test]
    async fn concurrent_joins_get_distinct_ids_and_names() {
        let objects = objects();
        let a = issue(&objects, "a", "us").await;
        let b = issue(&objects, "b", "ap").await;
        let (_, csr_a) = generate_csr("x").unwrap();
        let (_, csr_b) = generate_csr("x").unwrap();
        let members = initial_members();
        let (first, second) = tokio::join!(
            join(&objects, (&a, &csr_a, "n"), &members, START),
            join(&objects, (&b, &csr_b, "n"), &members, START)
        );
        assert!(first.is_ok() != second.is_ok(), "{first:?} {second:?}");
        let (token, csr) = if first.is_ok() { (b, csr_b) } else { (a, csr_a) };
        let spec = join(&objects, (&token, &csr, "m"), &members, START).await.unwrap();
        assert_eq!(spec.id, 6);
        // Another server became member 6, so a new ID is assigned.
        let mut changed = members;
        changed.current.insert(6, "k".into());
        let spec = join(&objects, (&token, &csr, "m"), &changed, START).await.unwrap();
        assert_eq!(spec.id, 7);
        withdraw(&objects, "m", 6).await.unwrap();
        assert_eq!(
            objects.list(&SERVERS, None, Page::default()).await.unwrap().items.len(),
            2
        );
        withdraw(&objects, "m", 7).await.unwrap();
        assert_eq!(
            objects.list(&SERVERS, None, Page::default()).await.unwrap().items.len(),
            1
        );
    }

    #[tokio::test]
    async fn rejoined_server_keeps_its_object_and_key() {
        let objects = objects();
        let token = issue(&objects, "a", "us").await;
        let (_, csr) = generate_csr("x").unwrap();
        join(&objects, (&token, &csr, "us-1"), &initial_members(), START)
            .await
            .unwrap();
        for (old, new, now) in [(4, 9, 5), (5, 9, 9), (5, 10, 9)] {
            update_rejoined_id(&objects, "us-1", old, new).await.unwrap();
            let stored = objects
                .get(&ObjectRef::cluster_scoped("us-1").key(SERVERS))
                .await
                .unwrap()
                .unwrap();
            let server: Server = serde_json::from_slice(&stored.value).unwrap();
            assert_eq!(server.spec.id, now, "{old} to {new}");
        }
        retire(&objects, &SeededRng::new(2), "us-1", 5).await.unwrap();
        let revoked = objects.list(&REVOKED_KEYS, None, Page::default()).await.unwrap();
        assert!(
            revoked.items.is_empty(),
            "retiring an old ID does not revoke the server's key"
        );
        update_rejoined_id(&objects, "nobody", 5, 9).await.unwrap();
    }

    #[tokio::test]
    async fn key_is_revoked_on_removal_but_not_on_withdrawal() {
        let objects = objects();
        let (_, csr) = generate_csr("x").unwrap();
        let revoked = || async {
            let list = objects.list(&REVOKED_KEYS, None, Page::default()).await.unwrap();
            list.items.into_iter().map(|stored| stored.name).collect::<Vec<_>>()
        };
        let members = initial_members();

        let token = issue(&objects, "a", "us").await;
        join(&objects, (&token, &csr, "us-1"), &members, START).await.unwrap();
        withdraw(&objects, "us-1", 5).await.unwrap();
        assert_eq!(revoked().await, Vec::<String>::new());

        let spec = join(&objects, (&token, &csr, "us-1"), &members, START).await.unwrap();
        retire(&objects, &SeededRng::new(2), "us-1", 4).await.unwrap();
        assert_eq!(
            revoked().await,
            Vec::<String>::new(),
            "retiring another ID must not revoke the key"
        );

        retire(&objects, &SeededRng::new(2), "us-1", 5).await.unwrap();
        assert_eq!(revoked().await, [spec.key_sha256]);
        let list = objects.list(&REVOKED_KEYS, None, Page::default()).await.unwrap();
        let record: RevokedKey = serde_json::from_slice(&list.items[0].value).unwrap();
        assert_eq!(record.metadata.uid, SeededRng::new(2).uuid());

        let fresh = issue(&objects, "b", "us").await;
        let rejected = join(&objects, (&fresh, &csr, "us-2"), &members, START).await;
        assert!(matches!(rejected, Err(JoinError::KeyRevoked)), "{rejected:?}");

        let (_, other) = generate_csr("x").unwrap();
        join(&objects, (&fresh, &other, "us-2"), &members, START).await.unwrap();
    }
}
