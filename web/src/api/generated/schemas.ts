// Generated from the OpenAPI document of the management API. Do not edit.
export type paths = Record<string, never>;
export type webhooks = Record<string, never>;
export interface components {
    schemas: {
        /** @description Standard object metadata. */
        "io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta": {
            /** @description Arbitrary key-value metadata for users and tools. */
            annotations?: {
                [key: string]: string;
            };
            /**
             * Format: date-time
             * @description Time at which the object was created.
             */
            creationTimestamp?: string;
            /**
             * Format: int64
             * @description Seconds allowed for graceful deletion.
             */
            deletionGracePeriodSeconds?: number;
            /**
             * Format: date-time
             * @description Time at which deletion was requested.
             */
            deletionTimestamp?: string;
            /** @description Must be empty before the object is deleted. Each entry names a component that cleans up first. */
            finalizers?: string[];
            /** @description Prefix from which the server generates a name if none is given. */
            generateName?: string;
            /**
             * Format: int64
             * @description Sequence number of the desired state.
             */
            generation?: number;
            /** @description Key-value pairs for selecting objects. */
            labels?: {
                [key: string]: string;
            };
            /** @description Records which manager set which fields. */
            managedFields?: {
                apiVersion?: string;
                fieldsType?: string;
                fieldsV1?: Record<string, unknown>;
                manager?: string;
                operation?: string;
                subresource?: string;
                /** Format: date-time */
                time?: string;
            }[];
            /** @description Name of the object, unique within its kind and namespace. */
            name?: string;
            /** @description Namespace of the object. Absent for cluster-scoped kinds. */
            namespace?: string;
            /** @description Owners of this object. It is garbage collected when all of them are deleted. */
            ownerReferences?: {
                apiVersion: string;
                blockOwnerDeletion?: boolean;
                controller?: boolean;
                kind: string;
                name: string;
                uid: string;
            }[];
            /** @description Revision of the last change. */
            resourceVersion?: string;
            /** @description Deprecated and never set. */
            selfLink?: string;
            /** @description Unique ID of the object. It is never reused, even for the same name. */
            uid?: string;
        };
        /** @description A connected cluster, which runs the control planes of tenant clusters. Its agent enrols with a token (subresource `enrolmenttoken`) and dials out to the servers. */
        "sh.loft.management.v1.Cluster": {
            /** @description Group and version of this object. */
            apiVersion?: string;
            /** @description Kind of this object. */
            kind?: string;
            /** @description Standard object metadata. */
            metadata?: components["schemas"]["io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta"];
            /** @description Desired state of a connected cluster. */
            spec?: {
                /** @description Access list: the verbs that users and teams may use on the object. */
                access?: {
                    /** @description Name of the entry. */
                    name?: string;
                    /** @description Subresources that the verbs also apply to. */
                    subresources?: string[];
                    /** @description Names of teams. */
                    teams?: string[];
                    /** @description Names of users. `*` matches all users. */
                    users?: string[];
                    /** @description Allowed verbs. */
                    verbs?: string[];
                }[];
                /** @description Integration with Argo CD. Not supported in this version. */
                argoCD?: Record<string, unknown>;
                /** @description Credentials for a cluster without an agent. Not supported in this version. */
                config?: Record<string, unknown>;
                /** @description Human-readable description. */
                description?: string;
                /** @description Human-readable name. */
                displayName?: string;
                /** @description True if the management control plane runs in this cluster. Not supported in this version. */
                local?: boolean;
                /** @description Namespace of the agent. Not supported in this version. */
                managementNamespace?: string;
                /** @description Metrics settings. Not supported in this version. */
                metrics?: Record<string, unknown>;
                /** @description True if the cluster is connected through an agent that dials out. */
                networkPeer?: boolean;
                /** @description Cost settings. Not supported in this version. */
                opencost?: Record<string, unknown>;
                /** @description User or team that owns the object. */
                owner?: {
                    /** @description Name of a team. */
                    team?: string;
                    /** @description Name of a user. */
                    user?: string;
                };
                /** @description If true, no new tenant clusters are placed on this cluster. */
                unusable?: boolean;
            };
            /** @description Observed state of a connected cluster. */
            status?: {
                /** @description Conditions that describe the current state. */
                conditions?: {
                    /**
                     * Format: date-time
                     * @description Time at which `status` last changed.
                     */
                    lastTransitionTime?: string;
                    /** @description Human-readable explanation. */
                    message?: string;
                    /**
                     * Format: int64
                     * @description Generation of `spec` that the condition was computed for.
                     */
                    observedGeneration?: number;
                    /** @description Machine-readable reason, in CamelCase. */
                    reason?: string;
                    /** @description `True`, `False` or `Unknown`. */
                    status?: string;
                    /** @description Type of the condition, in CamelCase. */
                    type: string;
                }[];
                /** @description Kubernetes version of new tenant clusters that request none. */
                defaultKubernetesVersion?: string;
                /** @description Kubernetes versions that tenant clusters can run here, newest first. */
                kubernetesVersions?: string[];
                /** @description Human-readable explanation of the phase. */
                message?: string;
                /** @description True if the cluster's agent is connected to the coordinator of its region. */
                online?: boolean;
                /** @description Lifecycle phase: empty (no agent yet), `Initialized` or `Failed`. */
                phase?: string;
                /** @description Machine-readable reason for the phase. */
                reason?: string;
            };
        };
        /** @description Grants users and teams direct access to connected clusters, as opposed to the tenant clusters that run there. Granting access requires the `bind` permission on each cluster. */
        "sh.loft.management.v1.ClusterAccess": {
            /** @description Group and version of this object. */
            apiVersion?: string;
            /** @description Kind of this object. */
            kind?: string;
            /** @description Standard object metadata. */
            metadata?: components["schemas"]["io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta"];
            /** @description Connected clusters, and the users and teams that may access them. */
            spec?: {
                /** @description Access list: the verbs that users and teams may use on the object. */
                access?: {
                    /** @description Name of the entry. */
                    name?: string;
                    /** @description Subresources that the verbs also apply to. */
                    subresources?: string[];
                    /** @description Names of teams. */
                    teams?: string[];
                    /** @description Names of users. `*` matches all users. */
                    users?: string[];
                    /** @description Allowed verbs. */
                    verbs?: string[];
                }[];
                /** @description Names of connected clusters. `*` matches all clusters. */
                clusters?: string[];
                /** @description Human-readable description. */
                description?: string;
                /** @description Human-readable name. */
                displayName?: string;
                /** @description Users, teams and roles that apply in each of the clusters. */
                localClusterAccessTemplate?: {
                    /** @description Labels and annotations of the objects created in the clusters. Not supported in this version. */
                    metadata?: {
                        /** @description Labels. */
                        labels?: {
                            [key: string]: string;
                        };
                    };
                    /** @description Users and teams, and their roles in the cluster. */
                    spec?: {
                        /** @description ClusterRoles that are granted in the clusters. */
                        clusterRoles?: {
                            /** @description Name of a ClusterRoleTemplate with `management: true`, or `loft-management-admin`. */
                            name?: string;
                        }[];
                        /** @description Human-readable description. */
                        description?: string;
                        /** @description Human-readable name. */
                        displayName?: string;
                        /** @description Precedence when several ClusterAccess objects apply. Not supported in this version. */
                        priority?: number;
                        /** @description Names of teams that are granted access. */
                        teams?: string[];
                        /** @description Users or teams that are granted access. */
                        users?: {
                            /** @description Name of a team. */
                            team?: string;
                            /** @description Name of a user. `*` matches all users. */
                            user?: string;
                        }[];
                    };
                };
                /** @description User or team that owns the object. */
                owner?: {
                    /** @description Name of a team. */
                    team?: string;
                    /** @description Name of a user. */
                    user?: string;
                };
            };
            /** @description Observed state. */
            status?: Record<string, unknown>;
        };
        /** @description A role with Kubernetes RBAC rules, which can be granted to users and teams or, with the label `loft.sh/project-role=true`, to project members. Without `management`, it is a ClusterRole in the tenant clusters whose access rules name it. Users cannot define a role with more permissions than they have. */
        "sh.loft.management.v1.ClusterRoleTemplate": {
            /** @description Group and version of this object. */
            apiVersion?: string;
            /** @description Kind of this object. */
            kind?: string;
            /** @description Standard object metadata. */
            metadata?: components["schemas"]["io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta"];
            /** @description Definition of a role. */
            spec?: {
                /** @description Access list: the verbs that users and teams may use on the object. */
                access?: {
                    /** @description Name of the entry. */
                    name?: string;
                    /** @description Subresources that the verbs also apply to. */
                    subresources?: string[];
                    /** @description Names of teams. */
                    teams?: string[];
                    /** @description Names of users. `*` matches all users. */
                    users?: string[];
                    /** @description Allowed verbs. */
                    verbs?: string[];
                }[];
                /** @description Rules of the role. */
                clusterRoleTemplate?: {
                    /** @description If set, the role aggregates the rules of other management API roles, and its own rules are ignored. */
                    aggregationRule?: {
                        /** @description Label selectors. A role is included if it matches any of them. */
                        clusterRoleSelectors?: {
                            /** @description Labels that the ClusterRoleTemplate must have. An empty map selects nothing. */
                            matchLabels?: {
                                [key: string]: string;
                            };
                        }[];
                    };
                    /** @description Labels of the role in tenant clusters. */
                    metadata?: {
                        /** @description Labels. */
                        labels?: {
                            [key: string]: string;
                        };
                    };
                    /** @description Rules that the role grants. */
                    rules?: {
                        /** @description API groups; the core group is "". */
                        apiGroups?: string[];
                        /** @description Non-resource paths. A trailing `*` matches any suffix. */
                        nonResourceURLs?: string[];
                        /** @description Names of individual objects. An empty list matches all objects. `*` is not a wildcard here. */
                        resourceNames?: string[];
                        /** @description Resources, as `resource` or `resource/subresource`. */
                        resources?: string[];
                        /** @description Verbs that the rule allows. */
                        verbs?: string[];
                    }[];
                };
                /** @description Connected clusters in which the role is created. Not supported in this version. */
                clusters?: unknown[];
                /** @description Human-readable description. */
                description?: string;
                /** @description Human-readable name. */
                displayName?: string;
                /**
                 * @description If true, this is a role of the management API, and the label `loft.sh/project-role: "true"` allows its use in
                 *     projects. If false, the role is created in the tenant clusters whose access rules refer to it.
                 */
                management?: boolean;
                /** @description User or team that owns the object. */
                owner?: {
                    /** @description Name of a team. */
                    team?: string;
                    /** @description Name of a user. */
                    user?: string;
                };
            };
            /** @description Observed state. */
            status?: Record<string, unknown>;
        };
        /** @description An audit event: who performed which action, and with what result. */
        "sh.loft.management.v1.Event": {
            /** @description Group and version of this object. */
            apiVersion?: string;
            /** @description Kind of this object. */
            kind?: string;
            /** @description Standard object metadata. */
            metadata?: components["schemas"]["io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta"];
            /** @description Desired state. */
            spec?: Record<string, unknown>;
            /** @description Observed state. */
            status?: Record<string, unknown>;
        };
        /** @description An application that uses Hanse as its OpenID provider. Its secret is stored as a hash and never returned. */
        "sh.loft.management.v1.OIDCClient": {
            /** @description Group and version of this object. */
            apiVersion?: string;
            /** @description Kind of this object. */
            kind?: string;
            /** @description Standard object metadata. */
            metadata?: components["schemas"]["io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta"];
            /** @description Configuration of an OIDC client. */
            spec?: {
                /** @description The `client_id`. It always equals the object's name, which makes it unique. */
                clientId?: string;
                /** @description Random client secret of at least 32 characters. Only its hash is stored, and it is never returned. */
                clientSecret?: string;
                /** @description Human-readable name. */
                name?: string;
                /** @description True for a public client, which has no secret, such as an application that runs on users' machines. */
                public?: boolean;
                /** @description Allowed redirect URIs, compared exactly. Each must use HTTPS, or HTTP on a loopback address. */
                redirectURIs?: string[];
            };
            /** @description Observed state. */
            status?: Record<string, unknown>;
        };
        /** @description The access keys of the caller and of the caller's teams. A key is returned only once, in the response to its creation. */
        "sh.loft.management.v1.OwnedAccessKey": {
            /** @description Group and version of this object. */
            apiVersion?: string;
            /** @description Kind of this object. */
            kind?: string;
            /** @description Standard object metadata. */
            metadata?: components["schemas"]["io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta"];
            /** @description Owner, scope and lifetime of an access key. */
            spec?: {
                /** @description The objects that the key depends on. Set by the server, and absent on keys from earlier versions. */
                binding?: {
                    /**
                     * @description The user or team that created the key for another owner. The key is valid only while its creator could create it
                     *     again.
                     */
                    creator?: {
                        /** @description Name of the team, if the creator used a team's key. */
                        team?: string;
                        /** @description UID of the user or team. */
                        uid?: string;
                        /** @description Name of the user. */
                        user?: string;
                    };
                    /** @description True if the key is the direct result of a login by password or at an identity provider. */
                    login?: boolean;
                    /** @description UID of the user or team that the key authenticates as. */
                    ownerUid?: string;
                    /** @description The key with which this key was created. This key is valid only while its parent is. */
                    parent?: {
                        /** @description Name of the key. */
                        name?: string;
                        /** @description UID of the key. */
                        uid?: string;
                    };
                    /** @description UIDs of the objects that the scope names, by `RESOURCE/NAME` or `RESOURCE/NAMESPACE/NAME`. */
                    scopeUids?: {
                        [key: string]: string;
                    };
                };
                /** @description Human-readable description. */
                description?: string;
                /** @description If true, the key is rejected. */
                disabled?: boolean;
                /** @description True if the key's owner disabled it, and may therefore enable it again. Set by the server. */
                disabledByOwner?: boolean;
                /** @description Human-readable name. */
                displayName?: string;
                /**
                 * Format: date-time
                 * @description Time at which the key expires.
                 */
                expires?: string;
                /** @description The secret key. It is returned only in the response to the create request. */
                key?: string;
                /**
                 * Format: date-time
                 * @description Time at which the secret was last rotated.
                 */
                rotated?: string;
                /** @description Restrictions on what the key may access. */
                scope?: {
                    /** @description Connected clusters that the key may access. */
                    clusters?: {
                        /** @description Name of the connected cluster, or `*` for all clusters. */
                        cluster?: string;
                    }[];
                    /** @description Projects that the key may access, including their tenant clusters. */
                    projects?: {
                        /** @description Name of the project, or `*` for all projects. */
                        project?: string;
                    }[];
                    /**
                     * @description If true, the key is valid only for the Kubernetes APIs of the clusters in the scope, and for no part of the
                     *     management API.
                     */
                    proxyOnly?: boolean;
                    /** @description Predefined scopes for automated clients. */
                    roles?: {
                        /** @description Name of the role. `vcluster` allows the requests that a tenant cluster makes about itself. */
                        role?: string;
                    }[];
                    /** @description Individual tenant clusters that the key may access. */
                    virtualClusters?: {
                        /** @description Name of the project, or `*` for all projects. */
                        project?: string;
                        /** @description Name of the tenant cluster, or `*` for all tenant clusters. */
                        virtualCluster?: string;
                    }[];
                };
                /** @description Identity provider session that the key was created from. The key is revoked when that session ends. */
                session?: string;
                /** @description Name of the team that the key authenticates as, if it does not belong to a user. */
                team?: string;
                /** @description Lifetime of the key in seconds. It is set on creation. */
                ttl?: number;
                /**
                 * Format: int64
                 * @description Seconds of inactivity after which the key expires. 0 disables this limit.
                 */
                ttlAfterLastActivity?: number;
                /** @description Type of the key: `User`, `Login` (created by a login), `Reset` (can only set a password), or empty. */
                type?: string;
                /** @description Name of the user that the key authenticates as. */
                user?: string;
            };
            /** @description Observed state of an access key. It is computed on request. */
            status?: {
                /** @description Reason why the key is rejected. Absent for a valid key. */
                invalidReason?: string;
                /**
                 * Format: date-time
                 * @description Time at which the key was last used. It may lag by a few minutes.
                 */
                lastActivity?: string;
                /**
                 * Format: date-time
                 * @description Time until which the previous secret remains valid.
                 */
                previousExpires?: string;
            };
        };
        /** @description A project, which defines who may create tenant clusters in it and on which connected clusters they may run. Its objects are in the namespace `p-NAME` and are deleted with it. */
        "sh.loft.management.v1.Project": {
            /** @description Group and version of this object. */
            apiVersion?: string;
            /** @description Kind of this object. */
            kind?: string;
            /** @description Standard object metadata. */
            metadata?: components["schemas"]["io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta"];
            /** @description Desired state of a project. vCluster Platform fields that this version does not implement are preserved. */
            spec?: {
                /** @description Access list: the verbs that users and teams may use on the object. */
                access?: {
                    /** @description Name of the entry. */
                    name?: string;
                    /** @description Subresources that the verbs also apply to. */
                    subresources?: string[];
                    /** @description Names of teams. */
                    teams?: string[];
                    /** @description Names of users. `*` matches all users. */
                    users?: string[];
                    /** @description Allowed verbs. */
                    verbs?: string[];
                }[];
                /** @description Connected clusters that the project's tenant clusters may run on. An empty list allows none, and `*` allows all. */
                allowedClusters?: {
                    /** @description Name of the cluster, or `*` for all clusters. */
                    name: string;
                }[];
                /** @description Node profiles that the project may use. Not supported in this version. */
                allowedNodeProfiles?: unknown[];
                /** @description Node types that the project may use. Not supported in this version. */
                allowedNodeTypes?: unknown[];
                /** @description Runners that the project may use. Not supported in this version. */
                allowedRunners?: unknown[];
                /** @description Templates that the project's tenant clusters may be created from. An empty list allows none. */
                allowedTemplates?: {
                    /** @description API group of the kind: `storage.loft.sh` or `management.loft.sh`, which mean the same. */
                    group?: string;
                    /** @description True for the template that is used if a member must use one and names none. */
                    isDefault?: boolean;
                    /** @description `VirtualClusterTemplate` (the default) or `SpaceTemplate`. */
                    kind?: string;
                    /** @description Name of the template, or `*` for all templates. */
                    name?: string;
                }[];
                /** @description Integration with Argo CD. Not supported in this version. */
                argoCD?: Record<string, unknown>;
                /** @description Node profile for tenant clusters that do not specify one. Not supported in this version. */
                defaultNodeProfile?: string;
                /** @description Human-readable description. */
                description?: string;
                /** @description Human-readable name. */
                displayName?: string;
                /** @description Users and teams that are members of the project. */
                members?: {
                    /** @description Role in the project. */
                    clusterRole?: string;
                    /** @description API group of the member's kind. */
                    group?: string;
                    /** @description `User` or `Team`. */
                    kind?: string;
                    /** @description Name of the user or team, or `*` for all users. */
                    name?: string;
                }[];
                /** @description Pattern for the names of host namespaces. Not supported in this version. */
                namespacePattern?: Record<string, unknown>;
                /** @description Labels and annotations of the project's namespace. Not supported in this version. */
                namespaceTemplate?: Record<string, unknown>;
                /** @description User or team that owns the object. */
                owner?: {
                    /** @description Name of a team. */
                    team?: string;
                    /** @description Name of a user. */
                    user?: string;
                };
                /** @description Limits on the number of tenant clusters and on what runs in them. */
                quotas?: {
                    /** @description Limits for all tenant clusters of the project together, such as `virtualclusterinstances` or `requests.cpu`. */
                    project?: {
                        [key: string]: string;
                    };
                    /** @description Limits for the tenant clusters of each owner, which is a user or a team. */
                    user?: {
                        [key: string]: string;
                    };
                };
                /** @description Requires tenant clusters to be created from a preset. Not supported in this version. */
                requirePreset?: Record<string, unknown>;
                /** @description With `disabled: true`, members may create tenant clusters without a template. */
                requireTemplate?: {
                    /** @description If true, no template is required. */
                    disabled?: boolean;
                };
                /** @description Integration with Vault. Not supported in this version. */
                vault?: Record<string, unknown>;
            };
            /** @description Observed state of a project. */
            status?: {
                /** @description Conditions that describe the current state. */
                conditions?: {
                    /**
                     * Format: date-time
                     * @description Time at which `status` last changed.
                     */
                    lastTransitionTime?: string;
                    /** @description Human-readable explanation. */
                    message?: string;
                    /**
                     * Format: int64
                     * @description Generation of `spec` that the condition was computed for.
                     */
                    observedGeneration?: number;
                    /** @description Machine-readable reason, in CamelCase. */
                    reason?: string;
                    /** @description `True`, `False` or `Unknown`. */
                    status?: string;
                    /** @description Type of the condition, in CamelCase. */
                    type: string;
                }[];
                /** @description Limits and usage of the quotas. Computed on get and list. */
                quotas?: Record<string, unknown>;
            };
        };
        /** @description Named values of a project, stored sealed. */
        "sh.loft.management.v1.ProjectSecret": {
            /** @description Group and version of this object. */
            apiVersion?: string;
            /** @description Kind of this object. */
            kind?: string;
            /** @description Standard object metadata. */
            metadata?: components["schemas"]["io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta"];
            /** @description Contents of a secret. */
            spec?: {
                /** @description Access list: the verbs that users and teams may use on the object. */
                access?: {
                    /** @description Name of the entry. */
                    name?: string;
                    /** @description Subresources that the verbs also apply to. */
                    subresources?: string[];
                    /** @description Names of teams. */
                    teams?: string[];
                    /** @description Names of users. `*` matches all users. */
                    users?: string[];
                    /** @description Allowed verbs. */
                    verbs?: string[];
                }[];
                /** @description Base64-encoded values by key. They are stored sealed. */
                data?: {
                    [key: string]: string;
                };
                /** @description Human-readable description. */
                description?: string;
                /** @description Human-readable name. */
                displayName?: string;
                /** @description User or team that owns the object. */
                owner?: {
                    /** @description Name of a team. */
                    team?: string;
                    /** @description Name of a user. */
                    user?: string;
                };
            };
            /** @description Observed state. */
            status?: Record<string, unknown>;
        };
        /** @description Named values of the installation, stored sealed, in the namespace `vcluster-platform`. */
        "sh.loft.management.v1.SharedSecret": {
            /** @description Group and version of this object. */
            apiVersion?: string;
            /** @description Kind of this object. */
            kind?: string;
            /** @description Standard object metadata. */
            metadata?: components["schemas"]["io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta"];
            /** @description Contents of a secret. */
            spec?: {
                /** @description Access list: the verbs that users and teams may use on the object. */
                access?: {
                    /** @description Name of the entry. */
                    name?: string;
                    /** @description Subresources that the verbs also apply to. */
                    subresources?: string[];
                    /** @description Names of teams. */
                    teams?: string[];
                    /** @description Names of users. `*` matches all users. */
                    users?: string[];
                    /** @description Allowed verbs. */
                    verbs?: string[];
                }[];
                /** @description Base64-encoded values by key. They are stored sealed. */
                data?: {
                    [key: string]: string;
                };
                /** @description Human-readable description. */
                description?: string;
                /** @description Human-readable name. */
                displayName?: string;
                /** @description User or team that owns the object. */
                owner?: {
                    /** @description Name of a team. */
                    team?: string;
                    /** @description Name of a user. */
                    user?: string;
                };
            };
            /** @description Observed state. */
            status?: Record<string, unknown>;
        };
        /** @description A team. Its members belong to the group `loft:team:NAME` and share its roles and access keys. */
        "sh.loft.management.v1.Team": {
            /** @description Group and version of this object. */
            apiVersion?: string;
            /** @description Kind of this object. */
            kind?: string;
            /** @description Standard object metadata. */
            metadata?: components["schemas"]["io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta"];
            /** @description Members and roles of a team. */
            spec?: {
                /** @description Access list: the verbs that users and teams may use on the object. */
                access?: {
                    /** @description Name of the entry. */
                    name?: string;
                    /** @description Subresources that the verbs also apply to. */
                    subresources?: string[];
                    /** @description Names of teams. */
                    teams?: string[];
                    /** @description Names of users. `*` matches all users. */
                    users?: string[];
                    /** @description Allowed verbs. */
                    verbs?: string[];
                }[];
                /** @description Roles in the management API. */
                clusterRoles?: {
                    /** @description Name of a ClusterRoleTemplate with `management: true`, or `loft-management-admin`. */
                    name?: string;
                }[];
                /** @description Human-readable description. */
                description?: string;
                /** @description Human-readable name. */
                displayName?: string;
                /** @description Groups whose members are in the team. */
                groups?: string[];
                /** @description Secrets with credentials for container registries. Not supported in this version. */
                imagePullSecrets?: unknown[];
                /** @description User or team that owns the object. */
                owner?: {
                    /** @description Name of a team. */
                    team?: string;
                    /** @description Name of a user. */
                    user?: string;
                };
                /** @description Short name. */
                username?: string;
                /** @description Names of the users in the team. */
                users?: string[];
            };
            /** @description Observed state. */
            status?: Record<string, unknown>;
        };
        /** @description A user who can log in or own access keys. Every user can read their own object. */
        "sh.loft.management.v1.User": {
            /** @description Group and version of this object. */
            apiVersion?: string;
            /** @description Kind of this object. */
            kind?: string;
            /** @description Standard object metadata. */
            metadata?: components["schemas"]["io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta"];
            /** @description Profile, groups and roles of a user. */
            spec?: {
                /** @description Access list: the verbs that users and teams may use on the object. */
                access?: {
                    /** @description Name of the entry. */
                    name?: string;
                    /** @description Subresources that the verbs also apply to. */
                    subresources?: string[];
                    /** @description Names of teams. */
                    teams?: string[];
                    /** @description Names of users. `*` matches all users. */
                    users?: string[];
                    /** @description Allowed verbs. */
                    verbs?: string[];
                }[];
                /** @description Roles in the management API. */
                clusterRoles?: {
                    /** @description Name of a ClusterRoleTemplate with `management: true`, or `loft-management-admin`. */
                    name?: string;
                }[];
                /** @description Human-readable description. */
                description?: string;
                /** @description If true, the user's credentials are rejected. */
                disabled?: boolean;
                /** @description Human-readable name. */
                displayName?: string;
                /** @description Email address. */
                email?: string;
                /** @description Groups of the user, in addition to those that the system assigns. */
                groups?: string[];
                /** @description Profile picture. */
                icon?: string;
                /** @description Secrets with credentials for container registries. Not supported in this version. */
                imagePullSecrets?: unknown[];
                /** @description User or team that owns the object. */
                owner?: {
                    /** @description Name of a team. */
                    team?: string;
                    /** @description Name of a user. */
                    user?: string;
                };
                /** @description Groups assigned by identity providers. Each login replaces the groups from that provider. */
                ssoGroups?: string[];
                /** @description Subject of the user at an identity provider. */
                subject?: string;
                /** @description Login name. */
                username?: string;
            };
            /** @description Observed state of a user. It is computed on request. */
            status?: {
                /** @description Names of the teams that the user belongs to. */
                teams?: string[];
            };
        };
        /** @description A tenant cluster in a project. Its placement (`spec.clusterRef`) is decided once and is then immutable. With `?extended=true`, responses include what the caller may do with it. */
        "sh.loft.management.v1.VirtualClusterInstance": {
            /** @description Group and version of this object. */
            apiVersion?: string;
            /** @description Kind of this object. */
            kind?: string;
            /** @description Standard object metadata. */
            metadata?: components["schemas"]["io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta"];
            /** @description Desired state of a tenant cluster. Fields that this version does not implement are preserved. */
            spec?: {
                /** @description Access list: the verbs that users and teams may use on the object. */
                access?: {
                    /** @description Name of the entry. */
                    name?: string;
                    /** @description Subresources that the verbs also apply to. */
                    subresources?: string[];
                    /** @description Names of teams. */
                    teams?: string[];
                    /** @description Names of users. `*` matches all users. */
                    users?: string[];
                    /** @description Allowed verbs. */
                    verbs?: string[];
                }[];
                /** @description Host of the tenant cluster. Placement fills in empty fields. */
                clusterRef?: {
                    /** @description Name of the connected cluster. */
                    cluster?: string;
                    /** @description Host namespace. */
                    namespace?: string;
                    /** @description Name in the host namespace, as shown by the `vcluster` CLI. */
                    virtualCluster?: string;
                };
                /** @description Human-readable description. */
                description?: string;
                /** @description Human-readable name. */
                displayName?: string;
                /** @description True if the tenant cluster is managed externally. Not supported in this version. */
                external?: boolean;
                /** @description Rules that grant roles inside the tenant cluster. */
                extraAccessRules?: {
                    /** @description ClusterRole that they have in the tenant cluster. */
                    clusterRole?: string;
                    /** @description Names of teams. */
                    teams?: string[];
                    /** @description Names of users. `*` matches all users. */
                    users?: string[];
                }[];
                /** @description True if the tenant cluster is reached through its own tunnel. Not supported in this version. */
                networkPeer?: boolean;
                /** @description User or team that owns the object. */
                owner?: {
                    /** @description Name of a team. */
                    team?: string;
                    /** @description Name of a user. */
                    user?: string;
                };
                /** @description Values of the template's parameters, as YAML. */
                parameters?: string;
                /** @description True if the tenant cluster has no host cluster. Not supported in this version. */
                standalone?: boolean;
                /** @description Inline template that defines the tenant cluster. */
                template?: {
                    /** @description Roles inside the tenant cluster. */
                    access?: {
                        /** @description ClusterRole of the users that no rule matches. */
                        defaultClusterRole?: string;
                        /** @description Rules that grant roles inside the tenant cluster. */
                        rules?: {
                            /** @description ClusterRole that they have in the tenant cluster. */
                            clusterRole?: string;
                            /** @description Names of teams. */
                            teams?: string[];
                            /** @description Names of users. `*` matches all users. */
                            users?: string[];
                        }[];
                    };
                    /** @description Settings of the VirtualClusterInstance. */
                    instanceTemplate?: {
                        /** @description Labels and annotations that are set on the tenant cluster. */
                        metadata?: {
                            /** @description Annotations. */
                            annotations?: {
                                [key: string]: string;
                            };
                            /** @description Labels. */
                            labels?: {
                                [key: string]: string;
                            };
                        };
                    };
                    /** @description Labels and annotations that are set on the tenant cluster. */
                    metadata?: {
                        /** @description Annotations. */
                        annotations?: {
                            [key: string]: string;
                        };
                        /** @description Labels. */
                        labels?: {
                            [key: string]: string;
                        };
                    };
                };
                /** @description Template that the tenant cluster is created from. It excludes `template`. */
                templateRef?: {
                    /** @description Name of the template. */
                    name?: string;
                    /** @description If true, the current content of an unversioned template is applied once, and the field is reset. */
                    syncOnce?: boolean;
                    /** @description Version, or a pattern such as `1.x.x`. If it is empty at creation, it is set to the latest version. */
                    version?: string;
                };
            };
            /** @description Observed state of a tenant cluster. */
            status?: {
                /** @description Template from which the definition was rendered. Absent until the template is resolved for the host. */
                appliedTemplate?: {
                    /** @description Digests of the inputs from which the definition was rendered. */
                    inputs?: {
                        /** @description Digest of its owner, its host and the host's annotations. */
                        context?: string;
                        /** @description Digest of the tenant cluster's `templateRef` and `parameters`. */
                        request?: string;
                        /** @description Digest of the selected version of the template. */
                        template?: string;
                    };
                    /** @description Name of the template. */
                    name?: string;
                    /** @description Version of the template. Empty if it is unversioned. */
                    version?: string;
                };
                /** @description True if the caller may update the tenant cluster. Computed on request. */
                canUpdate?: boolean;
                /** @description True if the caller may use the tenant cluster. Computed on request. */
                canUse?: boolean;
                /** @description Conditions that describe the current state. */
                conditions?: {
                    /**
                     * Format: date-time
                     * @description Time at which `status` last changed.
                     */
                    lastTransitionTime?: string;
                    /** @description Human-readable explanation. */
                    message?: string;
                    /**
                     * Format: int64
                     * @description Generation of `spec` that the condition was computed for.
                     */
                    observedGeneration?: number;
                    /** @description Machine-readable reason, in CamelCase. */
                    reason?: string;
                    /** @description `True`, `False` or `Unknown`. */
                    status?: string;
                    /** @description Type of the condition, in CamelCase. */
                    type: string;
                }[];
                /** @description Settings with which the control plane last ran successfully. It starts with them when it wakes. */
                controlPlane?: Record<string, unknown>;
                /** @description Automatic deletion, and earlier deletions. */
                deletion?: {
                    /** @description True if it is being deleted for inactivity. */
                    automatic?: boolean;
                    /** @description Connected cluster that hosted it before its last deletion. Placement prefers it. */
                    previousCluster?: string;
                    /**
                     * Format: int64
                     * @description Number of times that it was restored after a deletion.
                     */
                    restores?: number;
                    /**
                     * Format: date-time
                     * @description Time at which it is deleted for inactivity, unless it is used before. It is set with the final warning.
                     */
                    scheduledAt?: string;
                };
                /** @description Hash of the deployed configuration. */
                deployHash?: string;
                /** @description Inputs for which the template could not be rendered. The condition `TemplateResolved` gives the reason. */
                failedRender?: {
                    /** @description Digest of its owner, its host and the host's annotations. */
                    context?: string;
                    /** @description Digest of the tenant cluster's `templateRef` and `parameters`. */
                    request?: string;
                    /** @description Digest of the selected version of the template. */
                    template?: string;
                };
                /** @description True if reconciliation is suspended. */
                ignoreReconciliation?: boolean;
                /** @description Version that the tenant's API server reports. */
                kubernetesVersion?: string;
                /** @description Message of the first failing condition. */
                message?: string;
                /**
                 * Format: int64
                 * @description Generation of `spec` that the status was computed for.
                 */
                observedGeneration?: number;
                /** @description True if the cluster's API is reachable through its agent. */
                online?: boolean;
                /**
                 * @description Lifecycle phase.
                 * @enum {string}
                 */
                phase?: "Pending" | "Ready" | "Sleeping" | "Failed";
                /** @description Reason of the first failing condition. */
                reason?: string;
                /** @description Address range of Services. It is recorded when the control plane is first deployed, and never changes. */
                serviceCIDR?: string;
                /** @description UID of the tenant cluster's Service on the host. */
                serviceUID?: string;
                /** @description Sleep state and last activity. */
                sleep?: {
                    /**
                     * Format: date-time
                     * @description End of a `forcedDurationSleep`. If it is absent, only an explicit wake ends such a sleep.
                     */
                    forcedUntil?: string;
                    /** @description Time asleep per day, without the current sleep. */
                    history?: {
                        /** @description Seconds asleep on that day and on each following one. */
                        seconds?: number[];
                        /**
                         * Format: date-time
                         * @description Start of the first day, in UTC.
                         */
                        start?: string;
                    };
                    /**
                     * Format: date-time
                     * @description Time of the last request that counts as activity. It is recorded with a delay.
                     */
                    lastActivity?: string;
                    /** @description The last request that counts as activity. */
                    lastActivityInfo?: {
                        /** @description API group of the resource. */
                        apiGroup?: string;
                        /** @description Resource, or the path of a request that is not for a resource. */
                        resource?: string;
                        /** @description User who sent the request. */
                        subject?: string;
                        /** @description Subresource. */
                        subresource?: string;
                        /** @description Kubernetes verb. */
                        verb?: string;
                    };
                    /** @description The last time that it was woken. */
                    lastWake?: {
                        /**
                         * @description Cause of the wake.
                         * @enum {string}
                         */
                        cause?: "Request" | "Manual" | "Schedule";
                        /**
                         * Format: date-time
                         * @description Time of the wake.
                         */
                        time?: string;
                        /** @description User who woke it. Empty for a schedule. */
                        user?: string;
                        /** @description User agent of that user's client. */
                        userAgent?: string;
                    };
                    /** @description Digest of the schedules and the time zone from which the next times were computed. */
                    scheduleDigest?: string;
                    /**
                     * Format: date-time
                     * @description Next time of the sleep schedule.
                     */
                    scheduledSleep?: string;
                    /**
                     * Format: date-time
                     * @description Next time of the wake schedule.
                     */
                    scheduledWakeup?: string;
                    /**
                     * @description Reason why it sleeps. Absent while it is awake.
                     * @enum {string}
                     */
                    sleepType?: "inactivitySleep" | "scheduledSleep" | "forcedSleep" | "forcedDurationSleep";
                    /**
                     * Format: date-time
                     * @description Time at which it was put to sleep. Absent while it is awake.
                     */
                    sleepingSince?: string;
                    /**
                     * @description What its host still has to do after it was put to sleep or woken.
                     * @enum {string}
                     */
                    transition?: "Stopping" | "Restarting" | "Starting";
                    /** @description Digests of the clients that had a watch open when it was put to sleep manually. */
                    watchers?: string[];
                };
                /** @description Sleep settings and statistics. Computed on request. */
                sleepModeConfig?: Record<string, unknown>;
                /** @description Objects applied in the host namespace. */
                spaceObjects?: Record<string, unknown>;
                /** @description Version to which the tenant cluster is being upgraded. Empty if it runs the requested one. */
                targetKubernetesVersion?: string;
                /** @description Definition that was rendered from the template. */
                virtualCluster?: Record<string, unknown>;
                /** @description Objects applied inside the tenant cluster. */
                virtualClusterObjects?: Record<string, unknown>;
            };
        };
        /** @description A reusable definition of tenant clusters, with typed parameters and optional versions. A project lists the templates that it allows, and its members see them through its `templates` subresource. */
        "sh.loft.management.v1.VirtualClusterTemplate": {
            /** @description Group and version of this object. */
            apiVersion?: string;
            /** @description Kind of this object. */
            kind?: string;
            /** @description Standard object metadata. */
            metadata?: components["schemas"]["io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta"];
            /** @description Desired state of a template. */
            spec?: {
                /** @description Access list: the verbs that users and teams may use on the object. */
                access?: {
                    /** @description Name of the entry. */
                    name?: string;
                    /** @description Subresources that the verbs also apply to. */
                    subresources?: string[];
                    /** @description Names of teams. */
                    teams?: string[];
                    /** @description Names of users. `*` matches all users. */
                    users?: string[];
                    /** @description Allowed verbs. */
                    verbs?: string[];
                }[];
                /** @description Human-readable description. */
                description?: string;
                /** @description Human-readable name. */
                displayName?: string;
                /** @description User or team that owns the object. */
                owner?: {
                    /** @description Name of a team. */
                    team?: string;
                    /** @description Name of a user. */
                    user?: string;
                };
                /** @description Parameters of an unversioned template. */
                parameters?: {
                    /** @description Value that is used if none is given, as text. */
                    defaultValue?: string;
                    /** @description Human-readable description. */
                    description?: string;
                    /** @description Regular expression that the value must not match. */
                    invalidation?: string;
                    /** @description Label in forms. */
                    label?: string;
                    /**
                     * Format: int64
                     * @description Maximum of a number.
                     */
                    max?: number;
                    /**
                     * Format: int64
                     * @description Minimum of a number.
                     */
                    min?: number;
                    /** @description Allowed values. */
                    options?: string[];
                    /** @description Example that forms show in an empty field. */
                    placeholder?: string;
                    /** @description True if a value must be given, unless there is a default. */
                    required?: boolean;
                    /** @description Section of the form that contains the parameter. */
                    section?: string;
                    /** @description `string` (the default), `multiline`, `boolean`, `number` or `password`. */
                    type?: string;
                    /** @description Regular expression that the value must match. */
                    validation?: string;
                    /** @description Path of the value below `.Values`, with dots between its parts. */
                    variable?: string;
                }[];
                /** @description Definition of an unversioned template. */
                template?: {
                    /** @description Roles inside the tenant cluster. */
                    access?: {
                        /** @description ClusterRole of the users that no rule matches. */
                        defaultClusterRole?: string;
                        /** @description Rules that grant roles inside the tenant cluster. */
                        rules?: {
                            /** @description ClusterRole that they have in the tenant cluster. */
                            clusterRole?: string;
                            /** @description Names of teams. */
                            teams?: string[];
                            /** @description Names of users. `*` matches all users. */
                            users?: string[];
                        }[];
                    };
                    /** @description Settings of the VirtualClusterInstance. */
                    instanceTemplate?: {
                        /** @description Labels and annotations that are set on the tenant cluster. */
                        metadata?: {
                            /** @description Annotations. */
                            annotations?: {
                                [key: string]: string;
                            };
                            /** @description Labels. */
                            labels?: {
                                [key: string]: string;
                            };
                        };
                    };
                    /** @description Labels and annotations that are set on the tenant cluster. */
                    metadata?: {
                        /** @description Annotations. */
                        annotations?: {
                            [key: string]: string;
                        };
                        /** @description Labels. */
                        labels?: {
                            [key: string]: string;
                        };
                    };
                };
                /** @description Versions of the template. If there are any, tenant clusters use one of them. */
                versions?: {
                    /** @description Parameters of this version. */
                    parameters?: {
                        /** @description Value that is used if none is given, as text. */
                        defaultValue?: string;
                        /** @description Human-readable description. */
                        description?: string;
                        /** @description Regular expression that the value must not match. */
                        invalidation?: string;
                        /** @description Label in forms. */
                        label?: string;
                        /**
                         * Format: int64
                         * @description Maximum of a number.
                         */
                        max?: number;
                        /**
                         * Format: int64
                         * @description Minimum of a number.
                         */
                        min?: number;
                        /** @description Allowed values. */
                        options?: string[];
                        /** @description Example that forms show in an empty field. */
                        placeholder?: string;
                        /** @description True if a value must be given, unless there is a default. */
                        required?: boolean;
                        /** @description Section of the form that contains the parameter. */
                        section?: string;
                        /** @description `string` (the default), `multiline`, `boolean`, `number` or `password`. */
                        type?: string;
                        /** @description Regular expression that the value must match. */
                        validation?: string;
                        /** @description Path of the value below `.Values`, with dots between its parts. */
                        variable?: string;
                    }[];
                    /** @description Definition of this version. */
                    template?: {
                        /** @description Roles inside the tenant cluster. */
                        access?: {
                            /** @description ClusterRole of the users that no rule matches. */
                            defaultClusterRole?: string;
                            /** @description Rules that grant roles inside the tenant cluster. */
                            rules?: {
                                /** @description ClusterRole that they have in the tenant cluster. */
                                clusterRole?: string;
                                /** @description Names of teams. */
                                teams?: string[];
                                /** @description Names of users. `*` matches all users. */
                                users?: string[];
                            }[];
                        };
                        /** @description Settings of the VirtualClusterInstance. */
                        instanceTemplate?: {
                            /** @description Labels and annotations that are set on the tenant cluster. */
                            metadata?: {
                                /** @description Annotations. */
                                annotations?: {
                                    [key: string]: string;
                                };
                                /** @description Labels. */
                                labels?: {
                                    [key: string]: string;
                                };
                            };
                        };
                        /** @description Labels and annotations that are set on the tenant cluster. */
                        metadata?: {
                            /** @description Annotations. */
                            annotations?: {
                                [key: string]: string;
                            };
                            /** @description Labels. */
                            labels?: {
                                [key: string]: string;
                            };
                        };
                    };
                    /** @description Semantic version, such as `1.2.0`. */
                    version?: string;
                }[];
            };
            /** @description Observed state of a template. */
            status?: {
                /** @description Conditions that describe the current state. */
                conditions?: {
                    /**
                     * Format: date-time
                     * @description Time at which `status` last changed.
                     */
                    lastTransitionTime?: string;
                    /** @description Human-readable explanation. */
                    message?: string;
                    /**
                     * Format: int64
                     * @description Generation of `spec` that the condition was computed for.
                     */
                    observedGeneration?: number;
                    /** @description Machine-readable reason, in CamelCase. */
                    reason?: string;
                    /** @description `True`, `False` or `Unknown`. */
                    status?: string;
                    /** @description Type of the condition, in CamelCase. */
                    type: string;
                }[];
                /** @description Progress of the latest rollout. Absent until a change of the template has affected a tenant cluster. */
                rollout?: {
                    /** @description Tenant clusters that are being updated. */
                    batch?: {
                        /**
                         * Format: date-time
                         * @description Time since which its objects cannot be applied.
                         */
                        failingSince?: string;
                        /** @description UID of the tenant cluster. */
                        uid?: string;
                    }[];
                    /** @description Tenant clusters whose update failed. */
                    failures?: {
                        /** @description `RenderFailed`, `InvalidVersion`, `RolledBack`, `ObjectsFailed` or `DeadlineExceeded`. */
                        reason?: string;
                        /** @description UID of the tenant cluster. */
                        uid?: string;
                    }[];
                    /** @description Last value of the annotation `hanse.dev/rollout-resume` that was acted on. */
                    observedResume?: string;
                    /** @description Number of tenant clusters that wait for their turn. */
                    pending?: number;
                    /**
                     * @description Phase of the rollout.
                     * @enum {string}
                     */
                    phase?: "Progressing" | "Paused" | "Complete";
                    /**
                     * Format: date-time
                     * @description Time at which the rollout last advanced. The deadline counts from it.
                     */
                    progressedAt?: string;
                    /** @description True once the batches are over, so that the remaining tenant clusters are updated without a health check. */
                    released?: boolean;
                    /** @description Number of tenant clusters that keep their definition, because the template cannot be rendered for them. */
                    renderErrors?: number;
                    /** @description UIDs of the tenant clusters that the previous rollout left failed or unfinished. They form the first batch. */
                    retry?: string[];
                    /** @description Digest of the template's content that is rolled out. */
                    revision?: string;
                    /** @description UIDs of the failed tenant clusters that were most recently skipped by resuming the rollout. */
                    skipped?: string[];
                    /**
                     * Format: date-time
                     * @description Time at which the rollout started.
                     */
                    startedAt?: string;
                    /** @description Number of tenant clusters that the change affects. */
                    total?: number;
                    /** @description Number of tenant clusters that were healthy after their update. */
                    verified?: number;
                };
            };
        };
        /** @description The first or last position of the audit log's hash chain. */
        "dev.hanse.v1.AuditChain": {
            /** @description Group and version of this object. */
            apiVersion?: string;
            /** @description Kind of this object. */
            kind?: string;
            /** @description Standard object metadata. */
            metadata?: components["schemas"]["io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta"];
            /** @description Desired state. */
            spec?: Record<string, unknown>;
            /** @description Observed state. */
            status?: Record<string, unknown>;
        };
        /** @description The delivery progress of an audit sink. */
        "dev.hanse.v1.AuditSink": {
            /** @description Group and version of this object. */
            apiVersion?: string;
            /** @description Kind of this object. */
            kind?: string;
            /** @description Standard object metadata. */
            metadata?: components["schemas"]["io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta"];
            /** @description Desired state. */
            spec?: Record<string, unknown>;
            /** @description Observed state. */
            status?: Record<string, unknown>;
        };
        /** @description A deleted tenant cluster that can be restored with its data and certificates until `spec.expires`. Only the server creates these objects. Deleting one purges the data for good. */
        "dev.hanse.v1.DeletedVirtualCluster": {
            /** @description Group and version of this object. */
            apiVersion?: string;
            /** @description Kind of this object. */
            kind?: string;
            /** @description Standard object metadata. */
            metadata?: components["schemas"]["io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta"];
            /** @description A deleted tenant cluster, and the time until which it can be restored. */
            spec?: {
                /** @description True if it was deleted for inactivity. */
                automatic?: boolean;
                /** @description Connected cluster that hosted it. */
                cluster?: string;
                /**
                 * Format: date-time
                 * @description Time at which its data is purged.
                 */
                expires?: string;
                /** @description The labels, annotations, spec and status that are restored. */
                instance?: Record<string, unknown>;
                /** @description Name of the tenant cluster. */
                name?: string;
                /** @description User or team that owned the tenant cluster, and may restore or purge it. */
                owner?: {
                    /** @description Name of a team. */
                    team?: string;
                    /** @description Name of a user. */
                    user?: string;
                };
                /** @description UID of the project that contained it. */
                projectUID?: string;
                /** @description UID of the tenant cluster, which it keeps when it is restored. */
                uid?: string;
            };
            /** @description Observed state. */
            status?: Record<string, unknown>;
        };
        /** @description Links an account at an identity provider to a user. Its name is derived from the issuer and subject. */
        "dev.hanse.v1.Identity": {
            /** @description Group and version of this object. */
            apiVersion?: string;
            /** @description Kind of this object. */
            kind?: string;
            /** @description Standard object metadata. */
            metadata?: components["schemas"]["io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta"];
            /** @description An identity provider account and the user that it logs in as. */
            spec?: {
                /** @description Issuer, exactly as in the `iss` claim. */
                issuer?: string;
                /**
                 * @description Subject, exactly as in the `sub` claim. Email addresses and login names are not used, because they can be
                 *     reassigned.
                 */
                subject?: string;
                /** @description Name of the user. */
                user?: string;
                /** @description UID of the user. If it is empty, the identity matches only a user who existed when the identity was written. */
                userUid?: string;
            };
            /** @description Observed state. */
            status?: Record<string, unknown>;
        };
        /** @description An OpenID Connect provider for user login. All servers use it immediately, in addition to the providers in their configuration files. Its secret is stored sealed and never returned. */
        "dev.hanse.v1.IdentityProvider": {
            /** @description Group and version of this object. */
            apiVersion?: string;
            /** @description Kind of this object. */
            kind?: string;
            /** @description Standard object metadata. */
            metadata?: components["schemas"]["io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta"];
            /** @description Configuration of an identity provider. Field names follow vCluster Platform where it has the same field. */
            spec?: {
                /** @description If set, only users with a verified email address in one of these domains may log in. */
                allowedDomains?: string[];
                /** @description Patterns of the provider's groups whose members may log in. `*` matches any text and is the default. */
                allowedGroups?: string[];
                /** @description Audiences whose ID tokens the API accepts as credentials. Defaults to none. */
                apiAudiences?: string[];
                /** @description PEM certificates of the CA that signed the provider's TLS certificate. Defaults to each server's system roots. */
                caCertificates?: string;
                /** @description Client ID that the provider issued for Hanse. */
                clientId?: string;
                /**
                 * @description Client secret that the provider issued. Empty for a public client. It is stored sealed and never returned. An
                 *     update that omits it keeps the current secret.
                 */
                clientSecret?: string;
                /** @description If true, a first login does not create a user. */
                disableUserCreation?: boolean;
                /** @description If true, the provider can be used only for test logins. */
                disabled?: boolean;
                /** @description Label of the provider's button on the login page. */
                displayName?: string;
                /** @description Patterns of the provider's groups to import. `*` matches any text and is the default. */
                groups?: string[];
                /** @description Claim that lists the user's groups. Defaults to `groups`. */
                groupsClaim?: string;
                /** @description Prefix for the names of imported groups. Defaults to `<name>:`. */
                groupsPrefix?: string;
                /** @description Issuer URL (`https://...`), exactly as it appears in the provider's tokens. */
                issuerUrl?: string;
                /** @description Scopes to request in addition to `openid`. Defaults to `profile`, `email` and `groups`. */
                scopes?: string[];
                /** @description Claim from which the name of a new user is derived. Defaults to `preferred_username`. */
                usernameClaim?: string;
                /** @description Prefix for the names of new users. */
                usernamePrefix?: string;
            };
            /** @description Observed state. */
            status?: Record<string, unknown>;
        };
        /** @description A user's login at an OpenID client. Deleting it invalidates all tokens of that login. */
        "dev.hanse.v1.OidcGrant": {
            /** @description Group and version of this object. */
            apiVersion?: string;
            /** @description Kind of this object. */
            kind?: string;
            /** @description Standard object metadata. */
            metadata?: components["schemas"]["io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta"];
            /** @description User, client and lifetime of a grant. */
            spec?: {
                /**
                 * Format: date-time
                 * @description Time at which the user authenticated, if a new login was required.
                 */
                authTime?: string;
                /** @description Name of the client. */
                client?: string;
                /** @description UID of the client, so that a later client with the same name cannot use the grant. */
                clientUid?: string;
                /**
                 * Format: date-time
                 * @description Time at which the grant expires.
                 */
                expires?: string;
                /**
                 * Format: date-time
                 * @description Time of the last refresh.
                 */
                lastRefresh?: string;
                /** @description Number of refreshes so far. Use of an older refresh token means that it was stolen or that a response was lost. */
                refreshCount?: number;
                /** @description Scopes granted to the client. */
                scopes?: string[];
                /** @description Identity provider session that the grant derives from. The grant ends with that session. */
                session?: string;
                /** @description Name of the user. */
                user?: string;
                /** @description UID of the user. */
                userUid?: string;
                /** @description Email address that the identity provider verified. */
                verifiedEmail?: string;
            };
            /** @description Observed state. */
            status?: Record<string, unknown>;
        };
        /** @description A key that signs ID tokens. If it is deleted, a new one is generated when needed. */
        "dev.hanse.v1.OidcKey": {
            /** @description Group and version of this object. */
            apiVersion?: string;
            /** @description Kind of this object. */
            kind?: string;
            /** @description Standard object metadata. */
            metadata?: components["schemas"]["io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta"];
            /** @description An RSA key pair for signing tokens. */
            spec?: {
                /** @description RSA public exponent, in base64url. */
                e?: string;
                /** @description Key ID used in tokens, which is a hash of the public key. */
                kid?: string;
                /** @description RSA modulus, in base64url. */
                n?: string;
            };
            /** @description Observed state. */
            status?: Record<string, unknown>;
        };
        /** @description A region: a failure domain with its own servers and connected clusters. It cannot be deleted while it has connected clusters. */
        "dev.hanse.v1.Region": {
            /** @description Group and version of this object. */
            apiVersion?: string;
            /** @description Kind of this object. */
            kind?: string;
            /** @description Standard object metadata. */
            metadata?: components["schemas"]["io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta"];
            /** @description Desired state of a region. */
            spec?: {
                /** @description Human-readable name. */
                displayName?: string;
                /**
                 * @description Raft groups whose leader should be in this region whenever a server here can lead. Write latency is lowest near
                 *     the leader. `management` stores the objects of the management API, and `tenants` those of all tenant clusters.
                 */
                leaderPreference?: ("management" | "tenants")[];
            };
            /** @description Observed state of a region. */
            status?: {
                /** @description Conditions that describe the current state. */
                conditions?: {
                    /**
                     * Format: date-time
                     * @description Time at which `status` last changed.
                     */
                    lastTransitionTime?: string;
                    /** @description Human-readable explanation. */
                    message?: string;
                    /**
                     * Format: int64
                     * @description Generation of `spec` that the condition was computed for.
                     */
                    observedGeneration?: number;
                    /** @description Machine-readable reason, in CamelCase. */
                    reason?: string;
                    /** @description `True`, `False` or `Unknown`. */
                    status?: string;
                    /** @description Type of the condition, in CamelCase. */
                    type: string;
                }[];
                /** @description Server that currently runs the region's controllers. */
                coordinator?: string;
                /**
                 * Format: int64
                 * @description Fencing token of the coordinator's lease.
                 */
                coordinatorEpoch?: number;
            };
        };
        /** @description A Hanse server. Servers are added with `hanse server join`, and deleting one removes it permanently. Its status is queried on each read. */
        "dev.hanse.v1.Server": {
            /** @description Group and version of this object. */
            apiVersion?: string;
            /** @description Kind of this object. */
            kind?: string;
            /** @description Standard object metadata. */
            metadata?: components["schemas"]["io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta"];
            /** @description Identity and addresses of a server. */
            spec?: {
                /** @description HTTPS base URL of the server's gateway. */
                gateway?: string;
                /** @description Raft node ID. It is never reused. */
                id?: number;
                /**
                 * @description SHA-256 of the server's public key, in lower-case hex. Servers and agents accept no other key under this
                 *     name. The key is revoked when the server is removed.
                 */
                keySha256?: string;
                /** @description `host:port` of the server's Raft service. */
                raft?: string;
                /** @description Region that the server runs in. */
                region?: string;
                /** @description UDP `host:port` of the server's tunnel endpoint. */
                tunnel?: string;
            };
            /** @description Observed state of a server. It is computed on request and never stored. */
            status?: {
                /**
                 * @description `host:port` at which the other members reach the server's Raft service. It comes from the Raft membership and
                 *     takes precedence over `spec.raft`.
                 */
                address?: string;
                /** @description Connected clusters whose agents have a session with the server. */
                agents?: string[];
                /** @description Settings that must be the same on every server, and in which this server differs from most of the others. */
                differingSettings?: string[];
                /** @description One entry per Raft group. */
                groups?: {
                    /** @description Last applied log index. */
                    appliedIndex?: number;
                    /** @description Group ID: 0 for the management group, 1 for the tenant group. */
                    group?: number;
                    /** @description Number of entries by which the server lags behind the leader's applied index, if known. */
                    lag?: number;
                    /** @description Name of the leader as known to this server, or empty if it knows of none. */
                    leader?: string;
                    /**
                     * Format: int64
                     * @description Store revision.
                     */
                    revision?: number;
                    /** @description Raft state: `Leader`, `Follower`, `Learner` or `Candidate`. */
                    role?: string;
                    /** @description Current Raft term. */
                    term?: number;
                }[];
                /** @description True if the server responded to the status request. */
                online?: boolean;
                /**
                 * @description The server's role in the Raft membership.
                 * @enum {string}
                 */
                role?: "Voter" | "Promoting" | "Learner" | "None";
                /** @description Version of the server binary. */
                version?: string;
            };
        };
        /** @description Non-secret key-value data, as used by Kubernetes tools. */
        "io.k8s.api.v1.ConfigMap": {
            /** @description Group and version of this object. */
            apiVersion?: string;
            /** @description Binary values by key, in base64. */
            binaryData?: {
                [key: string]: string;
            };
            /** @description Text values by key. */
            data?: {
                [key: string]: string;
            };
            /** @description If true, the values cannot be changed. */
            immutable?: boolean;
            /** @description Kind of this object. */
            kind?: string;
            /** @description Standard object metadata. */
            metadata?: components["schemas"]["io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta"];
        };
        /** @description A report by a controller about an object (`kubectl events`, `kubectl describe`). It is kept for an hour. */
        "io.k8s.api.v1.Event": {
            /** @description Action that was taken. */
            action?: string;
            /** @description Group and version of this object. */
            apiVersion?: string;
            /**
             * Format: int32
             * @description Number of occurrences, set by older clients.
             */
            count?: number;
            /**
             * Format: date-time
             * @description Time of the first occurrence.
             */
            eventTime?: string;
            /**
             * Format: date-time
             * @description Time of the first occurrence, set by older clients.
             */
            firstTimestamp?: string;
            /** @description The object that the event is about. */
            involvedObject?: {
                /** @description API group and version of the object. */
                apiVersion?: string;
                /** @description Path of the field that the reference is to. */
                fieldPath?: string;
                /** @description Kind of the object. */
                kind?: string;
                /** @description Name of the object. */
                name?: string;
                /** @description Namespace of the object. */
                namespace?: string;
                /** @description Resource version that the reference is to. */
                resourceVersion?: string;
                /** @description UID of the object. */
                uid?: string;
            };
            /** @description Kind of this object. */
            kind?: string;
            /**
             * Format: date-time
             * @description Time of the last occurrence, set by older clients.
             */
            lastTimestamp?: string;
            /** @description Human-readable description of the event. */
            message?: string;
            /** @description Standard object metadata. */
            metadata?: components["schemas"]["io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta"];
            /** @description Short, machine-readable reason for the event. */
            reason?: string;
            /** @description A secondary object that is involved. */
            related?: {
                /** @description API group and version of the object. */
                apiVersion?: string;
                /** @description Path of the field that the reference is to. */
                fieldPath?: string;
                /** @description Kind of the object. */
                kind?: string;
                /** @description Name of the object. */
                name?: string;
                /** @description Namespace of the object. */
                namespace?: string;
                /** @description Resource version that the reference is to. */
                resourceVersion?: string;
                /** @description UID of the object. */
                uid?: string;
            };
            /** @description Controller that reported the event. */
            reportingComponent?: string;
            /** @description ID of the controller instance. */
            reportingInstance?: string;
            /** @description Set if the event occurred more than once. */
            series?: {
                /**
                 * Format: int32
                 * @description Number of occurrences.
                 */
                count?: number;
                /**
                 * Format: date-time
                 * @description Time of the last occurrence.
                 */
                lastObservedTime?: string;
            };
            /** @description Source of the event, set by older clients. */
            source?: {
                /** @description Component that reported the event. */
                component?: string;
                /** @description Host on which the event was reported. */
                host?: string;
            };
            /** @description `Normal` or `Warning`. */
            type?: string;
        };
        /** @description The namespace `p-NAME` of the project NAME, for Kubernetes clients. It is derived from the project and not stored. */
        "io.k8s.api.v1.Namespace": {
            /** @description Group and version of this object. */
            apiVersion?: string;
            /** @description Kind of this object. */
            kind?: string;
            /** @description Standard object metadata. */
            metadata?: components["schemas"]["io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta"];
            /** @description Desired state. */
            spec?: Record<string, unknown>;
            /** @description Observed state. */
            status?: Record<string, unknown>;
        };
        /** @description Key-value data that is stored sealed, as used by Kubernetes tools for Helm releases and controller credentials. */
        "io.k8s.api.v1.Secret": {
            /** @description Group and version of this object. */
            apiVersion?: string;
            /** @description Values by key, in base64. They are stored sealed. */
            data?: {
                [key: string]: string;
            };
            /** @description If true, the values cannot be changed. */
            immutable?: boolean;
            /** @description Kind of this object. */
            kind?: string;
            /** @description Standard object metadata. */
            metadata?: components["schemas"]["io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta"];
            /** @description Write-only plain text values, which are merged into `data`. */
            stringData?: {
                [key: string]: string;
            };
            /** @description Type of the secret. Some types require certain keys. */
            type?: string;
        };
        /** @description A service account, as charts create them. It has no permissions and no token here; give applications the access key of a team instead. */
        "io.k8s.api.v1.ServiceAccount": {
            /** @description Group and version of this object. */
            apiVersion?: string;
            /** @description Stored, but has no effect here. */
            automountServiceAccountToken?: boolean;
            /** @description Secrets for pulling images, by name. */
            imagePullSecrets?: {
                /** @description Name of the object. */
                name?: string;
            }[];
            /** @description Kind of this object. */
            kind?: string;
            /** @description Standard object metadata. */
            metadata?: components["schemas"]["io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta"];
            /** @description Secrets that the account may use, by name. */
            secrets?: {
                /** @description API group and version of the object. */
                apiVersion?: string;
                /** @description Path of the field that the reference is to. */
                fieldPath?: string;
                /** @description Kind of the object. */
                kind?: string;
                /** @description Name of the object. */
                name?: string;
                /** @description Namespace of the object. */
                namespace?: string;
                /** @description Resource version that the reference is to. */
                resourceVersion?: string;
                /** @description UID of the object. */
                uid?: string;
            }[];
        };
        /** @description An access key of a user or team. The key is returned only once, in `spec.key` of the response to its creation. Its owner, type, scope and expiry are immutable. */
        "sh.loft.storage.v1.AccessKey": {
            /** @description Group and version of this object. */
            apiVersion?: string;
            /** @description Kind of this object. */
            kind?: string;
            /** @description Standard object metadata. */
            metadata?: components["schemas"]["io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta"];
            /** @description Owner, scope and lifetime of an access key. */
            spec?: {
                /** @description The objects that the key depends on. Set by the server, and absent on keys from earlier versions. */
                binding?: {
                    /**
                     * @description The user or team that created the key for another owner. The key is valid only while its creator could create it
                     *     again.
                     */
                    creator?: {
                        /** @description Name of the team, if the creator used a team's key. */
                        team?: string;
                        /** @description UID of the user or team. */
                        uid?: string;
                        /** @description Name of the user. */
                        user?: string;
                    };
                    /** @description True if the key is the direct result of a login by password or at an identity provider. */
                    login?: boolean;
                    /** @description UID of the user or team that the key authenticates as. */
                    ownerUid?: string;
                    /** @description The key with which this key was created. This key is valid only while its parent is. */
                    parent?: {
                        /** @description Name of the key. */
                        name?: string;
                        /** @description UID of the key. */
                        uid?: string;
                    };
                    /** @description UIDs of the objects that the scope names, by `RESOURCE/NAME` or `RESOURCE/NAMESPACE/NAME`. */
                    scopeUids?: {
                        [key: string]: string;
                    };
                };
                /** @description Human-readable description. */
                description?: string;
                /** @description If true, the key is rejected. */
                disabled?: boolean;
                /** @description True if the key's owner disabled it, and may therefore enable it again. Set by the server. */
                disabledByOwner?: boolean;
                /** @description Human-readable name. */
                displayName?: string;
                /**
                 * Format: date-time
                 * @description Time at which the key expires.
                 */
                expires?: string;
                /** @description The secret key. It is returned only in the response to the create request. */
                key?: string;
                /**
                 * Format: date-time
                 * @description Time at which the secret was last rotated.
                 */
                rotated?: string;
                /** @description Restrictions on what the key may access. */
                scope?: {
                    /** @description Connected clusters that the key may access. */
                    clusters?: {
                        /** @description Name of the connected cluster, or `*` for all clusters. */
                        cluster?: string;
                    }[];
                    /** @description Projects that the key may access, including their tenant clusters. */
                    projects?: {
                        /** @description Name of the project, or `*` for all projects. */
                        project?: string;
                    }[];
                    /**
                     * @description If true, the key is valid only for the Kubernetes APIs of the clusters in the scope, and for no part of the
                     *     management API.
                     */
                    proxyOnly?: boolean;
                    /** @description Predefined scopes for automated clients. */
                    roles?: {
                        /** @description Name of the role. `vcluster` allows the requests that a tenant cluster makes about itself. */
                        role?: string;
                    }[];
                    /** @description Individual tenant clusters that the key may access. */
                    virtualClusters?: {
                        /** @description Name of the project, or `*` for all projects. */
                        project?: string;
                        /** @description Name of the tenant cluster, or `*` for all tenant clusters. */
                        virtualCluster?: string;
                    }[];
                };
                /** @description Identity provider session that the key was created from. The key is revoked when that session ends. */
                session?: string;
                /** @description Name of the team that the key authenticates as, if it does not belong to a user. */
                team?: string;
                /** @description Lifetime of the key in seconds. It is set on creation. */
                ttl?: number;
                /**
                 * Format: int64
                 * @description Seconds of inactivity after which the key expires. 0 disables this limit.
                 */
                ttlAfterLastActivity?: number;
                /** @description Type of the key: `User`, `Login` (created by a login), `Reset` (can only set a password), or empty. */
                type?: string;
                /** @description Name of the user that the key authenticates as. */
                user?: string;
            };
            /** @description Observed state of an access key. It is computed on request. */
            status?: {
                /** @description Reason why the key is rejected. Absent for a valid key. */
                invalidReason?: string;
                /**
                 * Format: date-time
                 * @description Time at which the key was last used. It may lag by a few minutes.
                 */
                lastActivity?: string;
                /**
                 * Format: date-time
                 * @description Time until which the previous secret remains valid.
                 */
                previousExpires?: string;
            };
        };
    };
    responses: never;
    parameters: never;
    requestBodies: never;
    headers: never;
    pathItems: never;
}
export type $defs = Record<string, never>;
export type operations = Record<string, never>;
