# Run with `promtool test rules alerts.test.yaml`. Series are healthy until the first eval_time, and faulty after it.
rule_files: [alerts.yaml]
evaluation_interval: 1m
tests:
  - interval: 1m
    input_series:
      - series: 'up{instance="a",job="hanse-server"}'
        values: 1+0x15 0+0x6
    alert_rule_test:
      - {alertname: HanseTargetDown, eval_time: 15m, exp_alerts: []}
      - {alertname: HanseTargetDown, eval_time: 20m, exp_alerts: []}
      - alertname: HanseTargetDown
        eval_time: 21m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, job: hanse-server}
            exp_annotations:
              summary: Prometheus cannot scrape the hanse-server at a.
              runbook_url: docs/reference/alerts.md#hansetargetdown
  - interval: 1m
    input_series:
      - series: 'up{instance="a",job="hanse-server"}'
        values: 1+0x15 stale
    alert_rule_test:
      - {alertname: HanseServersMissing, eval_time: 15m, exp_alerts: []}
      - {alertname: HanseServersMissing, eval_time: 20m, exp_alerts: []}
      - alertname: HanseServersMissing
        eval_time: 27m
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: Prometheus scrapes no Hanse server.
              runbook_url: docs/reference/alerts.md#hanseserversmissing
  - interval: 1m
    input_series:
      - series: 'process_start_time_seconds{instance="a",job="hanse-server"}'
        values: 0+0x10 60+60x5
    alert_rule_test:
      - {alertname: HanseProcessRestarting, eval_time: 10m, exp_alerts: []}
      - alertname: HanseProcessRestarting
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, job: hanse-server}
            exp_annotations:
              summary: The hanse-server at a keeps restarting.
              runbook_url: docs/reference/alerts.md#hanseprocessrestarting
  - interval: 1m
    input_series:
      - series: 'hanse_server_differing_settings{instance="a"}'
        values: 0+0x40 1+0x31
    alert_rule_test:
      - {alertname: HanseSettingsDiffer, eval_time: 40m, exp_alerts: []}
      - {alertname: HanseSettingsDiffer, eval_time: 70m, exp_alerts: []}
      - alertname: HanseSettingsDiffer
        eval_time: 71m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: Shared settings of a differ from those of the other servers.
              runbook_url: docs/reference/alerts.md#hansesettingsdiffer
  - interval: 1m
    input_series:
      - series: 'hanse_certificate_expiry_timestamp_seconds{role="public",name="eu-1"}'
        values: 1296000+0x25 1123200+0x16
    alert_rule_test:
      - {alertname: HanseCertificateExpiring, eval_time: 25m, exp_alerts: []}
      - {alertname: HanseCertificateExpiring, eval_time: 40m, exp_alerts: []}
      - alertname: HanseCertificateExpiring
        eval_time: 41m
        exp_alerts:
          - exp_labels: {severity: critical, role: public, name: eu-1}
            exp_annotations:
              summary: The public certificate of eu-1 expires within 14 days.
              runbook_url: docs/reference/alerts.md#hansecertificateexpiring
  - interval: 1m
    input_series:
      - series: 'hanse_certificate_expiry_timestamp_seconds{role="ca"}'
        values: 15638400+0x25 15465600+0x16
    alert_rule_test:
      - {alertname: HanseCAExpiring, eval_time: 25m, exp_alerts: []}
      - {alertname: HanseCAExpiring, eval_time: 40m, exp_alerts: []}
      - alertname: HanseCAExpiring
        eval_time: 41m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: The CA of the installation expires within 180 days.
              runbook_url: docs/reference/alerts.md#hansecaexpiring
  - interval: 1m
    input_series:
      - series: 'hanse_tenant_ca_expiry_timestamp_seconds{instance="a",project="shop",tenant="dev"}'
        values: 15638400+0x25 15465600+0x16
    alert_rule_test:
      - {alertname: HanseTenantCAExpiring, eval_time: 40m, exp_alerts: []}
      - alertname: HanseTenantCAExpiring
        eval_time: 41m
        exp_alerts:
          - exp_labels: {severity: warning, project: shop, tenant: dev}
            exp_annotations:
              summary: The CA of tenant cluster shop/dev expires within 180 days.
              runbook_url: docs/reference/alerts.md#hansetenantcaexpiring
  - interval: 1m
    input_series:
      - series: 'hanse_tenant_compromised_credentials{instance="a"}'
        values: 0+0x4 2+0x70
    alert_rule_test:
      - {alertname: HanseTenantCredentialsCompromised, eval_time: 64m, exp_alerts: []}
      - alertname: HanseTenantCredentialsCompromised
        eval_time: 66m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: Tenant clusters have trusted compromised credentials for an hour.
              runbook_url: docs/reference/alerts.md#hansetenantcredentialscompromised
  - interval: 1m
    input_series:
      - series: 'hanse_key_service_healthy{instance="a"}'
        values: 1+0x4 0+0x10
    alert_rule_test:
      - {alertname: HanseKeyServiceFailing, eval_time: 9m, exp_alerts: []}
      - alertname: HanseKeyServiceFailing
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: The key service of a is failing, so that server may be unable to restart.
              runbook_url: docs/reference/alerts.md#hansekeyservicefailing
  - interval: 1m
    input_series:
      - series: 'hanse_encryption_keys_unretired{instance="a"}'
        values: 0+0x4 1+0x70
    alert_rule_test:
      - {alertname: HanseKeyRotationStuck, eval_time: 64m, exp_alerts: []}
      - alertname: HanseKeyRotationStuck
        eval_time: 65m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: The store still needs a previous encryption key, an hour after its rotation.
              runbook_url: docs/reference/alerts.md#hansekeyrotationstuck
  - interval: 1m
    input_series:
      - series: 'etcd_server_has_leader{instance="a",job="hanse-server",group="tenants"}'
        values: 1+0x11 0+0x2
      - series: 'etcd_server_has_leader{instance="b",job="etcd"}'
        values: 0+0x13
    alert_rule_test:
      - {alertname: HanseNoLeader, eval_time: 11m, exp_alerts: []}
      - {alertname: HanseNoLeader, eval_time: 12m, exp_alerts: []}
      - alertname: HanseNoLeader
        eval_time: 13m
        exp_alerts:
          - exp_labels: {severity: critical, instance: a, group: tenants}
            exp_annotations:
              summary: a has no leader of the tenants group.
              runbook_url: docs/reference/alerts.md#hansenoleader
  - interval: 1m
    input_series:
      - series: 'hanse_raft_peer_up{instance="a",peer="us-1"}'
        values: 1+0x15 0+0x6
      - series: 'hanse_raft_peer_up{instance="b",peer="us-1"}'
        values: 1+0x21
    alert_rule_test:
      - {alertname: HansePeerUnreachable, eval_time: 15m, exp_alerts: []}
      - {alertname: HansePeerUnreachable, eval_time: 20m, exp_alerts: []}
      - alertname: HansePeerUnreachable
        eval_time: 21m
        exp_alerts:
          - exp_labels: {severity: warning, peer: us-1}
            exp_annotations:
              summary: At least one server cannot reach the server us-1.
              runbook_url: docs/reference/alerts.md#hansepeerunreachable
  - interval: 1m
    input_series:
      - {series: 'hanse_raft_voters{instance="a",group="management"}', values: 3+0x41}
      - {series: 'hanse_raft_reachable_voters{instance="a",group="management"}', values: 3+0x41}
      - series: 'hanse_raft_voters{instance="a",group="eu-local"}'
        values: 5+0x41
      - series: 'hanse_raft_reachable_voters{instance="a",group="eu-local"}'
        values: 4+0x25 3+0x16
    alert_rule_test:
      - {alertname: HanseQuorumAtRisk, eval_time: 25m, exp_alerts: []}
      - {alertname: HanseQuorumAtRisk, eval_time: 40m, exp_alerts: []}
      - alertname: HanseQuorumAtRisk
        eval_time: 41m
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: A Raft group cannot tolerate the loss of another server.
              runbook_url: docs/reference/alerts.md#hansequorumatrisk
  - interval: 1m
    input_series:
      - series: 'etcd_server_leader_changes_seen_total{instance="a",job="hanse-server",group="tenants"}'
        values: 0+0x15 1+1x13
    alert_rule_test:
      - {alertname: HanseFrequentLeaderChanges, eval_time: 15m, exp_alerts: []}
      - {alertname: HanseFrequentLeaderChanges, eval_time: 20m, exp_alerts: []}
      - alertname: HanseFrequentLeaderChanges
        eval_time: 28m
        exp_alerts:
          - exp_labels: {severity: warning, group: tenants}
            exp_annotations:
              summary: The tenants group keeps changing its leader.
              runbook_url: docs/reference/alerts.md#hansefrequentleaderchanges
  - interval: 1m
    input_series:
      - series: 'etcd_server_proposals_applied_total{instance="a",job="hanse-server",group="tenants"}'
        values: 0+100x20 2050+50x14
      - series: 'etcd_server_proposals_applied_total{instance="b",job="hanse-server",group="tenants"}'
        values: 0+100x34
    alert_rule_test:
      - {alertname: HanseReplicaLagging, eval_time: 20m, exp_alerts: []}
      - {alertname: HanseReplicaLagging, eval_time: 30m, exp_alerts: []}
      - alertname: HanseReplicaLagging
        eval_time: 34m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, group: tenants, job: hanse-server}
            exp_annotations:
              summary: a is more than a minute behind in the tenants group.
              runbook_url: docs/reference/alerts.md#hansereplicalagging
  - interval: 1m
    input_series:
      - series: 'etcd_disk_wal_fsync_duration_seconds_bucket{instance="a",job="hanse-server",le="0.008"}'
        values: 0+60x20 1200+0x13
      - series: 'etcd_disk_wal_fsync_duration_seconds_bucket{instance="a",job="hanse-server",le="0.512"}'
        values: 0+60x33
      - series: 'etcd_disk_wal_fsync_duration_seconds_bucket{instance="a",job="hanse-server",le="+Inf"}'
        values: 0+60x33
    alert_rule_test:
      - {alertname: HanseSlowDisk, eval_time: 20m, exp_alerts: []}
      - {alertname: HanseSlowDisk, eval_time: 30m, exp_alerts: []}
      - alertname: HanseSlowDisk
        eval_time: 33m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: The 99th percentile of fsync on a is above 250 ms.
              runbook_url: docs/reference/alerts.md#hanseslowdisk
  - interval: 1m
    input_series:
      - series: 'hanse_store_disk_free_bytes{instance="a"}'
        values: 3000000000+0x15 2000000000+0x6
    alert_rule_test:
      - {alertname: HanseDiskSpaceLow, eval_time: 15m, exp_alerts: []}
      - {alertname: HanseDiskSpaceLow, eval_time: 20m, exp_alerts: []}
      - alertname: HanseDiskSpaceLow
        eval_time: 21m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: a has less than 2 GiB of free disk space.
              runbook_url: docs/reference/alerts.md#hansediskspacelow
  - interval: 1m
    input_series:
      - series: 'hanse_store_disk_rejecting_writes{instance="a"}'
        values: 0+0x11 1+0x2
    alert_rule_test:
      - {alertname: HanseStoreRejectingWrites, eval_time: 11m, exp_alerts: []}
      - {alertname: HanseStoreRejectingWrites, eval_time: 12m, exp_alerts: []}
      - alertname: HanseStoreRejectingWrites
        eval_time: 13m
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: Tenant clusters cannot write, because no majority has enough disk space.
              runbook_url: docs/reference/alerts.md#hansestorerejectingwrites
  - interval: 1m
    input_series:
      - series: 'hanse_store_migrations_stalled{instance="a"}'
        values: 0+0x11 1+0x11
      - series: 'hanse_gateway_replica_age_seconds{instance="a"}'
        values: 0+0x23
    alert_rule_test:
      - {alertname: HanseStoreMoveStuck, eval_time: 21m, exp_alerts: []}
      - alertname: HanseStoreMoveStuck
        eval_time: 22m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: A move to another store group has been stuck for 10 minutes.
              runbook_url: docs/reference/alerts.md#hansestoremovestuck
  - interval: 1m
    input_series:
      - series: 'hanse_gateway_requests_total{route="management",code="200"}'
        values: 0+100x34
      - series: 'hanse_gateway_requests_total{route="management",code="503"}'
        values: 0+4x20 100+20x14
      - series: 'hanse_gateway_requests_total{route="tenant",code="503"}'
        values: 0+500x34
    alert_rule_test:
      - {alertname: HanseAPIErrors, eval_time: 20m, exp_alerts: []}
      - {alertname: HanseAPIErrors, eval_time: 30m, exp_alerts: []}
      - alertname: HanseAPIErrors
        eval_time: 34m
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: More than 5% of the requests to the management API fail.
              runbook_url: docs/reference/alerts.md#hanseapierrors
  - interval: 1m
    input_series:
      - series: 'hanse_gateway_request_duration_seconds_bucket{route="management",le="0.1"}'
        values: 0+60x25 1500+0x18
      - series: 'hanse_gateway_request_duration_seconds_bucket{route="management",le="5"}'
        values: 0+60x43
      - series: 'hanse_gateway_request_duration_seconds_bucket{route="management",le="+Inf"}'
        values: 0+60x43
    alert_rule_test:
      - {alertname: HanseAPISlow, eval_time: 25m, exp_alerts: []}
      - {alertname: HanseAPISlow, eval_time: 40m, exp_alerts: []}
      - alertname: HanseAPISlow
        eval_time: 43m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: The 99th percentile of requests to the management API is above 2 s.
              runbook_url: docs/reference/alerts.md#hanseapislow
  - interval: 1m
    input_series:
      - series: 'hanse_audit_sink_lag_seconds{sink="siem"}'
        values: 500+0x15 700+0x6
    alert_rule_test:
      - {alertname: HanseAuditSinkLagging, eval_time: 15m, exp_alerts: []}
      - {alertname: HanseAuditSinkLagging, eval_time: 20m, exp_alerts: []}
      - alertname: HanseAuditSinkLagging
        eval_time: 21m
        exp_alerts:
          - exp_labels: {severity: warning, sink: siem}
            exp_annotations:
              summary: The audit sink siem is more than ten minutes behind.
              runbook_url: docs/reference/alerts.md#hanseauditsinklagging
  - interval: 1m
    input_series:
      - series: 'hanse_gateway_identities{state="Failing"}'
        values: 0+0x15 2+0x61
    alert_rule_test:
      - {alertname: HanseRevalidationFailing, eval_time: 15m, exp_alerts: []}
      - {alertname: HanseRevalidationFailing, eval_time: 75m, exp_alerts: []}
      - alertname: HanseRevalidationFailing
        eval_time: 76m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: Identities cannot be revalidated at their provider.
              runbook_url: docs/reference/alerts.md#hanserevalidationfailing
  - interval: 1m
    input_series:
      - series: hanse_gateway_emergency_logins_total
        values: 0+0x15 1+0x6
    alert_rule_test:
      - {alertname: HanseEmergencyLogin, eval_time: 15m, exp_alerts: []}
      - alertname: HanseEmergencyLogin
        eval_time: 17m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: An emergency user has logged in with a password.
              runbook_url: docs/reference/alerts.md#hanseemergencylogin
  - interval: 1m
    input_series:
      - series: 'hanse_cluster_online{agent="us",instance="a"}'
        values: 1+0x15 0+0x6
      - series: 'hanse_cluster_online{agent="us",instance="cut-off"}'
        values: 1+0x21
      - series: 'hanse_gateway_replica_age_seconds{instance="a"}'
        values: 0+0x21
      - series: 'hanse_gateway_replica_age_seconds{instance="cut-off"}'
        values: 60+0x21
      - series: 'hanse_store_groups_cut_off{instance="a"}'
        values: 0+0x15 1+0x6
    alert_rule_test:
      - {alertname: HanseRegionCutOff, eval_time: 17m, exp_alerts: []}
      - alertname: HanseRegionCutOff
        eval_time: 18m
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: A region with regional tenant clusters is cut off.
              runbook_url: docs/reference/alerts.md#hanseregioncutoff
      - {alertname: HanseAgentOffline, eval_time: 15m, exp_alerts: []}
      - {alertname: HanseAgentOffline, eval_time: 20m, exp_alerts: []}
      - alertname: HanseAgentOffline
        eval_time: 21m
        exp_alerts:
          - exp_labels: {severity: warning, agent: us}
            exp_annotations:
              summary: The agent of the connected cluster us is offline.
              runbook_url: docs/reference/alerts.md#hanseagentoffline
  - interval: 1m
    input_series:
      - series: 'hanse_agent_store_calls_total{instance="a",result="success"}'
        values: 0+100x34
      - series: 'hanse_agent_store_calls_total{instance="a",result="failure"}'
        values: 0+4x20 100+20x14
    alert_rule_test:
      - {alertname: HanseAgentStoreCallsFailing, eval_time: 20m, exp_alerts: []}
      - {alertname: HanseAgentStoreCallsFailing, eval_time: 30m, exp_alerts: []}
      - alertname: HanseAgentStoreCallsFailing
        eval_time: 34m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: More than 5% of the store calls of the agent at a fail.
              runbook_url: docs/reference/alerts.md#hanseagentstorecallsfailing
  - interval: 1m
    input_series:
      - series: 'hanse_controller_failing_keys{instance="a",controller="sleep",lease="eu"}'
        values: 0+0x25 1+0x16
    alert_rule_test:
      - {alertname: HanseControllerFailing, eval_time: 25m, exp_alerts: []}
      - {alertname: HanseControllerFailing, eval_time: 40m, exp_alerts: []}
      - alertname: HanseControllerFailing
        eval_time: 41m
        exp_alerts:
          - exp_labels: {severity: warning, controller: sleep, lease: eu}
            exp_annotations:
              summary: The controller sleep of the lease eu keeps failing.
              runbook_url: docs/reference/alerts.md#hansecontrollerfailing
  - interval: 1m
    input_series:
      - series: 'hanse_tenants{phase="Failed",instance="a"}'
        values: 0+0x25 1+0x16
      - series: 'hanse_tenants{phase="Failed",instance="cut-off"}'
        values: 1+0x41
      - series: 'hanse_gateway_replica_age_seconds{instance="a"}'
        values: 0+0x41
      - series: 'hanse_gateway_replica_age_seconds{instance="cut-off"}'
        values: 60+0x41
    alert_rule_test:
      - {alertname: HanseTenantsFailed, eval_time: 25m, exp_alerts: []}
      - {alertname: HanseTenantsFailed, eval_time: 40m, exp_alerts: []}
      - alertname: HanseTenantsFailed
        eval_time: 41m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: Tenant clusters are in the phase Failed.
              runbook_url: docs/reference/alerts.md#hansetenantsfailed
  - interval: 1m
    input_series:
      - series: 'hanse_tenants_by_availability{state="Down",instance="a"}'
        values: 0+0x15 1+0x6
      - series: 'hanse_tenants_by_availability{state="Asleep",instance="a"}'
        values: 1+0x21
      - series: 'hanse_tenants_by_availability{state="Down",instance="cut-off"}'
        values: 1+0x21
      - series: 'hanse_gateway_replica_age_seconds{instance="a"}'
        values: 0+0x21
      - series: 'hanse_gateway_replica_age_seconds{instance="cut-off"}'
        values: 60+0x21
    alert_rule_test:
      - {alertname: HanseTenantsDown, eval_time: 15m, exp_alerts: []}
      - {alertname: HanseTenantsDown, eval_time: 20m, exp_alerts: []}
      - alertname: HanseTenantsDown
        eval_time: 21m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: There have been tenant clusters with an outage for 5 minutes.
              runbook_url: docs/reference/alerts.md#hansetenantsdown
  - interval: 1m
    input_series:
      - series: 'hanse_tenants_by_availability{state="Unobserved",instance="a"}'
        values: 0+0x15 1+0x6
      - series: 'hanse_tenants_by_availability{state="Asleep",instance="a"}'
        values: 1+0x21
      - series: 'hanse_tenants_by_availability{state="Unobserved",instance="cut-off"}'
        values: 1+0x21
      - series: 'hanse_gateway_replica_age_seconds{instance="a"}'
        values: 0+0x21
      - series: 'hanse_gateway_replica_age_seconds{instance="cut-off"}'
        values: 60+0x21
    alert_rule_test:
      - {alertname: HanseTenantsUnobserved, eval_time: 15m, exp_alerts: []}
      - {alertname: HanseTenantsUnobserved, eval_time: 20m, exp_alerts: []}
      - alertname: HanseTenantsUnobserved
        eval_time: 21m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: The availability of tenant clusters is not known.
              runbook_url: docs/reference/alerts.md#hansetenantsunobserved
  - interval: 1m
    input_series:
      - series: 'hanse_tenants{phase="Pending",instance="a"}'
        values: 0+0x40 1+0x31
      - series: 'hanse_tenants{phase="Pending",instance="cut-off"}'
        values: 1+0x71
      - series: 'hanse_gateway_replica_age_seconds{instance="a"}'
        values: 0+0x71
      - series: 'hanse_gateway_replica_age_seconds{instance="cut-off"}'
        values: 60+0x71
    alert_rule_test:
      - {alertname: HanseTenantsPending, eval_time: 40m, exp_alerts: []}
      - {alertname: HanseTenantsPending, eval_time: 70m, exp_alerts: []}
      - alertname: HanseTenantsPending
        eval_time: 71m
        exp_alerts:
          - exp_labels: {severity: info}
            exp_annotations:
              summary: There have been pending tenant clusters for 30 minutes.
              runbook_url: docs/reference/alerts.md#hansetenantspending
  - interval: 1m
    input_series:
      - series: 'hanse_tenant_store_pressure{reason="StoreNearlyFull",instance="a"}'
        values: 0+0x25 1+0x16
      - series: 'hanse_tenant_store_pressure{reason="TooManyEvents",instance="a"}'
        values: 1+0x41
      - series: 'hanse_gateway_replica_age_seconds{instance="a"}'
        values: 0+0x41
    alert_rule_test:
      - {alertname: HanseTenantStoreNearlyFull, eval_time: 25m, exp_alerts: []}
      - {alertname: HanseTenantStoreNearlyFull, eval_time: 40m, exp_alerts: []}
      - alertname: HanseTenantStoreNearlyFull
        eval_time: 41m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: Tenant clusters use more than 80% of a store limit.
              runbook_url: docs/reference/alerts.md#hansetenantstorenearlyfull
  - interval: 1m
    input_series:
      - series: 'hanse_tenant_store_pressure{reason="StoreFull",instance="a"}'
        values: 0+0x25 1+0x16
      - series: 'hanse_tenant_store_pressure{reason="TooManyEvents",instance="a"}'
        values: 1+0x41
      - series: 'hanse_gateway_replica_age_seconds{instance="a"}'
        values: 0+0x41
    alert_rule_test:
      - {alertname: HanseTenantStoreFull, eval_time: 25m, exp_alerts: []}
      - {alertname: HanseTenantStoreFull, eval_time: 27m, exp_alerts: []}
      - alertname: HanseTenantStoreFull
        eval_time: 28m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: The stores of tenant clusters are full, and reject new objects.
              runbook_url: docs/reference/alerts.md#hansetenantstorefull
  - interval: 1m
    input_series:
      - series: 'hanse_tenant_wake_duration_seconds_bucket{le="60"}'
        values: 0+60x25 1500+0x21
      - series: 'hanse_tenant_wake_duration_seconds_bucket{le="120"}'
        values: 0+60x46
      - series: 'hanse_tenant_wake_duration_seconds_bucket{le="+Inf"}'
        values: 0+60x46
    alert_rule_test:
      - {alertname: HanseSlowWakes, eval_time: 25m, exp_alerts: []}
      - {alertname: HanseSlowWakes, eval_time: 40m, exp_alerts: []}
      - alertname: HanseSlowWakes
        eval_time: 46m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: More than 10% of wakes take longer than a minute.
              runbook_url: docs/reference/alerts.md#hanseslowwakes
  - interval: 1m
    input_series:
      - series: 'hanse_tenant_host_changes_total{reason="failover"}'
        values: 0+0x10 1+1x1
      - series: 'hanse_tenant_host_changes_total{reason="move"}'
        values: 0+1x11
    alert_rule_test:
      - {alertname: HanseTenantsFailedOver, eval_time: 10m, exp_alerts: []}
      - alertname: HanseTenantsFailedOver
        eval_time: 11m
        exp_alerts:
          - exp_labels: {severity: info}
            exp_annotations:
              summary: Tenant clusters have failed over to another host.
              runbook_url: docs/reference/alerts.md#hansetenantsfailedover
  - interval: 1m
    input_series:
      - series: 'hanse_tenant_moves_blocked{instance="a"}'
        values: 0+0x15 1+0x6
      - series: 'hanse_tenant_moves_blocked{instance="cut-off"}'
        values: 1+0x21
      - series: 'hanse_gateway_replica_age_seconds{instance="a"}'
        values: 0+0x21
      - series: 'hanse_gateway_replica_age_seconds{instance="cut-off"}'
        values: 60+0x21
    alert_rule_test:
      - {alertname: HanseFailoverBlocked, eval_time: 15m, exp_alerts: []}
      - {alertname: HanseFailoverBlocked, eval_time: 20m, exp_alerts: []}
      - alertname: HanseFailoverBlocked
        eval_time: 21m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: Tenant clusters cannot move to another host.
              runbook_url: docs/reference/alerts.md#hansefailoverblocked
  - interval: 1m
    input_series:
      - series: 'hanse_tenant_standbys{instance="a",state="starting"}'
        values: 1+0x26
      - series: 'hanse_tenant_standbys{instance="a",state="unavailable"}'
        values: 0+0x15 1+0x2 0+0x7
      - series: 'hanse_tenant_standbys{instance="a",state="missing"}'
        values: 0+0x18 1+0x7
      - series: 'hanse_tenant_standbys{instance="cut-off",state="missing"}'
        values: 1+0x26
      - series: 'hanse_gateway_replica_age_seconds{instance="a"}'
        values: 0+0x26
      - series: 'hanse_gateway_replica_age_seconds{instance="cut-off"}'
        values: 60+0x26
    alert_rule_test:
      - {alertname: HanseStandbyNotReady, eval_time: 15m, exp_alerts: []}
      - {alertname: HanseStandbyNotReady, eval_time: 25m, exp_alerts: []}
      - alertname: HanseStandbyNotReady
        eval_time: 26m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: Tenant clusters that ask for a standby have none that is ready.
              runbook_url: docs/reference/alerts.md#hansestandbynotready
  - interval: 1m
    input_series:
      - series: 'hanse_failover_suspended{instance="a"}'
        values: 0+0x15 1+0x6
      - series: 'hanse_failover_suspended{instance="b"}'
        values: 1+0x21
      - series: 'hanse_controller_queue_depth{instance="a",controller="failover"}'
        values: 0+0x21
    alert_rule_test:
      - {alertname: HanseFailoverSuspended, eval_time: 15m, exp_alerts: []}
      - {alertname: HanseFailoverSuspended, eval_time: 20m, exp_alerts: []}
      - alertname: HanseFailoverSuspended
        eval_time: 21m
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: Failover is suspended, because more than half of the agents are unreachable.
              runbook_url: docs/reference/alerts.md#hansefailoversuspended
  - interval: 1m
    input_series:
      - series: 'hanse_node_claim_oldest_unready_age_seconds{instance="a"}'
        values: 1700+0x20 1900+0x11
      - series: 'hanse_node_claim_oldest_unready_age_seconds{instance="cut-off"}'
        values: 1900+0x31
      - series: 'hanse_gateway_replica_age_seconds{instance="a"}'
        values: 0+0x31
      - series: 'hanse_gateway_replica_age_seconds{instance="cut-off"}'
        values: 60+0x31
    alert_rule_test:
      - {alertname: HanseNodeClaimStuck, eval_time: 20m, exp_alerts: []}
      - {alertname: HanseNodeClaimStuck, eval_time: 30m, exp_alerts: []}
      - alertname: HanseNodeClaimStuck
        eval_time: 31m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: A node claim is still provisioning or joining after 30 minutes.
              runbook_url: docs/reference/alerts.md#hansenodeclaimstuck
  - interval: 1m
    input_series:
      - series: 'hanse_node_provider_calls_total{provider="aws",result="failed"}'
        values: 0+0x25 1+1x16
      - series: 'hanse_node_provider_calls_total{provider="full",result="no_capacity"}'
        values: 0+1x41
    alert_rule_test:
      - {alertname: HanseNodeProviderFailing, eval_time: 25m, exp_alerts: []}
      - {alertname: HanseNodeProviderFailing, eval_time: 40m, exp_alerts: []}
      - alertname: HanseNodeProviderFailing
        eval_time: 41m
        exp_alerts:
          - exp_labels: {severity: warning, provider: aws}
            exp_annotations:
              summary: Most calls to the node provider aws fail.
              runbook_url: docs/reference/alerts.md#hansenodeproviderfailing
  - interval: 1m
    input_series:
      - series: 'hanse_gpus_used{instance="a",model="h100"}'
        values: 4+0x130 3+0x121
      - series: 'hanse_gpus_allocated{instance="a",model="h100"}'
        values: 8+0x251
      - series: 'hanse_gateway_replica_age_seconds{instance="a"}'
        values: 0+0x251
    alert_rule_test:
      - {alertname: HanseGPUsIdle, eval_time: 130m, exp_alerts: []}
      - {alertname: HanseGPUsIdle, eval_time: 250m, exp_alerts: []}
      - alertname: HanseGPUsIdle
        eval_time: 251m
        exp_alerts:
          - exp_labels: {severity: info, model: h100}
            exp_annotations:
              summary: Pods request less than half of the allocated h100 GPUs.
              runbook_url: docs/reference/alerts.md#hansegpusidle
  - interval: 1m
    input_series:
      - series: 'hanse_snapshot_schedules_failing{storage="installation"}'
        values: 0+0x15 1+0x6
      - series: 'hanse_snapshot_schedules_failing{storage="project"}'
        values: 1+0x21
    alert_rule_test:
      - {alertname: HanseSnapshotScheduleFailing, eval_time: 15m, exp_alerts: []}
      - {alertname: HanseSnapshotScheduleFailing, eval_time: 20m, exp_alerts: []}
      - alertname: HanseSnapshotScheduleFailing
        eval_time: 21m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: Scheduled snapshots to the storage of the installation fail.
              runbook_url: docs/reference/alerts.md#hansesnapshotschedulefailing
  - interval: 1m
    input_series:
      - series: 'hanse_snapshot_schedules_failing{storage="project"}'
        values: 0+0x15 1+0x6
    alert_rule_test:
      - {alertname: HanseProjectSnapshotScheduleFailing, eval_time: 15m, exp_alerts: []}
      - {alertname: HanseProjectSnapshotScheduleFailing, eval_time: 20m, exp_alerts: []}
      - alertname: HanseProjectSnapshotScheduleFailing
        eval_time: 21m
        exp_alerts:
          - exp_labels: {severity: info}
            exp_annotations:
              summary: Scheduled snapshots to the bucket of a project fail.
              runbook_url: docs/reference/alerts.md#hanseprojectsnapshotschedulefailing
  - interval: 1m
    input_series:
      - series: 'hanse_histories_failing{instance="a"}'
        values: 0+0x25 1+0x16
    alert_rule_test:
      - {alertname: HanseHistoryNotArchived, eval_time: 25m, exp_alerts: []}
      - {alertname: HanseHistoryNotArchived, eval_time: 40m, exp_alerts: []}
      - alertname: HanseHistoryNotArchived
        eval_time: 41m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: The changes of tenant clusters have not been archived for 15 minutes.
              runbook_url: docs/reference/alerts.md#hansehistorynotarchived
  - interval: 1m
    input_series:
      - series: 'hanse_orphaned_tenants{instance="a"}'
        values: 0+0x15 1+0x6
    alert_rule_test:
      - {alertname: HanseTenantDataOrphaned, eval_time: 20m, exp_alerts: []}
      - alertname: HanseTenantDataOrphaned
        eval_time: 21m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: The data of a tenant cluster has lost its owner.
              runbook_url: docs/reference/alerts.md#hansetenantdataorphaned
  - interval: 1m
    input_series:
      - series: 'hanse_restores_in_progress{instance="a"}'
        values: 0+0x70 1+0x61
    alert_rule_test:
      - {alertname: HanseRestoreStuck, eval_time: 70m, exp_alerts: []}
      - {alertname: HanseRestoreStuck, eval_time: 130m, exp_alerts: []}
      - alertname: HanseRestoreStuck
        eval_time: 131m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: Restores of snapshots have been in progress for an hour.
              runbook_url: docs/reference/alerts.md#hanserestorestuck
  - interval: 1m
    input_series:
      - series: 'hanse_backup_failing{instance="a"}'
        values: 0+0x20 1+0x11
      - series: 'hanse_backup_failing{instance="cut-off"}'
        values: 1+0x31
      - series: 'hanse_gateway_replica_age_seconds{instance="a"}'
        values: 0+0x31
      - series: 'hanse_gateway_replica_age_seconds{instance="cut-off"}'
        values: 60+0x31
    alert_rule_test:
      - {alertname: HanseBackupFailing, eval_time: 20m, exp_alerts: []}
      - {alertname: HanseBackupFailing, eval_time: 30m, exp_alerts: []}
      - alertname: HanseBackupFailing
        eval_time: 31m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: The scheduled backup of the installation fails.
              runbook_url: docs/reference/alerts.md#hansebackupfailing
  - interval: 1m
    input_series:
      - series: 'hanse_backup_next_timestamp_seconds{instance="a"}'
        values: 0+0x130
    alert_rule_test:
      - {alertname: HanseBackupOverdue, eval_time: 15m, exp_alerts: []}
      - {alertname: HanseBackupOverdue, eval_time: 20m, exp_alerts: []}
      - alertname: HanseBackupOverdue
        eval_time: 130m
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: The scheduled backup of the installation is more than two hours late.
              runbook_url: docs/reference/alerts.md#hansebackupoverdue
  - interval: 1m
    input_series:
      - series: 'hanse_storage_used_bytes{instance="a"}'
        values: 81+0x61
      - series: 'hanse_storage_used_bytes{instance="b"}'
        values: 79+0x61
      - series: 'hanse_storage_limit_bytes{instance="a"}'
        values: 100+0x61
      - series: 'hanse_storage_limit_bytes{instance="b"}'
        values: 100+0x61
      - series: 'hanse_storage_degraded{instance="a"}'
        values: 1+0x61
    alert_rule_test:
      - {alertname: HanseStorageNearlyFull, eval_time: 29m, exp_alerts: []}
      - alertname: HanseStorageNearlyFull
        eval_time: 31m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: The built-in storage of a is nearly full.
              runbook_url: docs/reference/alerts.md#hansestoragenearlyfull
      - {alertname: HanseStorageDegraded, eval_time: 59m, exp_alerts: []}
      - alertname: HanseStorageDegraded
        eval_time: 61m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: Snapshots or backups in the built-in storage have lacked a copy for an hour.
              runbook_url: docs/reference/alerts.md#hansestoragedegraded
  - interval: 1m
    input_series:
      - series: 'hanse_kubernetes_patch_rollout_tenants{version="1.36.9",state="failed"}'
        values: 1+0x20
      - series: 'hanse_kubernetes_patch_rollout_phase{version="1.36.9",phase="Paused"}'
        values: 0+0x10 1+0x9
    alert_rule_test:
      - {alertname: HansePatchRolloutStopped, eval_time: 10m, exp_alerts: []}
      - alertname: HansePatchRolloutStopped
        eval_time: 11m
        exp_alerts:
          - exp_labels: {severity: warning, version: 1.36.9}
            exp_annotations:
              summary: A failure has stopped the rollout of Kubernetes 1.36.9.
              runbook_url: docs/reference/alerts.md#hansepatchrolloutstopped
  - interval: 1m
    input_series:
      - series: 'hanse_kubernetes_version_withdrawn_tenants{version="1.36.8",state="awake"}'
        values: 2+0x100
      - series: 'hanse_kubernetes_version_withdrawal_deadline_timestamp_seconds{version="1.36.8"}'
        values: 3600+0x100
    alert_rule_test:
      - {alertname: HanseWithdrawnKubernetesInUse, eval_time: 89m, exp_alerts: []}
      - alertname: HanseWithdrawnKubernetesInUse
        eval_time: 92m
        exp_alerts:
          - exp_labels: {severity: warning, version: 1.36.8}
            exp_annotations:
              summary: Tenant clusters run the withdrawn Kubernetes 1.36.8 after its deadline.
              runbook_url: docs/reference/alerts.md#hansewithdrawnkubernetesinuse
  - interval: 1m
    input_series:
      - series: 'hanse_usage_metered_until_seconds{instance="a"}'
        values: 0+60x12 720+0x5
      - series: 'hanse_controller_queue_depth{instance="a",controller="usage"}'
        values: 0+0x17
    alert_rule_test:
      - {alertname: HanseUsageMeteringStalled, eval_time: 12m, exp_alerts: []}
      - {alertname: HanseUsageMeteringStalled, eval_time: 14m, exp_alerts: []}
      - alertname: HanseUsageMeteringStalled
        eval_time: 17m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: Usage has not been metered for several minutes.
              runbook_url: docs/reference/alerts.md#hanseusagemeteringstalled
  - interval: 1m
    input_series:
      - series: 'hanse_usage_history_gaps_total{instance="a"}'
        values: 0+0x10 1+1x1
    alert_rule_test:
      - {alertname: HanseUsageHistoryGap, eval_time: 10m, exp_alerts: []}
      - alertname: HanseUsageHistoryGap
        eval_time: 11m
        exp_alerts:
          - exp_labels: {severity: info}
            exp_annotations:
              summary: The usage of an interval could not be metered exactly.
              runbook_url: docs/reference/alerts.md#hanseusagehistorygap
  - interval: 1m
    input_series:
      - series: 'hanse_webhook_events_pending{scope="platform"}'
        values: 0+0x40 3+0x31
      - series: 'hanse_webhook_events_pending{scope="project"}'
        values: 9+0x71
    alert_rule_test:
      - {alertname: HanseWebhookBacklog, eval_time: 40m, exp_alerts: []}
      - {alertname: HanseWebhookBacklog, eval_time: 70m, exp_alerts: []}
      - alertname: HanseWebhookBacklog
        eval_time: 71m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: Events for platform webhooks have been pending for 30 minutes.
              runbook_url: docs/reference/alerts.md#hansewebhookbacklog
  - interval: 1m
    input_series:
      - series: 'hanse_webhook_events_dropped_total{scope="project"}'
        values: 0+0x10 1+1x1
    alert_rule_test:
      - {alertname: HanseWebhookEventsDropped, eval_time: 10m, exp_alerts: []}
      - alertname: HanseWebhookEventsDropped
        eval_time: 11m
        exp_alerts:
          - exp_labels: {severity: warning, scope: project}
            exp_annotations:
              summary: Events for project webhooks were dropped.
              runbook_url: docs/reference/alerts.md#hansewebhookeventsdropped
