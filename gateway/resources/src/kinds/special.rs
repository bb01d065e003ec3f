//! The list of resources that have no stored objects, for discovery and the API reference.

use hanse_api::kinds::{HANSE_GROUP, LOFT_GROUP};
use hanse_apiserver::served_kinds::SpecialResource;

const AUTHORIZATION: &str = "authorization.k8s.io";

const AUTHENTICATION: &str = "authentication.k8s.io";

/// Describes a create-only resource, which takes a request and returns a result.
const fn create_only(
    group: &'static str,
    [plural, singular, kind]: [&'static str; 3],
    description: &'static str,
    example: &'static str,
) -> SpecialResource {
    SpecialResource {
        group,
        plural,
        singular,
        kind,
        verbs: &["create"],
        description,
        example,
    }
}

/// Describes a read-only resource with information about the installation.
const fn read_only([plural, singular, kind]: [&'static str; 3], description: &'static str) -> SpecialResource {
    SpecialResource {
        group: LOFT_GROUP,
        plural,
        singular,
        kind,
        verbs: &["get", "list"],
        description,
        example: "",
    }
}

const SELF_REVIEW: [&str; 3] = [
    "selfsubjectaccessreviews",
    "selfsubjectaccessreview",
    "SelfSubjectAccessReview",
];

const REVIEW: [&str; 3] = ["subjectaccessreviews", "subjectaccessreview", "SubjectAccessReview"];

const SELF_REVIEW_EXAMPLE: &str =
    r#"{ "resourceAttributes": { "group": "management.loft.sh", "resource": "projects", "verb": "list" } }"#;

const REVIEW_EXAMPLE: &str = r#"{ "user": "ann", "resourceAttributes": { "group": "management.loft.sh", "resource": "projects", "verb": "list" } }"#;

/// All resources without stored objects.
pub(crate) static ALL: &[SpecialResource] = &[
    create_only(
        LOFT_GROUP,
        ["selves", "self", "Self"],
        "Describes the caller and the caller's user or team, or the owner of the access key in `spec.accessKey`.",
        "{}",
    ),
    create_only(
        LOFT_GROUP,
        ["resetaccesskeys", "resetaccesskey", "ResetAccessKey"],
        "A one-time code with which a user sets a password at `/login/reset`. It is returned in `spec.key` and is \
         valid for `spec.ttl` seconds (one hour by default).",
        r#"{ "user": "ann" }"#,
    ),
    create_only(
        LOFT_GROUP,
        REVIEW,
        "Checks whether a user may perform an action in the management API.",
        REVIEW_EXAMPLE,
    ),
    create_only(
        LOFT_GROUP,
        SELF_REVIEW,
        "Checks whether the caller may perform an action in the management API.",
        SELF_REVIEW_EXAMPLE,
    ),
    create_only(
        LOFT_GROUP,
        [
            "rendervirtualclustertemplates",
            "rendervirtualclustertemplate",
            "RenderVirtualClusterTemplate",
        ],
        "A preview of a template's text. It renders `spec.values` with the YAML in `spec.parameters` and the built-in \
         values in `spec.loft`, and returns the result in `status.values`. It reads no stored object.",
        r#"{ "values": "team: {{ .Values.team | quote }}", "parameters": "team: blue", "loft": { "name": "dev" } }"#,
    ),
    read_only(
        ["configs", "config", "Config"],
        "The installation's configuration, without secrets. To change it, edit the servers' configuration files.",
    ),
    read_only(
        ["features", "feature", "Feature"],
        "The features of this version, under their vCluster Platform names. All of them are available to all users.",
    ),
    read_only(
        ["licenses", "license", "License"],
        "The licence and current usage. There is nothing to buy, and no usage is reported.",
    ),
    read_only(
        ["announcements", "announcement", "Announcement"],
        "Vendor announcements. Always empty, because Hanse does not fetch any.",
    ),
    create_only(
        HANSE_GROUP,
        ["scopedtokens", "scopedtoken", "ScopedToken"],
        "A token derived from the caller's access key, returned in `status.token`. It is limited to `spec.scope` \
         and to `spec.expirationSeconds` (at most one hour). It is not stored, and becomes invalid with the key.",
        r#"{ "scope": { "virtualClusters": [{ "project": "default", "virtualCluster": "demo" }] }, "expirationSeconds": 600 }"#,
    ),
    create_only(
        HANSE_GROUP,
        ["whocanreviews", "whocanreview", "WhoCanReview"],
        "Lists the users and teams that may perform an action, each with the rule that allows it.",
        SELF_REVIEW_EXAMPLE,
    ),
    SpecialResource {
        group: HANSE_GROUP,
        verbs: &["delete", "list", "update"],
        ..read_only(
            ["projectinvitations", "projectinvitation", "ProjectInvitation"],
            "An entry in a project's `spec.invitations` for the caller, named `PROJECT`, or for one of the caller's \
             teams, named `PROJECT.TEAM`. `PUT` accepts it, and `DELETE` declines it.",
        )
    },
    SpecialResource {
        group: HANSE_GROUP,
        verbs: &["get"],
        ..read_only(
            ["costreports", "costreport", "CostReport"],
            "Usage and cost of the caller's projects. The name is the grouping: `tenant`, `project` or `owner`. The \
             optional query parameters are `start` and `end` (RFC 3339), `step` (`hour`, `day` or `month`), \
             `project`, `tenant`, `owner`, `currency` and `limit`.",
        )
    },
    SpecialResource {
        group: HANSE_GROUP,
        ..read_only(
            ["gpucapacities", "gpucapacity", "GpuCapacity"],
            "The capacity, allocation, utilization, reservations and quotas of the GPUs of one model, by region, \
             project and tenant cluster. It lists the projects whose node claims the caller may list, and the models \
             that those may use. The optional query parameter `project` selects one project.",
        )
    },
    create_only(
        AUTHORIZATION,
        SELF_REVIEW,
        "Checks whether the caller may perform an action (`kubectl auth can-i`).",
        SELF_REVIEW_EXAMPLE,
    ),
    create_only(
        AUTHORIZATION,
        REVIEW,
        "Checks whether a user may perform an action.",
        REVIEW_EXAMPLE,
    ),
    create_only(
        AUTHORIZATION,
        [
            "selfsubjectrulesreviews",
            "selfsubjectrulesreview",
            "SelfSubjectRulesReview",
        ],
        "Lists the actions that the caller may perform (`kubectl auth can-i --list`).",
        r#"{ "namespace": "p-default" }"#,
    ),
    create_only(
        AUTHENTICATION,
        ["selfsubjectreviews", "selfsubjectreview", "SelfSubjectReview"],
        "Describes the caller (`kubectl auth whoami`).",
        "{}",
    ),
];
