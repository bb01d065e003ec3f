//! Kubeconfig entries that `connect` writes: one context through the load balancer, one per region, and one user for
//! all of them.

use super::edit::{self, Changes, Section};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

/// Name prefix of Hanse's entries. Object names cannot contain `_`, so it is an unambiguous separator.
pub(crate) const PREFIX: &str = "hanse_";
/// Name of the management API context.
pub(crate) const MANAGEMENT_CONTEXT: &str = "hanse_management";
/// Name of the context extension that records the previously current context.
const PREVIOUS_CONTEXT_EXTENSION: &str = "hanse.dev/previous-context";

/// Endpoints, TLS settings and credentials of an installation.
#[derive(Clone)]
pub(crate) struct ConnectionInfo {
    /// URL of the load balancer, as `https://host:port`.
    pub(crate) server: String,
    /// CA certificates in PEM, or `None` for the system trust store.
    pub(crate) ca: Option<String>,
    /// Skips verification of the server's certificate.
    pub(crate) insecure: bool,
    /// Contents of the user entry: a token, an access key or an exec credential plugin.
    pub(crate) credentials: Value,
    /// Name and gateway URL of each region.
    pub(crate) regions: Vec<(String, String)>,
}

/// The API that a context points to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ContextTarget {
    /// A tenant cluster.
    Tenant {
        /// Name of the project.
        project: String,
        /// Name of the tenant cluster.
        name: String,
    },
    /// A space.
    Space {
        /// Name of the project.
        project: String,
        /// Name of the space.
        name: String,
        /// Its namespace, which only a new context needs.
        namespace: String,
    },
    /// A connected cluster.
    Cluster {
        /// Name of the connected cluster.
        name: String,
    },
    /// The management API.
    Management,
}

impl ContextTarget {
    /// Returns the tenant cluster or connected cluster that a command's arguments select, if any.
    pub(crate) fn from_args(project: &str, tenant: Option<&str>, cluster: Option<&str>) -> Option<Self> {
        match (tenant, cluster) {
            (Some(name), _) => Some(Self::Tenant {
                project: project.to_owned(),
                name: name.to_owned(),
            }),
            (None, Some(name)) => Some(Self::Cluster { name: name.to_owned() }),
            (None, None) => None,
        }
    }

    /// Returns the name of the context that uses the load balancer.
    pub(crate) fn context(&self) -> String {
        match self {
            Self::Tenant { project, name } => format!("{PREFIX}{name}_{project}"),
            Self::Space { project, name, .. } => format!("{PREFIX}space.{name}_{project}"),
            Self::Cluster { name } => format!("{PREFIX}_{name}"),
            Self::Management => MANAGEMENT_CONTEXT.to_owned(),
        }
    }

    /// Returns the name of the context that uses the gateway of `region`.
    pub(crate) fn region_context(&self, region: &str) -> String {
        format!("{}_{region}", self.context())
    }

    /// Returns the URL path of the target on a gateway.
    pub(crate) fn path(&self) -> String {
        match self {
            Self::Tenant { project, name } => format!("/kubernetes/project/{project}/virtualcluster/{name}"),
            Self::Space { project, name, .. } => format!("/kubernetes/project/{project}/space/{name}"),
            Self::Cluster { name } => format!("/kubernetes/cluster/{name}"),
            Self::Management => "/kubernetes/management".to_owned(),
        }
    }

    /// Returns true if `context`, whose cluster entry is `cluster`, is one of Hanse's contexts for this target.
    ///
    /// The name is not enough: `hanse_management_eu` can be the management API in region `eu`, or the tenant cluster
    /// `management` of project `eu`.
    pub(crate) fn owns(&self, context: &str, cluster: &Value) -> bool {
        let name_matches = context
            .strip_prefix(&self.context())
            .is_some_and(|rest| rest.is_empty() || rest.starts_with('_'));
        name_matches
            && cluster["server"]
                .as_str()
                .is_some_and(|url| url.ends_with(&self.path()))
    }
}

/// Returns the name of the user entry for the management API of `server`. Its clusters' entries extend that name.
pub(crate) fn user_name(server: &str) -> String {
    format!("{PREFIX}{}", server.trim_start_matches("https://"))
}

/// Returns the changes that add contexts for `target` to the existing `config`.
pub(crate) fn connect(config: &Value, access: &ConnectionInfo, target: &ContextTarget, switch: bool) -> Changes {
    let mut changes = Changes::default();
    let management_user = user_name(&access.server);
    let user = match target {
        ContextTarget::Tenant { project, name } => format!("{management_user}/{project}/{name}"),
        ContextTarget::Space { project, name, .. } => format!("{management_user}/{project}/space/{name}"),
        ContextTarget::Cluster { name } => format!("{management_user}/{name}"),
        ContextTarget::Management => management_user,
    };
    changes
        .set
        .push((Section::Users, user.clone(), access.credentials.clone()));

    let previous = previous_for(config);
    let mut add = |context: String, server: &str| {
        let cluster = cluster_entry(access, &format!("{server}{}", target.path()));
        changes.set.push((Section::Clusters, context.clone(), cluster));
        let mut content = json!({ "cluster": context, "user": user });
        if let ContextTarget::Space { namespace, .. } = target {
            content["namespace"] = namespace.as_str().into();
        }
        if let Some(previous) = &previous {
            let extension = json!({ "context": previous });
            content["extensions"] = json!([{ "name": PREVIOUS_CONTEXT_EXTENSION, "extension": extension }]);
        }
        changes.set.push((Section::Contexts, context, content));
    };

    add(target.context(), &access.server);
    for (region, server) in &access.regions {
        add(target.region_context(region), server);
    }

    if switch {
        changes.current = Some(target.context());
    }
    changes
}

/// Returns a cluster, a user without credentials and a context, all called `name`, for `server` and its `ca`.
pub(crate) fn direct(name: &str, server: &str, ca: &str) -> Changes {
    let cluster = json!({ "server": server, "certificate-authority-data": STANDARD.encode(ca) });
    Changes {
        set: vec![
            (Section::Clusters, name.to_owned(), cluster),
            (Section::Users, name.to_owned(), json!({})),
            (
                Section::Contexts,
                name.to_owned(),
                json!({ "cluster": name, "user": name }),
            ),
        ],
        current: Some(name.to_owned()),
        ..Changes::default()
    }
}

fn host(url: &str) -> Option<String> {
    Some(url.parse::<http::Uri>().ok()?.host()?.to_owned())
}

fn cluster_entry(access: &ConnectionInfo, server: &str) -> Value {
    let mut cluster = json!({ "server": server });
    if access.insecure {
        cluster["insecure-skip-tls-verify"] = true.into();
    } else if let Some(ca) = &access.ca {
        cluster["certificate-authority-data"] = STANDARD.encode(ca).into();
    } else if let Some(name) = host(&access.server).filter(|name| host(server).as_ref() != Some(name)) {
        // A gateway serves its public certificate only to clients that ask for a name in it.
        cluster["tls-server-name"] = name.into();
    }
    cluster
}

/// Returns the context to go back to later: the current one or, if Hanse created that, the one it records.
fn previous_for(config: &Value) -> Option<String> {
    let current = edit::current(config)?;
    if current.starts_with(PREFIX) {
        recorded_previous(config, current)
    } else {
        Some(current.to_owned())
    }
}

/// Returns the previous context that is recorded in `context`.
pub(crate) fn recorded_previous(config: &Value, context: &str) -> Option<String> {
    let extensions = edit::entry(config, Section::Contexts, context)?
        .get("extensions")?
        .as_array()?;
    let extension = extensions
        .iter()
        .find(|e| e.get("name").and_then(Value::as_str) == Some(PREVIOUS_CONTEXT_EXTENSION))?;
    Some(extension.pointer("/extension/context")?.as_str()?.to_owned())
}

/// Returns the context that `disconnect` switches to, or `None` if Hanse did not create the current context. An empty
/// string unsets the current context.
pub(crate) fn disconnect_target(config: &Value) -> Option<String> {
    let current = edit::current(config).filter(|c| c.starts_with(PREFIX))?;
    let contexts = edit::names(config, Section::Contexts);
    Some(
        recorded_previous(config, current)
            .filter(|p| contexts.contains(p))
            .unwrap_or_default(),
    )
}

fn user_of<'a>(config: &'a Value, context: &str) -> Option<&'a str> {
    edit::entry(config, Section::Contexts, context)?.get("user")?.as_str()
}

/// Returns true if `context` refers to the user entry `user` from [`user_name`], or to that of one of its clusters.
pub(crate) fn uses_user(config: &Value, context: &str, user: &str) -> bool {
    let rest = user_of(config, context).and_then(|name| name.strip_prefix(user));
    rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// Returns the changes that remove Hanse's contexts for which `should_remove` is true, and the users and clusters that
/// become unused.
pub(crate) fn remove_contexts(config: &Value, should_remove: impl Fn(&str, &Value) -> bool) -> Changes {
    let mut changes = Changes::default();
    let mut used_users = Vec::new();
    for context in edit::names(config, Section::Contexts) {
        let Some(content) = edit::entry(config, Section::Contexts, &context) else {
            continue;
        };
        let text = |key: &str| content.get(key).and_then(Value::as_str).unwrap_or_default().to_owned();
        let cluster = edit::entry(config, Section::Clusters, &text("cluster"))
            .cloned()
            .unwrap_or(Value::Null);

        if context.starts_with(PREFIX) && should_remove(&context, &cluster) {
            if text("cluster").starts_with(PREFIX) {
                changes.remove.push((Section::Clusters, text("cluster")));
            }
            changes.remove.push((Section::Contexts, context));
        } else {
            used_users.push(text("user"));
        }
    }

    if changes.remove.is_empty() {
        return changes;
    }

    for user in edit::names(config, Section::Users) {
        if user.starts_with(PREFIX) && !used_users.contains(&user) {
            changes.remove.push((Section::Users, user));
        }
    }

    let current = edit::current(config).unwrap_or_default();
    let is_removed = |context: &str| changes.remove.contains(&(Section::Contexts, context.to_owned()));
    if is_removed(current) {
        let fallback = disconnect_target(config).filter(|fallback| !is_removed(fallback));
        changes.current = Some(fallback.unwrap_or_default());
    }
    changes
}

#[cfg(test)]
mod tests {
    use super::*;

    fn access() -> ConnectionInfo {
        ConnectionInfo {
            server: "https://127.0.0.1:8443".into(),
            ca: Some("PEM".into()),
            insecure: false,
            credentials: json!({ "token": "id.secret" }),
            regions: vec![("eu".into(), "https://127.0.1.1:8443".into())],
        }
    }

    fn tenant(name: &str) -> ContextTarget {
        ContextTarget::Tenant {
            project: "default".into(),
            name: name.into(),
        }
    }

    fn connected(config: &str, target: &ContextTarget) -> String {
        let value = edit::parse(config).unwrap();
        edit::apply(config, &connect(&value, &access(), target, true)).unwrap()
    }

    const KIND_CONFIG: &str = "apiVersion: v1\nkind: Config\ncontexts:\n- name: kind-a\n  context: {cluster: a, user: a}\ncurrent-context: kind-a\n";

    #[test]
    fn connect_adds_load_balancer_and_region_contexts() {
        let config = edit::parse(&connected("", &tenant("demo"))).unwrap();
        assert_eq!(edit::current(&config), Some("hanse_demo_default"));
        let balanced = edit::entry(&config, Section::Clusters, "hanse_demo_default").unwrap();
        assert_eq!(
            balanced["server"],
            "https://127.0.0.1:8443/kubernetes/project/default/virtualcluster/demo"
        );
        assert_eq!(balanced["certificate-authority-data"], "UEVN");
        let region = edit::entry(&config, Section::Clusters, "hanse_demo_default_eu").unwrap();
        assert_eq!(
            region["server"],
            "https://127.0.1.1:8443/kubernetes/project/default/virtualcluster/demo"
        );
        assert_eq!(
            edit::names(&config, Section::Users),
            ["hanse_127.0.0.1:8443/default/demo"]
        );
    }

    #[test]
    fn disconnect_skips_chained_hanse_contexts() {
        let first = connected(KIND_CONFIG, &tenant("a"));
        let second = connected(&first, &tenant("b"));
        let again = connected(&second, &tenant("b"));
        let config = edit::parse(&again).unwrap();
        assert_eq!(disconnect_target(&config), Some("kind-a".into()));
        assert_eq!(disconnect_target(&edit::parse(KIND_CONFIG).unwrap()), None);
        let without = edit::apply(
            &again,
            &Changes {
                remove: vec![(Section::Contexts, "kind-a".into())],
                ..Default::default()
            },
        );
        assert_eq!(
            disconnect_target(&edit::parse(&without.unwrap()).unwrap()),
            Some(String::new())
        );
    }

    #[test]
    fn removing_a_tenant_keeps_other_contexts_and_their_user() {
        let both = connected(&connected(KIND_CONFIG, &tenant("a")), &tenant("a-b"));
        let config = edit::parse(&both).unwrap();
        let changes = remove_contexts(&config, |context, cluster| tenant("a").owns(context, cluster));
        assert_eq!(changes.current, None, "the current context a-b must not change");
        let left = edit::apply(&both, &changes).unwrap();
        let config = edit::parse(&left).unwrap();
        assert_eq!(
            edit::names(&config, Section::Contexts),
            ["kind-a", "hanse_a-b_default", "hanse_a-b_default_eu"]
        );
        assert_eq!(edit::names(&config, Section::Users).len(), 1);
        let changes = remove_contexts(&config, |_, cluster| cluster["certificate-authority-data"] == "UEVN");
        assert_eq!(changes.current.as_deref(), Some("kind-a"));
        let none = edit::apply(&left, &changes).unwrap();
        let config = edit::parse(&none).unwrap();
        assert_eq!(edit::names(&config, Section::Contexts), ["kind-a"]);
        assert!(
            edit::names(&config, Section::Users).is_empty(),
            "no user entry may be left behind"
        );
        assert!(edit::names(&config, Section::Clusters).is_empty());
    }

    #[test]
    fn removing_a_tenant_named_management_keeps_the_management_contexts() {
        let config = edit::parse(&connected("", &ContextTarget::Management)).unwrap();
        let target = ContextTarget::Tenant {
            project: "eu".into(),
            name: "management".into(),
        };
        assert!(edit::names(&config, Section::Contexts).contains(&target.context()));
        assert!(remove_contexts(&config, |context, cluster| target.owns(context, cluster)).is_empty());
    }
}
