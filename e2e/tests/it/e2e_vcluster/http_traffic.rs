//! Sites behind a real Traefik: they stay awake while they have visitors, sleep without, and wake for the next.

use super::helm_tenants::member;
use super::sites::{LIMIT, Sites};
use anyhow::Result;
use hanse_e2e::connected::{BUSYBOX, CLUSTER};
use hanse_e2e::{Installation, MANAGEMENT, ensure_fails};
use serde_json::json;

const TEMPLATE: &str = r#"
apiVersion: management.loft.sh/v1
kind: VirtualClusterTemplate
metadata: {name: site}
spec:
  template:
    helmRelease:
      values: "sync: {toHost: {ingresses: {enabled: true}}}"
"#;

/// A web server at NAME.site.test, which responds with `this is NAME!`.
const SITE: &str = r#"
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
        - name: web
          image: IMAGE
          command: [sh, -c, "echo this is NAME! >/index.html; exec httpd -f -p 8080 -h /"]
          readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 1}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {selector: {app: web}, ports: [{port: 80, targetPort: 8080}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web}
spec:
  rules:
    - host: NAME.site.test
      http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}
"#;

/// Deploys the site `name` in the current context of `user`. `object` is its vCluster or space.
fn deploy(sites: &Sites, user: &Installation, object: &str, name: &str) -> Result<()> {
    let namespace = sites.field(object, ".spec.clusterRef.namespace")?;
    sites.admin.run(&format!(
        "kubectl --context {CLUSTER} annotate namespace {namespace} allow.hanse.dev/ingress_domains=site.test"
    ))?;

    user.write("site.yaml", SITE.replace("IMAGE", BUSYBOX).replace("NAME", name))?;
    user.wait_for("kubectl apply -f site.yaml")?;
    sites.wait_for_page(name, "firefox", &format!("this is {name}"))
}

#[test]
fn site_stays_awake_under_requests_sleeps_without_and_wakes_on_one() -> Result<()> {
    let sites = Sites::start("visited")?;
    let admin = &sites.admin;
    admin.defer(&format!("kubectl --context {MANAGEMENT} delete vct site"));
    admin.apply(MANAGEMENT, TEMPLATE)?;
    let user = member(admin, "visited")?;
    let both = [("vci/app", "app"), ("spaceinstance/dev", "dev")];

    user.run(&format!(
        "hanse create app -p visited --cluster {CLUSTER} --template site; hanse connect app -p visited"
    ))?;
    deploy(&sites, &user, "vci/app", "app")?;
    user.run("hanse space create dev -p visited; hanse space connect dev -p visited")?;
    deploy(&sites, &user, "spaceinstance/dev", "dev")?;

    admin.run(&format!(
        "kubectl --context {MANAGEMENT} -n p-visited annotate vci/app spaceinstance/dev \
           sleepmode.loft.sh/sleep-after={LIMIT} sleepmode.loft.sh/ignore-user-agents=monitor"
    ))?;
    sites.visit(&both.map(|(_, name)| name))?;
    for (object, _) in both {
        sites.ensure_kept_awake(object)?;
    }

    // The requests of a monitor neither keep a site awake nor wake it.
    for (object, name) in both {
        sites.wait_for_page(name, "monitor", "Its owner can wake it")?;
        sites.wait_for_field(object, ".status.phase", "Sleeping")?;
    }

    let agent = format!("kubectl --context {CLUSTER} -n hanse-agent");
    admin.run(&format!(
        "{agent} rollout restart deployment/hanse-agent; {agent} rollout status deployment/hanse-agent"
    ))?;

    for (object, name) in both {
        // The other site's visitor has not woken this one.
        sites.wait_for_page(name, "monitor", "Its owner can wake it")?;
        sites.wake(object, name)?;

        sites.wait_for_page(name, "firefox", &format!("this is {name}"))?;
        let namespace = sites.field(object, ".spec.clusterRef.namespace")?;
        admin.wait_for(&format!(
            "slices=$(kubectl --context {CLUSTER} -n {namespace} get endpointslices -l hanse.dev/site -o name)
             test -z \"$slices\""
        ))?;
    }
    Ok(())
}

/// Traefik gives the Service `a-web` of `nested` and the Service `web` of `nested-a` the same name.
#[test]
fn sites_in_namespaces_with_nested_names_get_only_their_own_requests() -> Result<()> {
    let sites = Sites::start("default")?;
    let admin = &sites.admin;
    let create_space = |name: &str| {
        let cluster_ref = json!({"cluster": CLUSTER, "namespace": name});
        let space = json!({
            "apiVersion": "management.loft.sh/v1", "kind": "SpaceInstance",
            "metadata": {"name": name, "namespace": "p-default"},
            "spec": {"clusterRef": cluster_ref, "template": {}},
        });
        admin.defer(&format!(
            "kubectl --context {MANAGEMENT} -n p-default delete spaceinstance {name}"
        ));
        admin.apply(MANAGEMENT, &space)?;
        sites.wait_for_field(&format!("spaceinstance/{name}"), ".status.phase", "Ready")?;
        admin.run(&format!(
            "hanse space connect {name} --kubeconfig {name}.yaml
             kubectl --context {CLUSTER} annotate namespace {name} allow.hanse.dev/ingress_domains=site.test"
        ))
    };
    let publish = |space: &str, service: &str| {
        let site = SITE.replace("IMAGE", BUSYBOX).replace("NAME", space);
        admin.write("site.yaml", site.replace("web", service))?;
        admin.run(&format!("kubectl --kubeconfig {space}.yaml apply -f site.yaml"))
    };

    create_space("nested")?;
    publish("nested", "a-web")?;
    sites.wait_for_page("nested", "firefox", "this is nested!")?;

    // Neither waits for the agent's next pass.
    create_space("nested-a")?;
    ensure_fails(publish("nested", "a-shop"), "could be confused")?;
    ensure_fails(publish("nested-a", "web"), "could be confused")?;

    publish("nested-a", "shop")?;
    sites.wait_for_page("nested-a", "firefox", "this is nested-a!")?;
    sites.wait_for_page("nested", "firefox", "this is nested!")
}
