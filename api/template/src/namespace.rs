//! Renders the `namespacePattern` of a project.

use crate::rendering::{BuiltIns, render_name};
use hanse_api::Cause;
use hanse_api::tenants::host_namespace::{NamespacePattern, check_name};
use hanse_api::tenants::{InstanceKind, VirtualClusterInstance};

/// Maximum size of a pattern in bytes.
const MAX_PATTERN_BYTES: usize = 1024;
/// Number of characters of a rendered name that a message quotes.
const MAX_QUOTED_CHARS: usize = 100;

/// Returns the errors of a project's patterns.
pub fn validate(patterns: &NamespacePattern) -> Vec<Cause> {
    let sample = BuiltIns {
        name: "name",
        project: "project",
        cluster: "cluster",
        user: "user",
        team: "team",
        ..BuiltIns::default()
    };

    let mut causes = Vec::new();
    for (field, kind) in [("space", InstanceKind::Space), ("virtualCluster", InstanceKind::Tenant)] {
        let pattern = patterns.of(kind);
        if !pattern.is_empty()
            && let Err(reason) = checked_name(pattern, sample)
        {
            let message = format!("Invalid value: {reason}");
            causes.push(Cause::invalid(format!("spec.namespacePattern.{field}"), message));
        }
    }
    causes
}

/// Returns the namespace that `pattern` gives a new instance.
///
/// # Errors
///
/// Returns the reason if the result is not a name that an instance may have, or depends on a host that is not known.
pub fn render(pattern: &str, instance: &VirtualClusterInstance) -> Result<String, String> {
    // The name on the host is the user's choice, and the namespace is what is being rendered.
    let built_ins = BuiltIns {
        name_on_host: "",
        namespace: "",
        ..BuiltIns::of(instance, None)
    };

    let on = |cluster| render_name(pattern, BuiltIns { cluster, ..built_ins });
    if built_ins.cluster.is_empty() && on("a") != on("b") {
        return Err("it uses the name of the connected cluster, so spec.clusterRef.cluster must be set".to_owned());
    }
    checked_name(pattern, built_ins)
}

fn checked_name(pattern: &str, built_ins: BuiltIns<'_>) -> Result<String, String> {
    if pattern.len() > MAX_PATTERN_BYTES {
        return Err(format!("it must have at most {MAX_PATTERN_BYTES} bytes"));
    }

    let name = render_name(pattern, built_ins)?;
    let quoted: String = name.chars().take(MAX_QUOTED_CHARS).collect();
    check_name(&name).map_err(|reason| format!("it gives the namespace {quoted:?}: {reason}"))?;
    Ok(name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn pattern_gives_a_valid_name_or_says_why_not() {
        let usual = "{{.Values.loft.project}}-v-{{.Values.loft.name}}";
        let long = "a".repeat(60);
        for (pattern, name, cluster, expected) in [
            (usual, "dev", "", Ok("shop-v-dev")),
            (
                "{{ .Values.loft.user.name }}-{{ .Values.loft.virtualClusterName }}",
                "1",
                "",
                Ok("ann-1"),
            ),
            ("x-{{ .Values.loft.cluster }}", "dev", "eu", Ok("x-eu")),
            (
                "x-{{ .Values.loft.cluster }}",
                "dev",
                "",
                Err("spec.clusterRef.cluster"),
            ),
            ("{{ .Values.loft.name }}", "kube-system", "", Err("reserved")),
            (usual, long.as_str(), "", Err("it gives the namespace")),
        ] {
            let instance = json!({
                "metadata": { "name": name, "namespace": "p-shop" },
                "spec": { "owner": { "user": "ann" }, "clusterRef": { "cluster": cluster, "virtualCluster": "other" } },
            });
            match (render(pattern, &serde_json::from_value(instance).unwrap()), expected) {
                (Ok(rendered), Ok(expected)) => assert_eq!(rendered, expected),
                (Err(reason), Err(expected)) => assert!(reason.contains(expected), "{reason}"),
                (rendered, _) => panic!("{pattern} {name}: {rendered:?}"),
            }
        }
    }

    #[test]
    fn pattern_that_can_give_no_name_is_invalid() {
        for (space, is_valid) in [
            ("", true),
            ("s-{{ .Values.loft.name }}", true),
            ("{{", false),
            ("A", false),
        ] {
            let patterns = NamespacePattern {
                space: space.into(),
                ..NamespacePattern::default()
            };
            assert_eq!(validate(&patterns).is_empty(), is_valid, "{space}");
        }
    }
}
