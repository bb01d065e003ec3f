//! The inputs of a module. `var.vcluster` has the shape that modules for vCluster Platform expect.

use super::redact::strings;
use super::state::Outputs;
use crate::provider::{EnvironmentRequest, MachineRequest, TenantHost};
use hanse_api::meta::ObjectMeta;
use hanse_api::nodes::properties::{chosen, configured, permitted};
use hanse_api::nodes::provider::{ProviderNodeType, TerraformTemplate};
use hanse_api::nodes::scheduling::Operator;
use hanse_api::nodes::{Labels, NodeProvider, catalog};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

/// Minimum length of a word of the user data that is treated as a token.
const MIN_TOKEN_BYTES: usize = 16;

/// Everything that a run needs, except for credentials. It has no `Debug`, because it contains a join token.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Inputs {
    /// The module. Once the inputs are stored, a Git module names a commit.
    pub(super) module: TerraformTemplate,
    /// The content of the variable file.
    pub(super) variables: Value,
    /// The parts of `variables` that must not appear in logs.
    pub(super) secrets: Vec<String>,
    /// The tenant cluster that the module may use. It is not stored, because the tenant can move.
    #[serde(skip)]
    pub(super) tenant: Option<TenantHost>,
}

impl Inputs {
    pub(super) fn for_machine(
        provider: &NodeProvider,
        declared: &ProviderNodeType,
        module: &TerraformTemplate,
        request: &MachineRequest,
        environment: &Outputs,
    ) -> Self {
        let mut claim = request.claim.clone();
        claim.spec.properties = chosen(provider, &claim);
        let mut node_type = catalog::node_type(provider, declared);
        // Unlike the NodeType object, a module also gets the properties that are not labels.
        node_type.spec.properties.extend(configured(provider, declared));

        let mut properties = node_type.spec.properties.clone();
        properties.extend(claim.spec.properties.clone());

        let mut requirements = Labels::new();
        for requirement in &claim.spec.requirements {
            if let (Operator::In, [value]) = (requirement.operator, requirement.values.as_slice()) {
                requirements.insert(requirement.key.clone(), value.clone());
            }
        }
        requirements.extend(properties.clone());

        let mut input = shared(provider, &request.project, &claim.spec.v_cluster_ref, &claim.metadata);
        input["properties"] = json!(properties);
        input["requirements"] = json!(requirements);
        input["networkID"] = json!(request.network_id());
        input["nodeClaim"] = json!({ "metadata": identity(&claim.metadata), "spec": claim.spec });
        input["nodeType"] = json!({ "metadata": { "name": node_type.metadata.name }, "spec": node_type.spec });
        input["power"] = json!("on");
        input["userData"] = json!(request.user_data);
        input["nodeEnvironment"] = json!({ "metadata": { "uid": request.environment_uid } });

        let mut secrets = tokens(&request.user_data, &claim.metadata);
        secrets.push(request.user_data.clone());
        let inputs = Self {
            module: module.clone(),
            variables: json!({ "vcluster": input }),
            secrets,
            tenant: None,
        };
        inputs.with_outputs(environment)
    }

    /// Adds the outputs of the environment's infrastructure.
    pub(super) fn with_outputs(mut self, environment: &Outputs) -> Self {
        let mut outputs = Map::new();
        for (name, output) in environment {
            outputs.insert(name.clone(), output.value.clone());
            if output.sensitive {
                self.secrets
                    .extend(strings(&output.value).into_iter().map(str::to_owned));
            }
        }

        // Older modules read an output directly, and newer ones below the name of the environment's module.
        let infrastructure = Value::Object(outputs.clone());
        outputs.insert("infrastructure".to_owned(), infrastructure);
        self.variables["vcluster"]["nodeEnvironment"]["outputs"] = outputs.into();
        self
    }

    pub(super) fn for_environment(
        provider: &NodeProvider,
        module: &TerraformTemplate,
        request: &EnvironmentRequest,
    ) -> Self {
        let metadata = &request.environment.metadata;
        let mut spec = request.environment.spec.clone();
        spec.properties = permitted(provider, &spec.properties);

        let mut properties = provider.spec.properties.clone();
        // The manifests for vCluster Platform repeat the region in each node type.
        let types = provider.spec.node_types().iter().map(|own| configured(provider, own));
        let agreed = types.reduce(|mut agreed, own| {
            agreed.retain(|key, value| own.get(key) == Some(&*value));
            agreed
        });
        properties.extend(agreed.unwrap_or_default());
        properties.extend(spec.properties.clone());

        let mut input = shared(provider, &request.project, &spec.v_cluster_ref, metadata);
        input["properties"] = json!(properties);
        input["requirements"] = json!(properties);
        input["nodeEnvironment"] = json!({ "metadata": identity(metadata), "spec": spec });

        Self {
            module: module.clone(),
            variables: json!({ "vcluster": input }),
            secrets: Vec::new(),
            tenant: None,
        }
    }
}

/// Returns the fields that all modules get.
fn shared(provider: &NodeProvider, project: &str, tenant: &str, metadata: &ObjectMeta) -> Value {
    let namespace = metadata.namespace.as_deref().unwrap_or_default();
    json!({
        "name": tenant,
        "namespace": namespace,
        "project": project,
        "instance": { "metadata": { "name": tenant, "namespace": namespace } },
        "nodeProvider": { "metadata": { "name": provider.metadata.name } },
    })
}

fn identity(metadata: &ObjectMeta) -> Value {
    json!({ "name": metadata.name, "namespace": metadata.namespace, "uid": metadata.uid })
}

/// Returns the long words of the user data, because a module may print the join token on its own.
fn tokens(user_data: &str, claim: &ObjectMeta) -> Vec<String> {
    let words = user_data.split(|c: char| !c.is_ascii_alphanumeric() && c != '-' && c != '_');
    let is_token = |word: &&str| word.len() >= MIN_TOKEN_BYTES && *word != claim.uid && *word != claim.name;
    words.filter(is_token).map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn claim_sets_settings_and_replaces_properties_only_if_the_provider_permits_it() {
        let provider: NodeProvider = serde_json::from_value(json!({
            "metadata": { "name": "cloud" },
            "spec": {
                "properties": { "image": "https://example.com/os", "size": "default", "region": "a" },
                "terraform": {
                    "memberProperties": { "region": ["*"], "vcluster.com/vpc-cidr": ["*"] },
                    "nodeTypes": [{ "name": "small", "properties": { "size": "small" } }],
                },
            },
        }))
        .unwrap();
        let claim = json!({ "spec": {
            "properties": {
                "size": "huge", "image": "mine", "disk": "100", "region": "b", "vcluster.com/vpc-cidr": "10.7.0.0/16",
                "terraform.vcluster.com/credentials": "stolen",
            },
            "requirements": [{ "key": "size", "values": ["huge"] }, { "key": "rack", "values": ["a"] }],
        }});
        let request = MachineRequest {
            claim: serde_json::from_value(claim).unwrap(),
            ..MachineRequest::default()
        };
        let declared = &provider.spec.node_types()[0];
        let module = TerraformTemplate::default();
        let inputs = Inputs::for_machine(&provider, declared, &module, &request, &Outputs::new());
        let input = &inputs.variables["vcluster"];
        for properties in [&input["properties"], &input["requirements"]] {
            assert_eq!(properties["size"], "small");
            assert_eq!(properties["image"], "https://example.com/os");
            assert_eq!(properties["disk"], "100");
            assert_eq!(properties["region"], "b");
            assert_eq!(properties["vcluster.com/vpc-cidr"], "10.7.0.0/16");
        }
        assert!(!input.to_string().contains("stolen"));
        assert_eq!(input["nodeType"]["spec"]["properties"]["region"], "a");
        assert_eq!(input["requirements"]["rack"], "a");
        assert!(input["nodeType"]["spec"]["properties"]["disk"].is_null());
    }
}
