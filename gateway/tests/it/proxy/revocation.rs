//! Tests that access to a tenant cluster ends when it is revoked, whatever the credential and the path.

use super::host_names::{FORMER_HOST, Named, at_host_name, client_certificate};
use super::tenant_authority::{ACCOUNT, token};
use super::upgrades::{EXEC, WEBSOCKET, granted};
use crate::access::grantors::{TENANT, set_members};
use crate::access::oidc_fixture::{SECRET, settings};
use crate::access::oidc_hostile::{self, Issuer};
use crate::fixture::{API, Client, DEMO, Fixture, soon};
use bytes::Bytes;
use futures::future::join_all;
use hanse_api::Timestamp;
use hanse_api::access::GROUP_ADMINS;
use hanse_api::access::holders::IssuedCredentials;
use hanse_api::fleet::intent::TenantPki;
use hanse_api::kinds::{
    AGENT_KEYS, CLUSTER_ROLE_TEMPLATES, CLUSTERS, IDENTITIES, KindName, REVOKED_KEYS, TEAMS, USERS,
};
use hanse_api::tenants::{NodeKind, VirtualClusterInstance};
use hanse_auth::authn::id_token::identity_name;
use hanse_base::clock::{Clock as _, SystemClock};
use hanse_gateway::{Oidc, OidcFiles};
use hanse_state::objects::Page;
use hanse_testkit::eventually;
use hanse_tunnel::{TunnelError, TunnelIo, UpgradeOutcome, full_body};
use http::Response;
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Incoming;
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

const PROJECT: &str = "/kubernetes/management/apis/management.loft.sh/v1/projects/default";
const BOB: &str = "/kubernetes/management/apis/management.loft.sh/v1/users/bob";
const BOBS_KEY: &str = "/kubernetes/management/apis/storage.loft.sh/v1/accesskeys/bob";
const REMOVED_SERVERS: &str = "/kubernetes/management/apis/hanse.dev/v1/servers/removed";
const TEAM: &str = "/kubernetes/management/apis/management.loft.sh/v1/teams/ops";
const PODS: &str = "/api/v1/namespaces/a/pods";
const NEW_TOKEN: &str = "/api/v1/namespaces/a/serviceaccounts/ci/token";

/// A change that an administrator makes.
enum Step {
    /// Stores a cluster-scoped object with this `spec`.
    Store(KindName, &'static str, Value),
    /// Merges this into the `spec` of the object at the path.
    Patch(&'static str, Value),
    Delete(&'static str),
    /// Sends this `spec` to the subresource at the path.
    Post(String, Value),
    /// Deletes the links to the accounts at the identity provider.
    Unlink,
}

impl Step {
    async fn run(&self, fixture: &Fixture) {
        let admin = fixture.admin();
        let response = match self {
            Self::Store(kind, name, spec) => return fixture.put(kind, "", name, spec.clone()).await,
            Self::Patch(path, spec) => admin.merge(path, &json!({ "spec": spec })).await,
            Self::Delete(path) => admin.delete(path).await,
            Self::Post(path, spec) => admin.post(path, &json!({ "spec": spec })).await,
            Self::Unlink => {
                let links = fixture.objects.list(&IDENTITIES, None, Page::default()).await.unwrap();
                for link in links.items {
                    fixture.remove(&IDENTITIES, "", &link.name).await;
                }
                return;
            }
        };
        response.ok();
    }
}

/// What a loss does to the credentials that Hanse has issued to Bob.
#[derive(Clone, Copy, PartialEq)]
enum OwnCredentials {
    Rejected,
    /// They work with a weaker role, so only the open streams end.
    Weakened,
    /// Only these kinds are rejected.
    Only(&'static [&'static str]),
    Unaffected,
}

impl OwnCredentials {
    fn rejects(self, credential: &str) -> bool {
        match self {
            Self::Rejected => true,
            Self::Only(kinds) => kinds.iter().any(|kind| credential.starts_with(*kind)),
            Self::Weakened | Self::Unaffected => false,
        }
    }
}

/// What a loss does to the credentials that the tenant cluster has issued.
#[derive(Clone, Copy, PartialEq)]
enum TenantCredentials {
    CutOff,
    /// The gateway no longer trusts the keys that have signed them.
    Distrusted,
    Unaffected,
}

/// A way for Bob to have access, and to lose it.
struct Loss {
    name: &'static str,
    grant: Vec<Step>,
    revoke: Step,
    own: OwnCredentials,
    issued: TenantCredentials,
}

fn member(kind: &str, name: &str, role: &str) -> Step {
    let role = format!("loft-management-project-{role}");
    Step::Patch(
        PROJECT,
        json!({ "members": [{ "kind": kind, "name": name, "clusterRole": role }] }),
    )
}

fn as_member() -> Vec<Step> {
    let enabled = json!({ "disabled": false, "suspendedBy": "" });
    vec![Step::Patch(BOB, enabled), member("User", "bob", "admin")]
}

/// Returns the ways in which Bob loses rights.
fn losses_of_rights() -> Vec<Loss> {
    use Step::{Delete, Patch, Store};

    let in_team = |spec| vec![Store(TEAMS, "ops", spec), member("Team", "ops", "admin")];
    let bob_with = |field: &str, value: Value| Store(USERS, "bob", json!({ "username": "bob", field: value }));
    let shared = |role: &str| {
        Patch(
            TENANT,
            json!({ "extraAccessRules": [{ "users": ["bob"], "clusterRole": role }] }),
        )
    };
    let owned_by = |user: &str| Patch(TENANT, json!({ "owner": { "user": user } }));
    let role_with = |verb: &str| {
        let rule = json!({ "apiGroups": ["*"], "resources": ["*"], "verbs": [verb] });
        Store(
            CLUSTER_ROLE_TEMPLATES,
            "operator",
            json!({ "management": true, "clusterRoleTemplate": { "rules": [rule] } }),
        )
    };
    let loss = |name, grant, revoke| Loss {
        name,
        grant,
        revoke,
        own: OwnCredentials::Rejected,
        issued: TenantCredentials::CutOff,
    };

    vec![
        loss("user deleted", as_member(), Delete(BOB)),
        loss("user locked", as_member(), Patch(BOB, json!({ "disabled": true }))),
        loss(
            "suspended by the identity provider",
            as_member(),
            bob_with("suspendedBy", json!("https://idp.example")),
        ),
        loss(
            "removed from the project",
            as_member(),
            Patch(PROJECT, json!({ "members": [] })),
        ),
        loss("project role lowered", as_member(), member("User", "bob", "viewer")),
        loss(
            "removed from the team",
            in_team(json!({ "users": ["bob"] })),
            Patch(TEAM, json!({ "users": [] })),
        ),
        loss("team deleted", in_team(json!({ "users": ["bob"] })), Delete(TEAM)),
        loss(
            "team removed from the project",
            in_team(json!({ "users": ["bob"] })),
            Patch(PROJECT, json!({ "members": [] })),
        ),
        loss(
            "member of a team locked",
            in_team(json!({ "users": ["bob"] })),
            Patch(BOB, json!({ "disabled": true })),
        ),
        loss(
            "removed from the group",
            in_team(json!({ "groups": ["devs"] })),
            Patch(BOB, json!({ "groups": [] })),
        ),
        loss(
            "share removed",
            vec![shared("edit")],
            Patch(TENANT, json!({ "extraAccessRules": [] })),
        ),
        loss(
            "removed from the access list",
            vec![Patch(
                TENANT,
                json!({ "access": [{ "users": ["bob"], "verbs": ["use"] }] }),
            )],
            Patch(TENANT, json!({ "access": [] })),
        ),
        loss(
            "ownership transferred",
            vec![member("User", "bob", "user"), owned_by("bob")],
            owned_by("admin"),
        ),
        loss(
            "no longer a global administrator",
            vec![bob_with("groups", json!([GROUP_ADMINS]))],
            bob_with("groups", json!([])),
        ),
        loss(
            "management role narrowed",
            vec![
                role_with("*"),
                bob_with("clusterRoles", json!([{ "name": "operator" }])),
            ],
            role_with("get"),
        ),
        Loss {
            own: OwnCredentials::Weakened,
            ..loss(
                "role in the tenant cluster lowered",
                vec![shared("admin")],
                shared("view"),
            )
        },
    ]
}

/// Returns the ways in which credentials end without a loss of rights.
fn losses_of_credentials() -> Vec<Loss> {
    use Step::{Delete, Patch, Post, Store, Unlink};

    let own = |name, revoke, kinds: &'static [&'static str]| Loss {
        name,
        grant: as_member(),
        revoke,
        own: OwnCredentials::Only(kinds),
        issued: TenantCredentials::Unaffected,
    };
    let compromise = |name, grant: Vec<Step>, revoke| Loss {
        name,
        grant: as_member().into_iter().chain(grant).collect(),
        revoke,
        own: OwnCredentials::Unaffected,
        issued: TenantCredentials::Distrusted,
    };
    let from_key = &["access key", "scoped access key", "scoped token", "browser session"];

    vec![
        own("key deleted", Delete(BOBS_KEY), from_key),
        own("key disabled", Patch(BOBS_KEY, json!({ "disabled": true })), from_key),
        own(
            "signed out",
            Post(format!("{BOB}/signout"), json!({})),
            &["browser session"],
        ),
        own("account unlinked", Unlink, &["ID token"]),
        Loss {
            name: "revoked on request",
            grant: as_member(),
            revoke: Post(format!("{TENANT}/revokecredentials"), json!({})),
            own: OwnCredentials::Unaffected,
            issued: TenantCredentials::CutOff,
        },
        compromise(
            "keys reported as compromised",
            Vec::new(),
            Post(format!("{TENANT}/rotatecredentials"), json!({ "compromised": true })),
        ),
        compromise(
            "agent of a former host revoked",
            vec![
                Store(CLUSTERS, FORMER_HOST, json!({})),
                Store(AGENT_KEYS, FORMER_HOST, json!({ "keySha256": "stolen" })),
            ],
            Post(format!("{API}/clusters/{FORMER_HOST}/agentrevocation"), json!({})),
        ),
        compromise(
            "removed server reported as compromised",
            vec![Store(REVOKED_KEYS, "us-1", json!({ "server": "us-1", "id": 2 }))],
            Post(format!("{REMOVED_SERVERS}/compromise"), json!({})),
        ),
    ]
}

/// A gateway, and a tenant cluster that accepts every request and keeps its streams open.
struct Scene {
    fixture: Fixture,
    pki: TenantPki,
    identity_provider: Arc<Issuer>,
}

impl Scene {
    async fn start() -> Self {
        let identity_provider = Issuer::start().await;
        let provider = settings("corp", &identity_provider.url, &json!({ "api_audiences": ["kubectl"] }));
        let files = OidcFiles {
            client_secret: Some(SECRET.to_owned()),
            ca: Some(identity_provider.ca.clone()),
        };
        let named = Named::with(|deps| {
            let providers = vec![(provider, files)];
            let session = Duration::from_secs(3600);
            let oidc = Oidc::new(
                providers,
                deps.sealer.clone(),
                "https://gateway.example",
                session,
                &deps.clock,
            );
            deps.oidc = Some(Arc::new(oidc.unwrap()));
        });
        let Named { fixture, pki, .. } = named.await;

        let tenants = fixture.objects.api::<VirtualClusterInstance>().within("p-default");
        let mut tenant = tenants.get("demo").await.unwrap();
        tenant.status.nodes = Some(NodeKind::Shared);
        fixture.objects.commit(vec![tenant.update().unwrap()]).await.unwrap();
        // Without an owner, a share would admit only members of the project.
        let owner = Step::Patch(TENANT, json!({ "owner": { "user": "admin" } }));
        owner.run(&fixture).await;

        fixture.agent.respond(|head, _| {
            if !matches!(head.path_and_query.query(), Some("watch=1" | "follow=true")) {
                return Response::new(full_body("{}"));
            }
            let silence = futures::stream::pending::<Result<Frame<Bytes>, TunnelError>>();
            Response::new(BodyExt::boxed_unsync(StreamBody::new(silence)))
        });
        let shells = Mutex::new(Vec::new());
        fixture.agent.on_upgrade(move |head| {
            let is_websocket = head.headers["upgrade"] == "websocket";
            let (ours, theirs) = tokio::io::duplex(1024);
            shells.lock().push(theirs);
            UpgradeOutcome::Switched {
                response: granted(if is_websocket { "websocket" } else { "SPDY/3.1" }),
                io: TunnelIo::new(ours),
            }
        });
        Self {
            fixture,
            pki,
            identity_provider,
        }
    }

    fn client_with(&self, claims: &Value) -> Client {
        let key = &self.pki.service_account;
        self.fixture.client(Some(token(key, key, claims)))
    }

    fn token_of(&self, time: Timestamp) -> Client {
        self.client_with(&json!({ "sub": ACCOUNT, "iat": time.as_millis() / 1000 }))
    }

    fn certificate_of(&self, time: Timestamp) -> Client {
        Client {
            certificate: Some(client_certificate(&self.pki, "robot", &[], time)),
            ..at_host_name(&self.fixture.client(None))
        }
    }

    /// Returns each of `credentials` twice: for the gateway's path, and for the host name.
    fn at_both_addresses(&self, credentials: Vec<(&str, Client)>) -> Vec<(String, Client)> {
        let mut both = Vec::new();
        for (kind, client) in credentials {
            both.push((format!("{kind} at the host name"), at_host_name(&client)));
            both.push((kind.to_owned(), client));
        }
        both
    }

    /// Links Bob to an account at the identity provider, and returns an ID token for it.
    async fn id_token(&self) -> String {
        let issuer = &self.identity_provider;
        let name = identity_name(&issuer.url, "bob-1");
        let link = json!({ "issuer": issuer.url, "subject": "bob-1", "user": "bob" });
        self.fixture.put(&IDENTITIES, "", &name, link).await;

        let claims = oidc_hostile::claims(issuer, "", &json!({ "sub": "bob-1", "aud": "kubectl", "nonce": null }));
        issuer.sign(&oidc_hostile::valid_header(), &claims)
    }

    /// Returns a browser that is signed in with the key of Bob. Its cookie does not count at the host name.
    async fn browser(&self) -> Client {
        let anonymous = self.fixture.client(None);
        let request = json!({ "accessKey": self.fixture.bob().token });
        let response = anonymous.post("/auth/session", &request).await;
        response.ok();

        let header = response.headers["set-cookie"].to_str().unwrap();
        let cookie = header.split(';').next().map(str::to_owned);
        Client { cookie, ..anonymous }
    }

    /// Returns each kind of token that Bob can have.
    async fn own_credentials(&self) -> Vec<(&'static str, Client)> {
        let scope = json!({ "virtualClusters": [{ "project": "default", "virtualCluster": "demo" }] });
        let path = "/kubernetes/management/apis/hanse.dev/v1/scopedtokens";
        let scoped = self
            .fixture
            .bob()
            .post(path, &json!({ "spec": { "scope": scope } }))
            .await
            .ok();
        let client = |text: &Value| self.fixture.client(Some(text.as_str().unwrap().to_owned()));

        let request = json!({ "metadata": { "name": "ci" }, "spec": { "user": "bob", "scope": scope } });
        let derived = self
            .fixture
            .bob()
            .post(&format!("{API}/ownedaccesskeys"), &request)
            .await
            .ok();
        let mut credentials = vec![
            ("access key", self.fixture.bob()),
            ("ID token", self.fixture.client(Some(self.id_token().await))),
            ("scoped access key", client(&derived["spec"]["key"])),
            ("scoped token", client(&scoped["status"]["token"])),
        ];

        if self.fixture.admin().get(TEAM).await.code == 200 {
            let request = json!({ "metadata": { "name": "of-ops" }, "spec": { "team": "ops" } });
            let bob = self.fixture.bob();
            let key = bob.post(&format!("{API}/ownedaccesskeys"), &request).await.ok();
            credentials.push(("team key", client(&key["spec"]["key"])));
        }
        credentials
    }

    /// Returns each kind of credential that the tenant cluster issues.
    fn issued_credentials(&self) -> Vec<(&'static str, Client)> {
        let now = now();
        let of_pod =
            json!({ "sub": ACCOUNT, "iat": now.as_millis() / 1000, "kubernetes.io": { "node": { "name": "a" } } });
        vec![
            ("requested token", self.token_of(now)),
            ("token of a pod", self.client_with(&of_pod)),
            ("token in a Secret", self.client_with(&json!({ "sub": ACCOUNT }))),
        ]
    }

    async fn status(&self) -> IssuedCredentials {
        let tenants = self.fixture.objects.api::<VirtualClusterInstance>().within("p-default");
        *tenants.get("demo").await.unwrap().object.status.issued_credentials
    }

    async fn wait_for_cut_off(&self) -> Timestamp {
        eventually("the cut-off", async || self.status().await.not_before.is_some())
            .await
            .unwrap();
        self.status().await.not_before.unwrap()
    }
}

fn now() -> Timestamp {
    SystemClock::new().wall()
}

/// Returns the path at which `client` finds the API server.
fn root(client: &Client) -> &'static str {
    if client.server_name.is_some() { "" } else { DEMO }
}

/// A kind of request to a tenant cluster.
struct Path {
    name: &'static str,
    method: &'static str,
    uri: &'static str,
    headers: &'static [(&'static str, &'static str)],
    is_stream: bool,
}

const PATHS: [Path; 6] = [
    Path {
        name: "read",
        method: "GET",
        uri: PODS,
        headers: &[],
        is_stream: false,
    },
    Path {
        name: "request for a token",
        method: "POST",
        uri: NEW_TOKEN,
        headers: &[],
        is_stream: false,
    },
    Path {
        name: "watch",
        method: "GET",
        uri: "/api/v1/namespaces/a/pods?watch=1",
        headers: &[],
        is_stream: true,
    },
    Path {
        name: "log",
        method: "GET",
        uri: "/api/v1/namespaces/a/pods/p/log?follow=true",
        headers: &[],
        is_stream: true,
    },
    Path {
        name: "exec by WebSocket",
        method: "GET",
        uri: EXEC,
        headers: &WEBSOCKET,
        is_stream: true,
    },
    Path {
        name: "port-forward by SPDY",
        method: "POST",
        uri: "/api/v1/namespaces/a/pods/p/portforward",
        headers: &[("connection", "Upgrade"), ("upgrade", "SPDY/3.1")],
        is_stream: true,
    },
];
/// The status codes of [`PATHS`] for a valid credential.
const ACCEPTED: [u16; 6] = [200, 200, 200, 200, 101, 101];

impl Path {
    async fn open(&self, client: &Client) -> Response<Incoming> {
        let uri = format!("{}{}", root(client), self.uri);
        client.open(client.request(self.method, &uri, self.headers, "")).await
    }
}

/// An open stream, on which the tenant cluster sends nothing.
enum Stream {
    Body(Incoming),
    Upgraded(TokioIo<Upgraded>),
}

impl Stream {
    /// Opens each kind of stream, and returns them with the names of their paths.
    async fn open_all(client: &Client) -> Vec<(String, Self)> {
        let address = if client.server_name.is_some() {
            "host name"
        } else {
            "gateway's path"
        };

        let mut streams = Vec::new();
        for path in PATHS.iter().filter(|path| path.is_stream) {
            let response = path.open(client).await;
            let stream = if response.status() == 101 {
                Self::Upgraded(TokioIo::new(hyper::upgrade::on(response).await.unwrap()))
            } else {
                assert_eq!(response.status(), 200, "{}", path.name);
                Self::Body(response.into_body())
            };
            streams.push((format!("open {} at the {address} ends", path.name), stream));
        }
        streams
    }

    async fn wait_for_end(self) {
        match self {
            Self::Body(mut body) => assert!(!matches!(soon(body.frame()).await, Some(Ok(_)))),
            Self::Upgraded(mut io) => assert!(!matches!(soon(io.read(&mut [0])).await, Ok(1))),
        }
    }
}

/// Returns the status codes of [`PATHS`].
async fn try_every_path(client: &Client) -> Vec<u16> {
    let mut codes = Vec::new();
    for path in &PATHS {
        codes.push(path.open(client).await.status().as_u16());
    }
    codes
}

/// The longest time from the sending of a revocation to each of its effects, and the loss that took it.
#[derive(Default)]
struct Delays(BTreeMap<String, (Duration, &'static str)>);

impl Delays {
    /// Carries out `loss`, and waits for the end of `streams`.
    async fn measure(&mut self, fixture: &Fixture, loss: &Loss, streams: Vec<(String, Stream)>) {
        let sent = Instant::now();
        loss.revoke.run(fixture).await;
        let mut effects = vec![("the revocation is acknowledged".to_owned(), sent.elapsed())];

        let ends = streams.into_iter().map(|(effect, stream)| async move {
            stream.wait_for_end().await;
            (effect, sent.elapsed())
        });
        effects.extend(join_all(ends).await);
        // The test sends the next requests now, and requires their rejection without a retry.
        effects.push(("new requests are rejected on every path".to_owned(), sent.elapsed()));

        for (effect, delay) in effects {
            let longest = self.0.entry(effect).or_default();
            *longest = (delay, loss.name).max(*longest);
        }
    }

    fn print(&self) {
        for (effect, (delay, way)) in &self.0 {
            println!("{effect} after at most {} ms ({way})", delay.as_millis());
        }
    }
}

#[tokio::test]
async fn every_credential_ends_on_every_path_with_every_loss_of_access() {
    let mut delays = Delays::default();
    for loss in losses_of_rights().into_iter().chain(losses_of_credentials()) {
        let way = loss.name;
        println!("{way}");
        let scene = Scene::start().await;
        let fixture = &scene.fixture;
        for step in &loss.grant {
            step.run(fixture).await;
        }
        fixture.bob().wait_for_code(&format!("{DEMO}{PODS}"), 200).await;

        let mut own = scene.at_both_addresses(scene.own_credentials().await);
        own.push(("browser session".to_owned(), scene.browser().await));
        let mut issued = scene.at_both_addresses(scene.issued_credentials());
        issued.push(("client certificate".to_owned(), scene.certificate_of(now())));

        let mut ending = Vec::new();
        for (kind, client) in &issued {
            assert_eq!(try_every_path(client).await, ACCEPTED, "{way}: {kind}");
            if loss.issued != TenantCredentials::Unaffected {
                ending.extend(Stream::open_all(client).await);
            }
        }
        for (kind, client) in &own {
            assert_eq!(try_every_path(client).await, ACCEPTED, "{way}: {kind}");
            if loss.own.rejects(kind) || loss.own == OwnCredentials::Weakened {
                ending.extend(Stream::open_all(client).await);
            }
        }

        delays.measure(fixture, &loss, ending).await;
        for (kind, client) in &issued {
            let is_valid = loss.issued == TenantCredentials::Unaffected;
            let expected = if is_valid { ACCEPTED } else { [401; 6] };
            assert_eq!(try_every_path(client).await, expected, "{way}: {kind}");
        }
        for (kind, client) in &own {
            if loss.own.rejects(kind) {
                let codes = try_every_path(client).await;
                assert!(
                    codes.iter().all(|code| matches!(code, 401 | 403)),
                    "{way}: {kind}: {codes:?}"
                );
            } else {
                let response = client.get(&format!("{}{PODS}", root(client))).await;
                assert_eq!(response.code, 200, "{way}: {kind}");
            }
        }
        if loss.issued != TenantCredentials::CutOff {
            continue;
        }

        // Access that returns revives nothing.
        if !matches!(loss.revoke, Step::Delete(_)) {
            for step in &loss.grant {
                step.run(fixture).await;
            }
        }
        for (kind, client) in &issued {
            let status = client.get(&format!("{}{PODS}", root(client))).await.fails(401);
            assert!(
                status["message"].to_string().contains("kubectl create token"),
                "{way}: {kind}"
            );
        }

        let cut_off = scene.wait_for_cut_off().await;
        for client in [scene.token_of(cut_off), scene.certificate_of(cut_off)] {
            assert_eq!(client.get(&format!("{}{PODS}", root(&client))).await.code, 200, "{way}");
        }
    }
    delays.print();
}

#[tokio::test]
async fn only_users_who_could_have_obtained_a_credential_cause_a_cut_off() {
    let objects = "apiVersion: v1\nkind: ConfigMap\nmetadata:\n  name: a\n";
    let definition = json!({ "spec": { "template": { "objects": objects } } }).to_string();
    let reviews = "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews";
    for (method, path, is_holder) in [
        ("GET", format!("{DEMO}{PODS}"), false),
        ("POST", format!("{DEMO}{reviews}"), false),
        ("GET", format!("{DEMO}/api/v1/secrets"), true),
        ("GET", format!("{DEMO}{PODS}/p/proxy/"), true),
        ("PATCH", format!("{DEMO}{PODS}/p"), true),
        ("PATCH", TENANT.to_owned(), true),
    ] {
        let scene = Scene::start().await;
        set_members(&scene.fixture, &[("bob", "admin")]).await;
        let bob = scene.fixture.bob();
        let body = if method == "GET" { "" } else { definition.as_str() };
        let headers = [("content-type", "application/merge-patch+json")];
        bob.send(bob.request(method, &path, &headers, body.to_owned()))
            .await
            .ok();

        set_members(&scene.fixture, &[]).await;
        let response = scene.token_of(now()).get(&format!("{DEMO}{PODS}")).await;
        assert_eq!(response.code == 401, is_holder, "{method} {path}");
    }
}

#[tokio::test]
async fn impersonation_by_an_administrator_of_the_tenant_cluster_reveals_no_user() {
    let scene = Scene::start().await;
    scene.fixture.user("stranger", &[]).await;
    set_members(&scene.fixture, &[("bob", "admin")]).await;

    let bob = scene.fixture.bob();
    let headers = [("impersonate-user", "stranger")];
    let request = bob.request("GET", &format!("{DEMO}/api/v1/secrets"), &headers, "");
    bob.send(request).await.ok();

    let holders = scene.status().await.holders;
    assert_eq!(
        Vec::from_iter(holders.iter().map(|holder| holder.subject.name())),
        ["bob"]
    );
}

#[tokio::test]
async fn loss_is_stored_although_no_token_is_used() {
    let scene = Scene::start().await;
    let fixture = &scene.fixture;
    fixture.put(&TEAMS, "", "ops", json!({ "users": ["bob"] })).await;
    let team = json!({ "kind": "Team", "name": "ops", "clusterRole": "loft-management-project-admin" });
    Step::Patch(PROJECT, json!({ "members": [team] })).run(fixture).await;
    fixture.bob().wait_for_code(&format!("{DEMO}{PODS}"), 200).await;

    // The team keeps its access, but Bob has had its key.
    let request = json!({ "metadata": { "name": "ci" }, "spec": { "team": "ops" } });
    let key = fixture
        .bob()
        .post(&format!("{API}/ownedaccesskeys"), &request)
        .await
        .ok();
    let as_team = fixture.client(key["spec"]["key"].as_str().map(str::to_owned));
    as_team.post(&format!("{DEMO}{NEW_TOKEN}"), &json!({})).await.ok();
    Step::Patch(TEAM, json!({ "users": [] })).run(fixture).await;

    scene.wait_for_cut_off().await;
    let status = scene.status().await;
    assert_eq!(status.reason, "bob lost access");
    assert_eq!(
        Vec::from_iter(status.holders.iter().map(|holder| holder.subject.name())),
        ["ops"]
    );

    let erased = json!({ "status": { "issuedCredentials": null } });
    fixture
        .admin()
        .merge(&format!("{TENANT}/status"), &erased)
        .await
        .fails(422);
}

#[tokio::test]
async fn project_can_choose_a_warning() {
    let scene = Scene::start().await;
    let fixture = &scene.fixture;
    set_members(fixture, &[("bob", "admin")]).await;
    let warn = json!({ "onLostAccess": "Warn" });
    fixture.bob().merge(PROJECT, &json!({ "spec": warn })).await.fails(403);
    Step::Patch(PROJECT, warn).run(fixture).await;

    fixture.bob().post(&format!("{DEMO}{NEW_TOKEN}"), &json!({})).await.ok();
    set_members(fixture, &[]).await;
    let is_shown = async || scene.status().await.former_holders.contains("bob");
    eventually("the warning", is_shown).await.unwrap();
    let client = scene.token_of(now());
    client.get(&format!("{DEMO}{PODS}")).await.ok();

    Step::Patch(PROJECT, json!({ "onLostAccess": "Revoke" }))
        .run(fixture)
        .await;
    scene.wait_for_cut_off().await;
    client.get(&format!("{DEMO}{PODS}")).await.fails(401);
    assert!(scene.status().await.former_holders.is_empty());
}

#[tokio::test]
async fn token_is_withheld_if_its_caller_loses_access_before_the_response() {
    for (caller, expected) in [("user", 403), ("token", 401), ("certificate", 401)] {
        let scene = Scene::start().await;
        let fixture = &scene.fixture;
        set_members(fixture, &[("bob", "admin")]).await;
        fixture.bob().get(&format!("{DEMO}/api/v1/secrets")).await.ok();

        // The client sends the head of its request, and holds back the body.
        let client = match caller {
            "user" => fixture.bob(),
            "token" => scene.token_of(now()),
            _ => scene.certificate_of(now()),
        };
        let authorization = client
            .token
            .as_ref()
            .map(|token| format!("authorization: Bearer {token}\r\n"));
        let mut connection = client.tls(b"http/1.1").await;
        let head = format!(
            "POST {}{NEW_TOKEN} HTTP/1.1\r\nhost: gateway\r\n{}expect: 100-continue\r\ncontent-length: 2\r\n\r\n",
            root(&client),
            authorization.unwrap_or_default()
        );
        connection.write_all(head.as_bytes()).await.unwrap();
        let mut interim = [0; "HTTP/1.1 100 Continue\r\n\r\n".len()];
        soon(connection.read_exact(&mut interim)).await.unwrap();
        assert!(interim.starts_with(b"HTTP/1.1 100"));

        set_members(fixture, &[]).await;
        connection.write_all(b"{}").await.unwrap();
        let mut status = [0; "HTTP/1.1 200".len()];
        soon(connection.read_exact(&mut status)).await.unwrap();
        assert_eq!(
            String::from_utf8_lossy(&status),
            format!("HTTP/1.1 {expected}"),
            "{caller}"
        );
    }
}

#[tokio::test]
async fn token_is_withheld_if_the_clock_of_its_host_is_ahead() {
    let fixture = Fixture::start().await;
    fixture.agent.respond(|_, _| {
        let response = Response::builder().header("date", "Fri, 01 Jan 2100 00:00:00 GMT");
        response.body(full_body("{}")).unwrap()
    });
    fixture
        .admin()
        .post(&format!("{DEMO}{NEW_TOKEN}"), &json!({}))
        .await
        .fails(502);
    fixture.admin().post(&format!("{DEMO}{PODS}"), &json!({})).await.ok();
}

#[tokio::test]
async fn token_is_rejected_after_its_maximum_lifetime() {
    let scene = Scene::start().await;
    let two_days_old = scene.token_of(Timestamp::from_millis(now().as_millis() - 48 * 3_600_000));
    two_days_old.get(&format!("{DEMO}{PODS}")).await.fails(401);

    // kubectl shows only the warnings of a failed discovery request.
    let discovery = two_days_old.get(&format!("{DEMO}/api")).await;
    assert!(discovery.headers["warning"].to_str().unwrap().contains("is older than"));

    let values =
        "controlPlane: {distro: {k8s: {apiServer: {extraArgs: [--service-account-max-token-expiration=72h]}}}}";
    let template = json!({ "template": { "helmRelease": { "values": values } } });
    Step::Patch(TENANT, template).run(&scene.fixture).await;
    two_days_old.get(&format!("{DEMO}{PODS}")).await.ok();
}
