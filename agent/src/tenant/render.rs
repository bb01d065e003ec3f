//! Renders a tenant's files and process specs. These are pure functions of the intent and the host information.

use super::certificates::file_name;
use super::component::Component;
use super::settings;
use crate::error::AgentError;
use crate::paths::{Layout, TenantDir};
use crate::process::ProcessSpec;
use crate::proxy::egress;
use crate::tools::KubeTools;
use hanse_api::fleet::intent::{TenantIntent, TenantPki};
use hanse_api::name::check_subdomain;
use hanse_api::tenants::kubernetes_version::Version;
use hanse_crypto::pki::sha256_hex;
use hanse_tenant_nodes::{DEFAULT_POD_CIDR, DEFAULT_SERVICE_CIDR};
use ipnet::IpNet;
use serde_json::json;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

/// Address ranges that exist only inside a tenant.
pub const CLUSTER_NETWORKS: [IpNet; 2] = [DEFAULT_SERVICE_CIDR, DEFAULT_POD_CIDR];
/// Nodes with this label are simulated; others, such as private nodes, are left alone.
pub const SIMULATED_LABEL: &str = hanse_api::nodes::labels::SIMULATED;
/// Pod annotation: time for which a Job's pod runs on a simulated node, such as `90s` or `2h`.
const DURATION_ANNOTATION: &str = "hanse.dev/simulated-duration";
/// The same time for a pod without the annotation.
const DEFAULT_JOB_MILLIS: u32 = 10_000;
/// Time after which a node is considered lost. It exceeds two status heartbeats of a simulated node, which are ten
/// minutes apart because each one writes to the replicated store.
const NODE_GRACE_PERIOD: &str = "1500s";
/// Enables the default controllers, except one that is idle without SELinux. The cloud controllers do nothing here
/// (KEP-2395), and Kubernetes 1.37 rejects their names.
const CONTROLLERS: &str =
    "--controllers=*,-selinux-warning-controller,-bootstrap-signer-controller,-token-cleaner-controller";
/// Disables the controllers that only real nodes need. The attach-detach controller alone wakes ten times a second.
const NO_REAL_NODES: &str =
    ",-node-ipam-controller,-persistentvolume-attach-detach-controller,-persistentvolume-expander-controller";
/// Names a directory that cannot be created, which turns FlexVolume off. The attach-detach controller would otherwise
/// run the host's drivers, with arguments from the tenant.
const NO_FLEX_VOLUME: &str = "--flex-volume-plugin-dir=/proc/flexvolume-is-disabled";
/// Disables the volume binder. When it reclaims a `hostPath` volume, it deletes the path that the tenant named from the
/// host on which it runs, so it may run only where it cannot change the file system.
const NO_VOLUME_BINDER: &str = ",-persistentvolume-binder-controller";
/// Disables the Portworx volume plugin. To reclaim or expand a volume, it sends HTTP requests to the host and to an
/// address that the tenant chooses, and follows redirects.
const NO_PORTWORX: &str = "--feature-gates=InTreePluginPortworxUnregister=true";
/// Disables the estimates of object sizes, for which the API server reads every resource from the store each minute.
const NO_SIZE_ESTIMATES: &str = "--feature-gates=SizeBasedListCostEstimate=false";
/// Makes Go collect garbage at 1.5 times the live heap instead of twice. This reduced kube-apiserver from 295 MB to 250
/// MB, without slowing a tenant's startup.
const GOGC: &str = "50";
/// Names of the files with the trusted CAs, keys for tokens and front-proxy CAs.
const CA_BUNDLE: &str = "ca-bundle.crt";
const TOKEN_KEYS: &str = "sa.pub";
const FRONT_PROXY_CAS: &str = "front-proxy-ca.crt";

/// Properties of the host that a tenant's processes depend on.
#[derive(Clone, Debug)]
pub struct HostInfo {
    /// The agent's directories.
    pub layout: Layout,
    /// Paths of the Kubernetes binaries.
    pub tools: KubeTools,
    /// Address on which tenants' processes listen.
    pub address: IpAddr,
    /// True if `kubectl exec` runs commands on the host.
    pub exec_on_host: bool,
    /// True if tenants' processes run as root. `kubectl exec` then runs commands as the unprivileged UID 65534.
    pub root: bool,
    /// True if the host can keep tenants' processes from changing the file system.
    pub read_only: bool,
    /// True if the host can also restrict their TCP ports. Otherwise it refuses real nodes.
    pub restricts_ports: bool,
    /// True if kube-controller-manager contains the Portworx volume plugin.
    pub portworx: bool,
}

/// Ports of one tenant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TenantPorts {
    /// kube-apiserver.
    pub api: u16,
    /// The kubelet API of simulated nodes.
    pub kubelet: u16,
    /// The HTTP stub for simulated pods.
    pub pods: u16,
    /// The health endpoints of kube-controller-manager.
    pub controller_manager: u16,
    /// The health endpoints of kube-scheduler.
    pub scheduler: u16,
}

/// What a host does with the clients of the API server: the controller manager, the scheduler and kwok.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Controllers {
    /// They run with the active configuration.
    Run,
    /// Those of the previous configuration keep running, and no new one starts.
    Hold,
    /// None runs, because the host is a standby.
    Stop,
}

/// Desired state of a tenant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DesiredState {
    /// Host epoch for requests to the store.
    pub epoch: u64,
    /// Digest of the required files.
    pub files: String,
    /// Digest of each component's process spec.
    pub components: BTreeMap<Component, String>,
    /// Which of those components run besides the API server.
    pub controllers: Controllers,
}

/// The files and processes that a tenant needs on this host.
#[derive(Clone, Debug)]
pub struct RenderedTenant {
    /// File contents by path.
    pub files: BTreeMap<PathBuf, String>,
    /// Process spec of each component.
    pub specs: BTreeMap<Component, ProcessSpec>,
    /// Digests of the files and specs, for planning.
    pub desired: DesiredState,
}

/// Checks that `tenant` is safe to use as a directory name.
///
/// # Errors
///
/// Returns [`AgentError::InvalidTenantId`] if it is not a DNS subdomain.
pub fn check_tenant(tenant: &str) -> Result<(), AgentError> {
    check_subdomain(tenant).map_err(|reason| AgentError::InvalidTenantId {
        tenant: tenant.to_owned(),
        reason,
    })
}

/// Renders the files and process specs for `intent` on this host.
///
/// # Errors
///
/// Returns an error if the tenant ID is invalid, the intent has no keys, or it needs kwok and kwok is not installed.
pub fn render(intent: &TenantIntent, host_info: &HostInfo, ports: TenantPorts) -> Result<RenderedTenant, AgentError> {
    let socket = host_info.layout.socket(&intent.tenant);
    let wiring = Wiring {
        dir: host_info.layout.tenant(&intent.tenant),
        store_url: format!("unix://{}", socket.display()),
        egress_config: egress::selector_config(&socket),
        bind_address: host_info.address,
        leader_elect: false,
    };
    render_with(intent, host_info, ports, wiring)
}

/// What differs between a control plane in processes and one in pods.
pub(crate) struct Wiring {
    /// The directory in which the programs find their files.
    pub(crate) dir: TenantDir,
    pub(crate) store_url: String,
    /// Content of the API server's egress selector configuration.
    pub(crate) egress_config: String,
    pub(crate) bind_address: IpAddr,
    /// True if several controller managers and schedulers can run at once.
    pub(crate) leader_elect: bool,
}

/// Same as [`render`], with the given wiring.
pub(crate) fn render_with(
    intent: &TenantIntent,
    host_info: &HostInfo,
    ports: TenantPorts,
    wiring: Wiring,
) -> Result<RenderedTenant, AgentError> {
    check_tenant(&intent.tenant)?;
    let pki = intent.pki.as_ref().ok_or_else(|| AgentError::NoKeys {
        tenant: intent.tenant.clone(),
    })?;
    if intent.simulated_nodes > 0 && host_info.tools.kwok.is_none() {
        let searched = host_info.tools.apiserver.parent().unwrap_or(Path::new("/"));
        return Err(AgentError::ToolsNotFound {
            missing: "kwok with its stages (for simulated nodes)".into(),
            searched: searched.display().to_string(),
        });
    }

    let context = RenderContext {
        intent,
        pki,
        host_info,
        ports,
        wiring,
    };
    let files = context.files()?;
    let digest = digest(&files);

    let mut specs = BTreeMap::from([
        (Component::ApiServer, context.apiserver()),
        (Component::ControllerManager, context.controller_manager()),
        (Component::Scheduler, context.scheduler()),
    ]);
    if let Some(spec) = context.kwok() {
        specs.insert(Component::Kwok, spec);
    }
    for spec in specs.values_mut() {
        spec.inputs = context.inputs(&files, &spec.name);
    }

    let components = specs
        .iter()
        .map(|(component, spec)| (*component, spec.digest()))
        .collect();
    let controllers = if intent.role.runs_controllers() {
        Controllers::Run
    } else {
        Controllers::Stop
    };
    Ok(RenderedTenant {
        files,
        specs,
        desired: DesiredState {
            epoch: intent.epoch,
            files: digest,
            components,
            controllers,
        },
    })
}

fn digest(files: &BTreeMap<PathBuf, String>) -> String {
    let mut text = String::new();
    for (path, content) in files {
        text.push_str(&path.to_string_lossy());
        text.push('\0');
        text.push_str(content);
        text.push('\0');
    }
    sha256_hex(text.as_bytes())
}

struct RenderContext<'a> {
    intent: &'a TenantIntent,
    pki: &'a TenantPki,
    host_info: &'a HostInfo,
    ports: TenantPorts,
    wiring: Wiring,
}

impl RenderContext<'_> {
    fn files(&self) -> Result<BTreeMap<PathBuf, String>, AgentError> {
        let pki = self.pki;
        let key_files = [
            ("ca.crt", &pki.ca.cert),
            ("ca.key", &pki.ca.key),
            ("controller-manager.key", &pki.controller_manager.key),
            ("scheduler.key", &pki.scheduler.key),
            ("kubelet-client.key", &pki.kubelet_client.key),
            ("sa.key", &pki.service_account.key),
        ];
        let mut files: BTreeMap<PathBuf, String> = key_files
            .into_iter()
            .map(|(name, text)| (self.pki_path(name).into(), text.clone()))
            .collect();

        // What a control plane trusts changes from one configuration to the next, even if the same authority signs.
        let owner = format!("tenant {}", self.intent.tenant);
        let front_proxy_cas = egress::front_proxy::ca_bundle(pki).map_err(AgentError::keys(&owner))?;
        for (name, text) in [
            (CA_BUNDLE, pki.ca_bundle()),
            (TOKEN_KEYS, pki.token_keys()),
            (FRONT_PROXY_CAS, front_proxy_cas),
        ] {
            files.insert(self.trust_path(name).into(), text);
        }

        for user in ["controller-manager", "scheduler", "kwok"] {
            files.insert(self.kubeconfig_path(user), self.kubeconfig(user));
        }
        files.insert(self.egress_config_path(), self.wiring.egress_config.clone());
        files.extend(settings::admission_file(&self.intent.control_plane, &self.wiring.dir));
        files.extend(settings::audit_policy_file(self.intent, &self.wiring.dir));
        files.extend(settings::encryption_file(self.intent, &self.wiring.dir));
        if self.host_info.tools.kwok.is_some() {
            files.insert(self.kwok_config_path(), self.kwok_config());
            files.insert(self.pod_log_path(), pod_log());
        }
        Ok(files)
    }

    /// Returns the digest of the files that process `name` reads, so that a change restarts only the affected
    /// processes.
    fn inputs(&self, files: &BTreeMap<PathBuf, String>, name: &str) -> String {
        let reads: &[&str] = match Component::from_name(name) {
            Some(Component::ApiServer) => &[CA_BUNDLE, "kubelet-client.key", TOKEN_KEYS, "sa.key", "encryption.json"],
            Some(Component::ControllerManager) => &[CA_BUNDLE, "ca.key", "sa.key", "controller-manager.key"],
            Some(Component::Scheduler) => &[CA_BUNDLE, "scheduler.key"],
            Some(Component::Kwok) | None => &[CA_BUNDLE, "ca.key", "kwok.yaml"],
        };
        let read = |path: &Path| {
            let is_named = |name: &&str| path.ends_with(name) || path.ends_with(file_name(self.pki, name));
            reads.iter().any(is_named)
        };
        digest(
            &files
                .iter()
                .filter(|(path, _)| read(path))
                .map(|(path, text)| (path.clone(), text.clone()))
                .collect(),
        )
    }

    fn pki_path(&self, name: &str) -> String {
        let path = self.wiring.dir.pki().join(file_name(self.pki, name));
        path.display().to_string()
    }

    fn trust_path(&self, name: &str) -> String {
        self.wiring.dir.conf().join(name).display().to_string()
    }

    fn kubeconfig_path(&self, user: &str) -> PathBuf {
        self.wiring.dir.conf().join(format!("{user}.kubeconfig"))
    }

    fn kwok_config_path(&self) -> PathBuf {
        self.wiring.dir.conf().join("kwok.yaml")
    }

    fn egress_config_path(&self) -> PathBuf {
        self.wiring.dir.conf().join("egress.json")
    }

    fn pod_log_path(&self) -> PathBuf {
        self.wiring.dir.conf().join("pods.log")
    }

    /// Builds a kubeconfig as JSON, which is valid YAML. It refers to key files and so contains no secrets.
    fn kubeconfig(&self, user: &str) -> String {
        let server = format!("https://{}", SocketAddr::new(self.host_info.address, self.ports.api));
        let config = json!({
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{
                "name": "tenant",
                "cluster": { "server": server, "certificate-authority": self.trust_path(CA_BUNDLE) },
            }],
            "users": [{
                "name": user,
                "user": {
                    "client-certificate": self.pki_path(&format!("{user}.crt")),
                    "client-key": self.pki_path(&format!("{user}.key")),
                },
            }],
            "contexts": [{ "name": "tenant", "context": { "cluster": "tenant", "user": user } }],
            "current-context": "tenant",
        });
        format!("{config:#}\n")
    }

    fn kwok_config(&self) -> String {
        let version = "kwok.x-k8s.io/v1alpha1";
        let kind = |kind: &str, spec: serde_json::Value| {
            let metadata = json!({ "name": "simulated" });
            json!({ "apiVersion": version, "kind": kind, "metadata": metadata, "spec": spec })
        };

        let log = self.pod_log_path();
        let mut documents = vec![
            // kwok cannot authenticate the clients of its port, so profiling is off. The other options repeat its
            // defaults, which it does not apply to a file.
            json!({
                "apiVersion": format!("config.{version}"), "kind": "KwokConfiguration",
                "options": {
                    "enableProfilingHandler": false, "enableDebuggingHandlers": true,
                    "podPlayStageParallelism": 4, "nodePlayStageParallelism": 4, "nodeLeaseParallelism": 4,
                    "podsOnNodeSyncParallelism": 1, "enablePodsOnNodeSyncListPager": true,
                },
            }),
            kind("Stage", job_stage()),
            kind("ClusterLogs", json!({ "logs": [{ "logsFile": log, "follow": true }] })),
            kind("ClusterAttach", json!({ "attaches": [{ "logsFile": log }] })),
            kind(
                "ClusterPortForward",
                json!({ "forwards": [{
                    "target": { "port": self.ports.pods, "address": self.host_info.address.to_string() },
                }] }),
            ),
        ];

        if self.host_info.exec_on_host {
            let mut local = json!({
                "workDir": "/",
                "envs": [{ "name": "HOME", "value": "/" }, { "name": "HANSE_SIMULATED_POD", "value": "true" }],
            });
            if self.host_info.root {
                local["securityContext"] = json!({ "runAsUser": 65534, "runAsGroup": 65534 });
            }
            documents.push(kind("ClusterExec", json!({ "execs": [{ "local": local }] })));
        }

        documents
            .iter()
            .map(|document| format!("---\n{document:#}\n"))
            .collect()
    }

    fn spec(&self, component: Component, program: &Path, args: Vec<String>, ports: Vec<u16>) -> ProcessSpec {
        let env = vec![
            ("PATH".to_owned(), "/usr/local/bin:/usr/bin:/bin".to_owned()),
            ("HOME".to_owned(), self.wiring.dir.home().display().to_string()),
            ("GOGC".to_owned(), GOGC.to_owned()),
        ];
        ProcessSpec {
            name: component.name().to_owned(),
            program: program.to_owned(),
            args,
            env,
            dir: self.wiring.dir.home(),
            inputs: String::new(),
            ports,
            pipes_output: component == Component::ApiServer && !self.intent.control_plane.audit_level.is_empty(),
            stop_rank: component.stop_rank(),
            // Commands that kwok runs on the host need terminals and files.
            read_only: self.host_info.read_only && !(component == Component::Kwok && self.host_info.exec_on_host),
            connect_ports: match component {
                Component::Kwok => vec![self.ports.api, self.ports.pods],
                Component::ApiServer | Component::ControllerManager | Component::Scheduler => vec![self.ports.api],
            },
        }
    }

    fn apiserver(&self) -> ProcessSpec {
        let address = self.host_info.address;
        let config = &self.intent.control_plane;
        let mut args = vec![
            format!("--etcd-servers={}", self.wiring.store_url),
            // Polling object counts every minute would cross regions, for metrics that are not collected here.
            "--etcd-count-metric-poll-period=0".to_owned(),
            format!("--bind-address={}", self.wiring.bind_address),
            format!("--advertise-address={address}"),
            // Otherwise `/api` shows the address on the host.
            "--external-hostname=kubernetes.default.svc:443".to_owned(),
            format!("--secure-port={}", self.ports.api),
            // Nodes cannot reach a loopback address, and the default reconciler's lease costs a write every 10 s. The
            // agent points the `kubernetes` Service at each node's own relay, which follows the tenant to any host.
            "--endpoint-reconciler-type=none".to_owned(),
            // The API servers of two hosts cannot reach each other, and an identity lease would also cost a write every
            // 10 s. The second feature gate depends on the first.
            "--feature-gates=APIServerIdentity=false,UnknownVersionInteroperabilityProxy=false".to_owned(),
            format!("--tls-cert-file={}", self.pki_path("apiserver.crt")),
            format!("--tls-private-key-file={}", self.pki_path("apiserver.key")),
            format!("--client-ca-file={}", self.trust_path(CA_BUNDLE)),
            format!("--service-account-key-file={}", self.trust_path(TOKEN_KEYS)),
            format!("--service-account-signing-key-file={}", self.pki_path("sa.key")),
            format!("--service-cluster-ip-range={}", settings::service_cidr(config)),
            "--authorization-mode=Node,RBAC".to_owned(),
            "--enable-admission-plugins=NodeRestriction".to_owned(),
            "--allow-privileged=true".to_owned(),
            format!("--kubelet-certificate-authority={}", self.trust_path(CA_BUNDLE)),
            format!("--kubelet-client-certificate={}", self.pki_path("kubelet-client.crt")),
            format!("--kubelet-client-key={}", self.pki_path("kubelet-client.key")),
            "--kubelet-preferred-address-types=InternalIP".to_owned(),
            format!("--egress-selector-config-file={}", self.egress_config_path().display()),
            // This deprecated resource probes fixed ports of the host, without the egress selector.
            "--runtime-config=/v1/componentstatuses=false".to_owned(),
            format!("--proxy-client-cert-file={}", self.pki_path("front-proxy-client.crt")),
            format!("--proxy-client-key-file={}", self.pki_path("front-proxy-client.key")),
            format!("--requestheader-client-ca-file={}", self.trust_path(FRONT_PROXY_CAS)),
            format!("--requestheader-allowed-names={}", egress::front_proxy::CLIENT_NAME),
            "--requestheader-username-headers=X-Remote-User".to_owned(),
            "--requestheader-group-headers=X-Remote-Group".to_owned(),
            "--requestheader-extra-headers-prefix=X-Remote-Extra-".to_owned(),
            "--profiling=false".to_owned(),
        ];

        // The API server rejects a gate that it lacks or has locked, so add a version only after checking its gates.
        let version = Version::parse(&self.intent.kubernetes_version);
        if (Version::parse("1.34.0")..Version::parse("1.37.0")).contains(&version) {
            args.push(NO_SIZE_ESTIMATES.to_owned());
        }

        if self.intent.private_nodes {
            args.push("--enable-bootstrap-token-auth=true".to_owned());
        }
        args.extend(settings::api_server_args(self.intent, &self.wiring.dir));

        self.spec(
            Component::ApiServer,
            &self.host_info.tools.apiserver,
            args,
            vec![self.ports.api],
        )
    }

    /// Returns the arguments with which a client of the API server serves its health endpoints at `port`. It has no
    /// kubeconfig for authorization, so it denies every other path.
    fn health_args(&self, port: u16) -> [String; 5] {
        [
            format!("--bind-address={}", self.wiring.bind_address),
            format!("--secure-port={port}"),
            // Otherwise it generates RSA keys at each start.
            format!("--tls-cert-file={}", self.pki_path("kubelet.crt")),
            format!("--tls-private-key-file={}", self.pki_path("kubelet.key")),
            "--profiling=false".to_owned(),
        ]
    }

    fn controller_manager(&self) -> ProcessSpec {
        let mut controllers = CONTROLLERS.to_owned();
        if !self.intent.private_nodes {
            controllers.push_str(NO_REAL_NODES);
        }
        if !self.host_info.read_only {
            controllers.push_str(NO_VOLUME_BINDER);
        }

        let mut args = vec![
            format!("--kubeconfig={}", self.kubeconfig_path("controller-manager").display()),
            format!("--service-account-private-key-file={}", self.pki_path("sa.key")),
            format!("--root-ca-file={}", self.trust_path(CA_BUNDLE)),
            format!("--cluster-signing-cert-file={}", self.pki_path("ca.crt")),
            format!("--cluster-signing-key-file={}", self.pki_path("ca.key")),
            "--use-service-account-credentials=true".to_owned(),
            format!("--leader-elect={}", self.wiring.leader_elect),
            "--kube-api-qps=100".to_owned(),
            "--kube-api-burst=200".to_owned(),
            format!("--node-monitor-grace-period={NODE_GRACE_PERIOD}"),
            "--node-monitor-period=30s".to_owned(),
            NO_FLEX_VOLUME.to_owned(),
            controllers,
        ];

        if self.intent.private_nodes {
            args.extend([
                "--allocate-node-cidrs=true".to_owned(),
                format!("--cluster-cidr={}", self.intent.control_plane.pod_cidr()),
            ]);
        }
        args.extend(self.health_args(self.ports.controller_manager));
        if self.host_info.portworx {
            args.push(NO_PORTWORX.to_owned());
        }
        args.extend_from_slice(&self.intent.control_plane.controller_manager_args);

        self.spec(
            Component::ControllerManager,
            &self.host_info.tools.controller_manager,
            args,
            vec![self.ports.controller_manager],
        )
    }

    fn scheduler(&self) -> ProcessSpec {
        let mut args = vec![
            format!("--kubeconfig={}", self.kubeconfig_path("scheduler").display()),
            format!("--leader-elect={}", self.wiring.leader_elect),
        ];
        args.extend(self.health_args(self.ports.scheduler));
        args.extend_from_slice(&self.intent.control_plane.scheduler_args);
        self.spec(
            Component::Scheduler,
            &self.host_info.tools.scheduler,
            args,
            vec![self.ports.scheduler],
        )
    }

    fn kwok(&self) -> Option<ProcessSpec> {
        let kwok = self.host_info.tools.kwok.as_ref()?;
        if self.intent.simulated_nodes == 0 && !self.intent.private_nodes {
            return None;
        }

        let address = self.host_info.address;
        let mut args = vec![
            format!("--kubeconfig={}", self.kubeconfig_path("kwok").display()),
            format!("--manage-nodes-with-label-selector={SIMULATED_LABEL}=true"),
            format!("--node-ip={address}"),
            format!("--node-port={}", self.ports.kubelet),
            format!("--server-address={}", SocketAddr::new(address, self.ports.kubelet)),
            format!("--tls-cert-file={}", self.pki_path("kubelet.crt")),
            format!("--tls-private-key-file={}", self.pki_path("kubelet.key")),
            format!("--cidr={}", self.intent.control_plane.pod_cidr()),
            // kwok has a new identity after each start, and would run no pod until its previous leases had expired.
            "--node-lease-duration-seconds=0".to_owned(),
        ];

        let configs = kwok.stages.iter().cloned().chain([self.kwok_config_path()]);
        args.extend(configs.map(|path| format!("--config={}", path.display())));
        Some(self.spec(Component::Kwok, &kwok.program, args, vec![self.ports.kubelet]))
    }
}

/// Returns the kwok stage that completes a Job's pod after its simulated duration. Its weight makes kwok prefer it to
/// the standard stage, which completes the pod at once.
fn job_stage() -> serde_json::Value {
    let status = "phase: Succeeded
conditions:
- {type: Ready, status: 'False', reason: PodCompleted}
- {type: ContainersReady, status: 'False', reason: PodCompleted}
containerStatuses:
{{ range .status.containerStatuses }}
- name: {{ Quote .name }}
  image: {{ Quote .image }}
  ready: false
  restartCount: 0
  state:
    terminated:
      reason: Completed
      exitCode: 0
      startedAt: {{ Quote $.status.startTime }}
      finishedAt: {{ Quote Now }}
{{ end }}
";
    json!({
        "resourceRef": { "apiGroup": "v1", "kind": "Pod" },
        "selector": { "matchExpressions": [
            { "key": ".metadata.ownerReferences.[].kind", "operator": "In", "values": ["Job"] },
            { "key": ".status.phase", "operator": "In", "values": ["Running"] },
            { "key": ".metadata.deletionTimestamp", "operator": "DoesNotExist" },
        ] },
        "weight": 1,
        "delay": {
            "durationMilliseconds": DEFAULT_JOB_MILLIS,
            "durationFrom": { "expressionFrom": format!(".metadata.annotations[\"{DURATION_ANNOTATION}\"]") },
        },
        "next": { "statusTemplate": status },
    })
}

/// Returns the output of `kubectl logs` for any simulated pod, in the CRI log format.
fn pod_log() -> String {
    let lines = [
        "This pod is simulated: it is scheduled and counted, but no container runs.",
        "Give the tenant real nodes to run containers.",
    ];
    lines
        .iter()
        .map(|line| format!("2026-01-01T00:00:00.000000000Z stdout F {line}\n"))
        .collect()
}

#[cfg(test)]
pub(crate) mod tests;
