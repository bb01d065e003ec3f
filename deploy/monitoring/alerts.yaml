# Alerts for one installation. Each has an entry in docs/reference/alerts.md and a test in alerts.test.yaml.
#
# Every server exports the gauges that describe the whole installation. Rules take their maximum over the servers whose
# replica is current, so that nothing is counted twice and a server that is cut off is ignored.
#
# Each expression ends with a comparison to a number. `cargo xtask e2e monitoring` needs data for the part before it.
groups:
  - name: hanse-processes
    rules:
      - alert: HanseTargetDown
        expr: up{job=~"hanse-server|hanse-agent"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Prometheus cannot scrape the {{ $labels.job }} at {{ $labels.instance }}."
          runbook_url: docs/reference/alerts.md#hansetargetdown
      - alert: HanseServersMissing
        expr: (sum(up{job="hanse-server"}) or vector(0)) == 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Prometheus scrapes no Hanse server."
          runbook_url: docs/reference/alerts.md#hanseserversmissing
      - alert: HanseProcessRestarting
        expr: changes(process_start_time_seconds{job=~"hanse-server|hanse-agent"}[30m]) > 3
        labels: {severity: warning}
        annotations:
          summary: "The {{ $labels.job }} at {{ $labels.instance }} keeps restarting."
          runbook_url: docs/reference/alerts.md#hanseprocessrestarting
      - alert: HanseSettingsDiffer
        expr: hanse_server_differing_settings > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "Shared settings of {{ $labels.instance }} differ from those of the other servers."
          runbook_url: docs/reference/alerts.md#hansesettingsdiffer
      - alert: HanseCertificateExpiring
        expr: (min by (role, name) (hanse_certificate_expiry_timestamp_seconds) - time()) / 86400 < 14
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: "The {{ $labels.role }} certificate of {{ $labels.name }} expires within 14 days."
          runbook_url: docs/reference/alerts.md#hansecertificateexpiring
      - alert: HanseCAExpiring
        expr: (min(hanse_certificate_expiry_timestamp_seconds{role="ca"}) - time()) / 86400 < 180
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The CA of the installation expires within 180 days."
          runbook_url: docs/reference/alerts.md#hansecaexpiring
      - alert: HanseTenantCAExpiring
        expr: (min by (project, tenant) (hanse_tenant_ca_expiry_timestamp_seconds) - time()) / 86400 < 180
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The CA of tenant cluster {{ $labels.project }}/{{ $labels.tenant }} expires within 180 days."
          runbook_url: docs/reference/alerts.md#hansetenantcaexpiring
      - alert: HanseTenantCredentialsCompromised
        expr: max(hanse_tenant_compromised_credentials) > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "Tenant clusters have trusted compromised credentials for an hour."
          runbook_url: docs/reference/alerts.md#hansetenantcredentialscompromised
      - alert: HanseKeyServiceFailing
        expr: min by (instance) (hanse_key_service_healthy) == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The key service of {{ $labels.instance }} is failing, so that server may be unable to restart."
          runbook_url: docs/reference/alerts.md#hansekeyservicefailing
      - alert: HanseKeyRotationStuck
        expr: max(hanse_encryption_keys_unretired) > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "The store still needs a previous encryption key, an hour after its rotation."
          runbook_url: docs/reference/alerts.md#hansekeyrotationstuck
  - name: hanse-store
    rules:
      - alert: HanseNoLeader
        expr: min by (instance, group) (etcd_server_has_leader{job="hanse-server"}) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has no leader of the {{ $labels.group }} group."
          runbook_url: docs/reference/alerts.md#hansenoleader
      - alert: HansePeerUnreachable
        expr: min by (peer) (hanse_raft_peer_up) == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "At least one server cannot reach the server {{ $labels.peer }}."
          runbook_url: docs/reference/alerts.md#hansepeerunreachable
      - alert: HanseQuorumAtRisk
        expr: min(max by (group) (hanse_raft_reachable_voters - floor((hanse_raft_voters > 2) / 2) - 1)) <= 0
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: "A Raft group cannot tolerate the loss of another server."
          runbook_url: docs/reference/alerts.md#hansequorumatrisk
      - alert: HanseFrequentLeaderChanges
        expr: max by (group) (increase(etcd_server_leader_changes_seen_total{job="hanse-server"}[15m])) > 5
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The {{ $labels.group }} group keeps changing its leader."
          runbook_url: docs/reference/alerts.md#hansefrequentleaderchanges
      - alert: HanseReplicaLagging
        expr: >-
          max by (group) (etcd_server_proposals_applied_total{job="hanse-server"} offset 1m)
          - on (group) group_right () etcd_server_proposals_applied_total{job="hanse-server"} > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is more than a minute behind in the {{ $labels.group }} group."
          runbook_url: docs/reference/alerts.md#hansereplicalagging
      - alert: HanseSlowDisk
        expr: >-
          histogram_quantile(0.99,
          sum by (instance, le) (rate(etcd_disk_wal_fsync_duration_seconds_bucket{job="hanse-server"}[5m]))) > 0.25
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The 99th percentile of fsync on {{ $labels.instance }} is above 250 ms."
          runbook_url: docs/reference/alerts.md#hanseslowdisk
      - alert: HanseDiskSpaceLow
        expr: hanse_store_disk_free_bytes / 2^30 < 2
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has less than 2 GiB of free disk space."
          runbook_url: docs/reference/alerts.md#hansediskspacelow
      - alert: HanseStoreRejectingWrites
        expr: max(hanse_store_disk_rejecting_writes) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Tenant clusters cannot write, because no majority has enough disk space."
          runbook_url: docs/reference/alerts.md#hansestorerejectingwrites
      - alert: HanseStoreMoveStuck
        expr: max(hanse_store_migrations_stalled and on (instance) hanse_gateway_replica_age_seconds < 15) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "A move to another store group has been stuck for 10 minutes."
          runbook_url: docs/reference/alerts.md#hansestoremovestuck
  - name: hanse-gateway
    rules:
      - alert: HanseAPIErrors
        expr: >-
          (sum(rate(hanse_gateway_requests_total{route="management",code=~"5.."}[5m])) or vector(0))
          / sum(rate(hanse_gateway_requests_total{route="management"}[5m])) > 0.05
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "More than 5% of the requests to the management API fail."
          runbook_url: docs/reference/alerts.md#hanseapierrors
      - alert: HanseAPISlow
        expr: >-
          histogram_quantile(0.99,
          sum by (le) (rate(hanse_gateway_request_duration_seconds_bucket{route="management"}[5m]))) > 2
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The 99th percentile of requests to the management API is above 2 s."
          runbook_url: docs/reference/alerts.md#hanseapislow
      - alert: HanseAuditSinkLagging
        expr: max by (sink) (hanse_audit_sink_lag_seconds) > 600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The audit sink {{ $labels.sink }} is more than ten minutes behind."
          runbook_url: docs/reference/alerts.md#hanseauditsinklagging
      - alert: HanseRevalidationFailing
        expr: max(hanse_gateway_identities{state="Failing"}) > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: Identities cannot be revalidated at their provider.
          runbook_url: docs/reference/alerts.md#hanserevalidationfailing
      - alert: HanseEmergencyLogin
        expr: sum(increase(hanse_gateway_emergency_logins_total[15m])) > 0
        labels: {severity: warning}
        annotations:
          summary: An emergency user has logged in with a password.
          runbook_url: docs/reference/alerts.md#hanseemergencylogin
  - name: hanse-tenants
    rules:
      - alert: HanseRegionCutOff
        expr: max(hanse_store_groups_cut_off and on (instance) hanse_gateway_replica_age_seconds < 15) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: A region with regional tenant clusters is cut off.
          runbook_url: docs/reference/alerts.md#hanseregioncutoff
      - alert: HanseAgentOffline
        expr: max by (agent) (hanse_cluster_online and on (instance) hanse_gateway_replica_age_seconds < 15) == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The agent of the connected cluster {{ $labels.agent }} is offline."
          runbook_url: docs/reference/alerts.md#hanseagentoffline
      - alert: HanseAgentStoreCallsFailing
        expr: >-
          sum by (instance) (rate(hanse_agent_store_calls_total{result="failure"}[5m]))
          / sum by (instance) (rate(hanse_agent_store_calls_total[5m])) > 0.05
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "More than 5% of the store calls of the agent at {{ $labels.instance }} fail."
          runbook_url: docs/reference/alerts.md#hanseagentstorecallsfailing
      - alert: HanseControllerFailing
        expr: sum by (controller, lease) (hanse_controller_failing_keys) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The controller {{ $labels.controller }} of the lease {{ $labels.lease }} keeps failing."
          runbook_url: docs/reference/alerts.md#hansecontrollerfailing
      - alert: HanseTenantsFailed
        expr: max(hanse_tenants{phase="Failed"} and on (instance) hanse_gateway_replica_age_seconds < 15) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Tenant clusters are in the phase Failed."
          runbook_url: docs/reference/alerts.md#hansetenantsfailed
      - alert: HanseTenantsDown
        expr: >-
          max(hanse_tenants_by_availability{state="Down"}
          and on (instance) hanse_gateway_replica_age_seconds < 15) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "There have been tenant clusters with an outage for 5 minutes."
          runbook_url: docs/reference/alerts.md#hansetenantsdown
      - alert: HanseTenantsUnobserved
        expr: >-
          max(hanse_tenants_by_availability{state="Unobserved"}
          and on (instance) hanse_gateway_replica_age_seconds < 15) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The availability of tenant clusters is not known."
          runbook_url: docs/reference/alerts.md#hansetenantsunobserved
      - alert: HanseTenantsPending
        expr: max(hanse_tenants{phase="Pending"} and on (instance) hanse_gateway_replica_age_seconds < 15) > 0
        for: 30m
        labels: {severity: info}
        annotations:
          summary: "There have been pending tenant clusters for 30 minutes."
          runbook_url: docs/reference/alerts.md#hansetenantspending
      - alert: HanseTenantStoreNearlyFull
        expr: >-
          max(hanse_tenant_store_pressure{reason="StoreNearlyFull"}
          and on (instance) hanse_gateway_replica_age_seconds < 15) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Tenant clusters use more than 80% of a store limit."
          runbook_url: docs/reference/alerts.md#hansetenantstorenearlyfull
      - alert: HanseTenantStoreFull
        expr: >-
          max(hanse_tenant_store_pressure{reason="StoreFull"}
          and on (instance) hanse_gateway_replica_age_seconds < 15) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "The stores of tenant clusters are full, and reject new objects."
          runbook_url: docs/reference/alerts.md#hansetenantstorefull
      - alert: HanseSlowWakes
        expr: histogram_quantile(0.9, sum by (le) (rate(hanse_tenant_wake_duration_seconds_bucket[30m]))) > 60
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "More than 10% of wakes take longer than a minute."
          runbook_url: docs/reference/alerts.md#hanseslowwakes
      - alert: HanseTenantsFailedOver
        expr: sum(increase(hanse_tenant_host_changes_total{reason="failover"}[15m])) > 0
        labels: {severity: info}
        annotations:
          summary: "Tenant clusters have failed over to another host."
          runbook_url: docs/reference/alerts.md#hansetenantsfailedover
      - alert: HanseFailoverBlocked
        expr: max(hanse_tenant_moves_blocked and on (instance) hanse_gateway_replica_age_seconds < 15) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Tenant clusters cannot move to another host."
          runbook_url: docs/reference/alerts.md#hansefailoverblocked
      - alert: HanseStandbyNotReady
        expr: >-
          max(sum by (instance) (hanse_tenant_standbys{state=~"missing|unavailable"})
          and on (instance) hanse_gateway_replica_age_seconds < 15) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Tenant clusters that ask for a standby have none that is ready."
          runbook_url: docs/reference/alerts.md#hansestandbynotready
      - alert: HanseFailoverSuspended
        expr: max(hanse_failover_suspended and on (instance) hanse_controller_queue_depth{controller="failover"}) == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Failover is suspended, because more than half of the agents are unreachable."
          runbook_url: docs/reference/alerts.md#hansefailoversuspended
  - name: hanse-nodes
    rules:
      - alert: HanseNodeClaimStuck
        expr: >-
          max(hanse_node_claim_oldest_unready_age_seconds
          and on (instance) hanse_gateway_replica_age_seconds < 15) > 1800
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "A node claim is still provisioning or joining after 30 minutes."
          runbook_url: docs/reference/alerts.md#hansenodeclaimstuck
      - alert: HanseNodeProviderFailing
        expr: >-
          (sum by (provider) (rate(hanse_node_provider_calls_total{result=~"ok|no_capacity|cancelled"}[15m]))
          or 0 * sum by (provider) (hanse_node_provider_calls_total))
          / sum by (provider) (rate(hanse_node_provider_calls_total[15m])) < 0.5
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Most calls to the node provider {{ $labels.provider }} fail."
          runbook_url: docs/reference/alerts.md#hansenodeproviderfailing
      - alert: HanseGPUsIdle
        expr: >-
          max by (model) (hanse_gpus_used / (hanse_gpus_allocated > 0)
          and on (instance) hanse_gateway_replica_age_seconds < 15) < 0.5
        for: 120m
        labels: {severity: info}
        annotations:
          summary: "Pods request less than half of the allocated {{ $labels.model }} GPUs."
          runbook_url: docs/reference/alerts.md#hansegpusidle
  - name: hanse-services
    rules:
      - alert: HanseSnapshotScheduleFailing
        expr: max(hanse_snapshot_schedules_failing{storage="installation"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Scheduled snapshots to the storage of the installation fail."
          runbook_url: docs/reference/alerts.md#hansesnapshotschedulefailing
      - alert: HanseProjectSnapshotScheduleFailing
        expr: max(hanse_snapshot_schedules_failing{storage="project"}) > 0
        for: 5m
        labels: {severity: info}
        annotations:
          summary: "Scheduled snapshots to the bucket of a project fail."
          runbook_url: docs/reference/alerts.md#hanseprojectsnapshotschedulefailing
      - alert: HanseHistoryNotArchived
        expr: max(hanse_histories_failing) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The changes of tenant clusters have not been archived for 15 minutes."
          runbook_url: docs/reference/alerts.md#hansehistorynotarchived
      - alert: HanseTenantDataOrphaned
        expr: max(hanse_orphaned_tenants) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The data of a tenant cluster has lost its owner."
          runbook_url: docs/reference/alerts.md#hansetenantdataorphaned
      - alert: HanseRestoreStuck
        expr: max(hanse_restores_in_progress) > 0
        for: 60m
        labels: {severity: warning}
        annotations:
          summary: "Restores of snapshots have been in progress for an hour."
          runbook_url: docs/reference/alerts.md#hanserestorestuck
      - alert: HanseBackupFailing
        expr: max(hanse_backup_failing and on (instance) hanse_gateway_replica_age_seconds < 15) == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The scheduled backup of the installation fails."
          runbook_url: docs/reference/alerts.md#hansebackupfailing
      - alert: HanseBackupOverdue
        expr: time() - max(hanse_backup_next_timestamp_seconds) > 7200
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The scheduled backup of the installation is more than two hours late."
          runbook_url: docs/reference/alerts.md#hansebackupoverdue
      - alert: HanseStorageNearlyFull
        expr: hanse_storage_used_bytes > 0.8 * hanse_storage_limit_bytes
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "The built-in storage of {{ $labels.instance }} is nearly full."
          runbook_url: docs/reference/alerts.md#hansestoragenearlyfull
      - alert: HanseStorageDegraded
        expr: max(hanse_storage_degraded) == 1
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "Snapshots or backups in the built-in storage have lacked a copy for an hour."
          runbook_url: docs/reference/alerts.md#hansestoragedegraded
      - alert: HansePatchRolloutStopped
        expr: >-
          max by (version) (hanse_kubernetes_patch_rollout_tenants{state="failed"}) > 0
          and on (version) hanse_kubernetes_patch_rollout_phase{phase="Paused"} == 1
        labels: {severity: warning}
        annotations:
          summary: "A failure has stopped the rollout of Kubernetes {{ $labels.version }}."
          runbook_url: docs/reference/alerts.md#hansepatchrolloutstopped
      - alert: HanseWithdrawnKubernetesInUse
        expr: >-
          max by (version) (hanse_kubernetes_version_withdrawn_tenants{state="awake"}) > 0
          and on (version) hanse_kubernetes_version_withdrawal_deadline_timestamp_seconds < time()
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "Tenant clusters run the withdrawn Kubernetes {{ $labels.version }} after its deadline."
          runbook_url: docs/reference/alerts.md#hansewithdrawnkubernetesinuse
      - alert: HanseUsageMeteringStalled
        expr: >-
          time() - max(hanse_usage_metered_until_seconds
          and on (instance) hanse_controller_queue_depth{controller="usage",registry=""}) > 120
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Usage has not been metered for several minutes."
          runbook_url: docs/reference/alerts.md#hanseusagemeteringstalled
      - alert: HanseUsageHistoryGap
        expr: sum(increase(hanse_usage_history_gaps_total[1h])) > 0
        labels: {severity: info}
        annotations:
          summary: "The usage of an interval could not be metered exactly."
          runbook_url: docs/reference/alerts.md#hanseusagehistorygap
      - alert: HanseWebhookBacklog
        expr: max(hanse_webhook_events_pending{scope="platform"}) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "Events for platform webhooks have been pending for 30 minutes."
          runbook_url: docs/reference/alerts.md#hansewebhookbacklog
      - alert: HanseWebhookEventsDropped
        expr: sum by (scope) (increase(hanse_webhook_events_dropped_total[1h])) > 0
        labels: {severity: warning}
        annotations:
          summary: "Events for {{ $labels.scope }} webhooks were dropped."
          runbook_url: docs/reference/alerts.md#hansewebhookeventsdropped
