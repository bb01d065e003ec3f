//! Creates the initial objects when a server starts. It is idempotent.

use hanse_api::Timestamp;
use hanse_api::access::project::{AllowedCluster, AllowedTemplate};
use hanse_api::access::{AccessKeySpec, GROUP_ADMINS, KeyBinding, ProjectSpec, ProjectStatus, UserSpec};
use hanse_api::fleet::backup_schedule::{BACKUP_SCHEDULE_NAME, BackupScheduleSpec};
use hanse_api::fleet::{
    ClusterSpec, ClusterStatus, EnrolmentTokenSpec, RegionSpec, RegionStatus, ServerSpec, ServerStatus,
};
use hanse_api::kinds::{
    ACCESS_KEYS, BACKUP_SCHEDULES, BOOTSTRAP_KEYS, CLUSTERS, DELETED_PROJECTS, ENROLMENT_TOKENS, KUBERNETES_VERSIONS,
    KindName, PROJECTS, REGIONS, SERVERS, USERS,
};
use hanse_api::meta::Object;
use hanse_api::tenants::version_catalog::{INITIAL_VERSIONS, KubernetesVersionSpec, KubernetesVersionStatus};
use hanse_base::clock::Clock;
use hanse_base::rng::Rng;
use hanse_controller::StepError;
use hanse_crypto::pki::sha256_hex;
use hanse_state::objects::{ObjectKey, Objects, Op, retry_on_conflict};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Name of the project that every installation starts with.
pub const DEFAULT_PROJECT: &str = "default";

/// Objects that a server ensures at startup.
#[derive(Clone, Debug, Default)]
pub struct Seed {
    /// Name of this server.
    pub server: String,
    /// ID, region and addresses of this server.
    pub server_spec: ServerSpec,
    /// The initial administrator, if one is configured.
    pub admin: Option<AdminSeed>,
    /// Connected clusters listed in the configuration.
    pub clusters: Vec<ClusterSeed>,
    /// True if the catalog of Kubernetes versions starts with the supported ones.
    pub kubernetes_versions: bool,
    /// True if the installation starts with the default schedule of backups and snapshots.
    pub backup_schedule: bool,
}

/// The initial administrator and its access key.
#[derive(Clone, Debug, Default)]
pub struct AdminSeed {
    /// User name.
    pub user: String,
    /// Public ID of the access key.
    pub key_id: String,
    /// SHA-256 of the key's secret, lower-case hex.
    pub secret_sha256: String,
}

/// A connected cluster to create at startup.
#[derive(Clone, Debug, Default)]
pub struct ClusterSeed {
    /// Name of the cluster.
    pub name: String,
    /// Region of the cluster.
    pub region: String,
    /// Token with which the cluster's agent can enrol.
    pub token: Option<TokenSeed>,
}

/// An enrolment token.
#[derive(Clone, Debug, Default)]
pub struct TokenSeed {
    /// Public ID of the token.
    pub id: String,
    /// SHA-256 of the secret, lower-case hex.
    pub secret_sha256: String,
    /// Expiry time.
    pub expires: Timestamp,
}

/// Ensures that all objects in `seed` exist. This needs a quorum, so the first of three servers waits for its peers.
///
/// # Errors
///
/// Returns an error if an object cannot be read, decoded or committed, or keeps conflicting with other writers.
pub async fn bootstrap(objects: &Objects, clock: &dyn Clock, rng: &dyn Rng, seed: &Seed) -> Result<(), StepError> {
    let bootstrapper = Bootstrapper { objects, clock, rng };
    let region = seed.server_spec.region.clone();
    bootstrapper.ensure_region(&region).await?;

    let spec = seed.server_spec.clone();
    // The configuration wins, because addresses may change between restarts.
    bootstrapper
        .ensure::<ServerSpec, ServerStatus>(SERVERS, &seed.server, |server, _| {
            server.spec = spec.clone();
            server.spec.version = Some(hanse_base::version().to_owned());
        })
        .await?;

    bootstrapper.ensure_default_project().await?;
    if seed.kubernetes_versions {
        bootstrapper.ensure_catalog().await?;
    }
    if seed.backup_schedule {
        bootstrapper.ensure_backup_schedule().await?;
    }
    if let Some(admin) = &seed.admin {
        bootstrapper.ensure_admin(admin).await?;
    }
    for cluster in &seed.clusters {
        bootstrapper.ensure_cluster(cluster).await?;
    }
    Ok(())
}

struct Bootstrapper<'a> {
    objects: &'a Objects,
    clock: &'a dyn Clock,
    rng: &'a dyn Rng,
}

impl Bootstrapper<'_> {
    async fn ensure_region(&self, region: &str) -> Result<(), StepError> {
        self.ensure::<RegionSpec, RegionStatus>(REGIONS, region, |_, _| {})
            .await?;
        Ok(())
    }

    /// Creates the default project, unless a deleted one can still be restored. A new one would get its objects.
    async fn ensure_default_project(&self) -> Result<(), StepError> {
        for kind in [PROJECTS, DELETED_PROJECTS] {
            let key = ObjectKey::new(&kind, "", DEFAULT_PROJECT);
            if self.objects.get(&key).await?.is_some() {
                return Ok(());
            }
        }
        self.ensure::<ProjectSpec, ProjectStatus>(PROJECTS, DEFAULT_PROJECT, |project, new| {
            if new {
                "Default".clone_into(&mut project.spec.display_name);
                project.spec.allowed_clusters = vec![AllowedCluster { name: "*".to_owned() }];
                project.spec.allowed_templates = vec![AllowedTemplate::new("*")];
                // Members could not create any tenant cluster if a project without templates required one.
                project.spec.require_template.disabled = true;
            }
        })
        .await?;
        Ok(())
    }

    /// Fills the catalog of Kubernetes versions. A marker object prevents a restart from recreating a deleted version.
    async fn ensure_catalog(&self) -> Result<(), StepError> {
        let marker = KUBERNETES_VERSIONS.plural;
        if self
            .objects
            .get(&ObjectKey::new(&BOOTSTRAP_KEYS, "", marker))
            .await?
            .is_some()
        {
            return Ok(());
        }
        for (name, end_of_life, default) in INITIAL_VERSIONS {
            self.ensure::<KubernetesVersionSpec, KubernetesVersionStatus>(KUBERNETES_VERSIONS, name, |entry, new| {
                if new {
                    entry.spec.end_of_life = end_of_life.to_owned();
                    entry.spec.default = default;
                }
            })
            .await?;
        }
        self.ensure::<(), ()>(BOOTSTRAP_KEYS, marker, |_, _| {}).await?;
        Ok(())
    }

    /// Creates the default schedule. A marker object prevents a restart from undoing its deletion.
    async fn ensure_backup_schedule(&self) -> Result<(), StepError> {
        let marker = ObjectKey::new(&BOOTSTRAP_KEYS, "", BACKUP_SCHEDULES.plural);
        if self.objects.get(&marker).await?.is_some() {
            return Ok(());
        }

        self.ensure::<BackupScheduleSpec, ()>(BACKUP_SCHEDULES, BACKUP_SCHEDULE_NAME, |_, _| {})
            .await?;
        self.ensure::<(), ()>(BOOTSTRAP_KEYS, &marker.name, |_, _| {}).await?;
        Ok(())
    }

    /// Creates the administrator's key, at most once per configured key.
    ///
    /// A marker object prevents a restart from recreating a revoked key. Configuring a different key creates that one,
    /// which is how an operator with access to the host recovers access.
    async fn ensure_admin(&self, admin: &AdminSeed) -> Result<(), StepError> {
        let hash = sha256_hex(format!("{}.{}", admin.key_id, admin.secret_sha256).as_bytes());
        let marker_name = hash.get(..40).unwrap_or(&hash);
        let marker = ObjectKey::new(&BOOTSTRAP_KEYS, "", marker_name);
        if self.objects.get(&marker).await?.is_some() {
            return Ok(());
        }

        let user = self
            .ensure::<UserSpec, ()>(USERS, &admin.user, |user, new| {
                if new {
                    user.spec = UserSpec {
                        username: admin.user.clone(),
                        groups: vec![GROUP_ADMINS.to_owned()],
                        ..UserSpec::default()
                    };
                }
                // The key must work even if the user's identity provider does not.
                user.spec.suspended_by.clear();
            })
            .await?;

        self.ensure::<AccessKeySpec, ()>(ACCESS_KEYS, &admin.key_id, |key, new| {
            if new {
                "first administrator".clone_into(&mut key.spec.display_name);
            }
            key.spec.user.clone_from(&admin.user);
            key.spec.binding = Some(KeyBinding {
                owner_uid: user.metadata.uid.clone(),
                uncapped: true,
                ..KeyBinding::default()
            });
            key.spec.secret_sha256.clone_from(&admin.secret_sha256);
        })
        .await?;

        self.ensure::<(), ()>(BOOTSTRAP_KEYS, marker_name, |_, _| {}).await?;
        Ok(())
    }

    async fn ensure_cluster(&self, seed: &ClusterSeed) -> Result<(), StepError> {
        self.ensure_region(&seed.region).await?;
        self.ensure::<ClusterSpec, ClusterStatus>(CLUSTERS, &seed.name, |cluster, new| {
            if new {
                cluster.spec.network_peer = true;
                cluster.spec.region.clone_from(&seed.region);
            }
        })
        .await?;
        let Some(token) = &seed.token else { return Ok(()) };
        self.ensure::<EnrolmentTokenSpec, ()>(ENROLMENT_TOKENS, &token.id, |object, new| {
            if new {
                object.spec = EnrolmentTokenSpec {
                    cluster: seed.name.clone(),
                    secret_sha256: token.secret_sha256.clone(),
                    expires: token.expires,
                    used_by_key_sha256: None,
                };
            }
        })
        .await?;
        Ok(())
    }

    /// Creates or updates an object so that it is as `mutate` sets it. The second argument of `mutate` is true for a
    /// new object.
    async fn ensure<Spec: Default, Stat: Default>(
        &self,
        kind: KindName,
        name: &str,
        mutate: impl Fn(&mut Object<Spec, Stat>, bool) + Send + Sync,
    ) -> Result<Object<Spec, Stat>, StepError>
    where
        Object<Spec, Stat>: Serialize + DeserializeOwned + Clone + PartialEq + Send + Sync,
    {
        let api = self.objects.api_of::<Object<Spec, Stat>>(&kind);
        retry_on_conflict(|| async {
            let Some(mut stored) = api.get_opt(name).await? else {
                let mut new = Object::new(&kind, "", name, Spec::default()).created(self.rng.uuid(), self.clock.wall());
                mutate(&mut new, true);
                self.objects.commit(vec![Op::put(api.key(name), &new, None)?]).await?;
                return Ok(new);
            };

            let before = stored.object.clone();
            mutate(&mut stored.object, false);
            if stored.object != before {
                stored.metadata.generation += 1;
                self.objects.commit(vec![stored.update()?]).await?;
            }
            Ok(stored.object)
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{START, objects};
    use hanse_api::access::{AccessKey, Project, User};
    use hanse_api::fleet::{Cluster, Server};
    use hanse_base::clock::testing::ManualClock;
    use hanse_base::rng::SeededRng;
    use hanse_controller::ObjectRef;

    fn seed() -> Seed {
        Seed {
            server: "eu-1".into(),
            server_spec: ServerSpec {
                id: 1,
                region: "eu".into(),
                raft: "127.0.1.1:8444".into(),
                ..Default::default()
            },
            admin: Some(AdminSeed {
                user: "admin".into(),
                key_id: "k1".into(),
                secret_sha256: "aa".into(),
            }),
            kubernetes_versions: true,
            backup_schedule: true,
            clusters: vec![ClusterSeed {
                name: "eu".into(),
                region: "eu".into(),
                token: Some(TokenSeed {
                    id: "t1".into(),
                    secret_sha256: "bb".into(),
                    expires: START,
                }),
            }],
        }
    }

    async fn read<T: DeserializeOwned>(objects: &Objects, kind: KindName, name: &str) -> T {
        let stored = objects
            .get(&ObjectRef::cluster_scoped(name).key(kind))
            .await
            .unwrap()
            .unwrap();
        serde_json::from_slice(&stored.value).unwrap()
    }

    #[tokio::test]
    async fn second_run_writes_only_changed_addresses() {
        let objects = objects();
        let clock = ManualClock::new(START);
        let rng = SeededRng::new(1);
        let run = |seed: Seed| {
            let objects = &objects;
            let clock = &clock;
            let rng = &rng;
            async move { bootstrap(objects, clock, rng, &seed).await.unwrap() }
        };

        run(seed()).await;
        let user: User = read(&objects, USERS, "admin").await;
        assert_eq!(user.spec.groups, [GROUP_ADMINS]);
        let key: AccessKey = read(&objects, ACCESS_KEYS, "k1").await;
        assert_eq!(
            (key.spec.user.as_str(), key.spec.secret_sha256.as_str()),
            ("admin", "aa")
        );

        let project: Project = read(&objects, PROJECTS, DEFAULT_PROJECT).await;
        assert!(project.spec.allows_cluster("anything"));
        let cluster: Cluster = read(&objects, CLUSTERS, "eu").await;
        assert_eq!(cluster.spec.region, "eu");

        let revision = objects.store().revision();
        run(seed()).await;
        assert_eq!(objects.store().revision(), revision);

        let mut moved = seed();
        moved.server_spec.raft = "127.0.1.9:8444".into();
        run(moved).await;
        let server: Server = read(&objects, SERVERS, "eu-1").await;
        assert_eq!(
            (server.spec.raft.as_str(), server.metadata.generation),
            ("127.0.1.9:8444", 2)
        );
        assert_eq!(objects.store().revision(), revision + 1);
    }

    #[tokio::test]
    async fn backups_that_were_switched_off_stay_off() {
        let objects = objects();
        let clock = ManualClock::new(START);
        let rng = SeededRng::new(1);
        let schedules = objects.api::<hanse_api::fleet::backup_schedule::BackupSchedule>();

        bootstrap(&objects, &clock, &rng, &seed()).await.unwrap();
        let schedule = schedules.get(BACKUP_SCHEDULE_NAME).await.unwrap();
        objects.commit(vec![schedule.delete()]).await.unwrap();

        bootstrap(&objects, &clock, &rng, &seed()).await.unwrap();
        assert!(schedules.get_opt(BACKUP_SCHEDULE_NAME).await.unwrap().is_none());
    }

    #[tokio::test]
    async fn default_project_is_not_recreated_while_it_can_be_restored() {
        let objects = objects();
        let clock = ManualClock::new(START);
        let rng = SeededRng::new(1);
        let name = ObjectRef::cluster_scoped(DEFAULT_PROJECT);
        let key = name.key(DELETED_PROJECTS);
        let value = "{}".into();
        objects.commit(vec![Op::Create { key, value }]).await.unwrap();
        bootstrap(&objects, &clock, &rng, &seed()).await.unwrap();
        assert!(objects.get(&name.key(PROJECTS)).await.unwrap().is_none());
    }

    #[tokio::test]
    async fn user_changes_are_preserved() {
        let objects = objects();
        let clock = ManualClock::new(START);
        let rng = SeededRng::new(1);
        bootstrap(&objects, &clock, &rng, &seed()).await.unwrap();
        let key = ObjectRef::cluster_scoped(DEFAULT_PROJECT).key(PROJECTS);
        let stored = objects.get(&key).await.unwrap().unwrap();
        let mut project: Project = serde_json::from_slice(&stored.value).unwrap();
        project.spec.allowed_clusters = vec![AllowedCluster { name: "eu".into() }];
        let put = Op::put(key, &project, Some(stored.revision)).unwrap();
        let key = ObjectKey::new(&KUBERNETES_VERSIONS, "", INITIAL_VERSIONS[0].0);
        let expected = objects.get(&key).await.unwrap().unwrap().revision;
        objects
            .commit(vec![
                put,
                Op::Delete {
                    key: key.clone(),
                    expected,
                },
            ])
            .await
            .unwrap();
        bootstrap(&objects, &clock, &rng, &seed()).await.unwrap();
        assert_eq!(objects.get(&key).await.unwrap(), None);
        let project: Project = read(&objects, PROJECTS, DEFAULT_PROJECT).await;
        assert!(!project.spec.allows_cluster("us"));
    }

    #[tokio::test]
    async fn revoked_admin_key_is_not_recreated_but_a_new_one_is_created() {
        let objects = objects();
        let clock = ManualClock::new(START);
        let rng = SeededRng::new(1);
        bootstrap(&objects, &clock, &rng, &seed()).await.unwrap();
        let key = ObjectRef::cluster_scoped("k1").key(ACCESS_KEYS);
        let expected = objects.get(&key).await.unwrap().unwrap().revision;
        let revoke = Op::Delete {
            key: key.clone(),
            expected,
        };
        objects.commit(vec![revoke]).await.unwrap();
        bootstrap(&objects, &clock, &rng, &seed()).await.unwrap();
        assert_eq!(objects.get(&key).await.unwrap(), None);
        let mut other = seed();
        other.admin = Some(AdminSeed {
            user: "admin".into(),
            key_id: "k2".into(),
            secret_sha256: "cc".into(),
        });
        bootstrap(&objects, &clock, &rng, &other).await.unwrap();
        let created: AccessKey = read(&objects, ACCESS_KEYS, "k2").await;
        assert_eq!(created.spec.secret_sha256, "cc");
    }

    #[tokio::test]
    async fn concurrent_bootstraps_succeed() {
        let objects = objects();
        let clock = ManualClock::new(START);
        let rngs: Vec<SeededRng> = (0..3).map(SeededRng::new).collect();
        let seed = seed();
        let all = rngs.iter().map(|rng| bootstrap(&objects, &clock, rng, &seed));
        for done in futures::future::join_all(all).await {
            done.unwrap();
        }
    }
}
