# Prometheus alerting rules for Sarsen. docs/monitor/metrics.md gives the response to each alert.
# The job names are those in docs/monitor/metrics.md.
groups:
- name: sarsen
  rules:
  - alert: SarsenNodeDown
    expr: up{job="sarsen-node"} == 0
    for: 2m
    labels: {severity: warning}
    annotations: {summary: "Prometheus cannot scrape {{ $labels.instance }}"}
  - alert: SarsenClusterDown
    expr: absent(up{job="sarsen-cluster"} == 1)
    for: 1m
    labels: {severity: critical}
    annotations: {summary: "Prometheus cannot scrape any node"}
  - alert: SarsenPeerUnreachable
    expr: count by (peer) (sarsen_peer_reachable{job="sarsen-node"} == 0) > 0
    for: 5m
    labels: {severity: warning}
    annotations: {summary: "{{ $value }} nodes cannot reach {{ $labels.peer }}"}
  - alert: SarsenWriteQuorumLost
    expr: minio_cluster_health_status == 0
    for: 1m
    labels: {severity: critical}
    annotations: {summary: "{{ $labels.server }} cannot accept writes"}
  - alert: SarsenClusterStateStale
    expr: sarsen_cluster_state_staleness_seconds{job="sarsen-cluster"} > 60
    for: 1m
    labels: {severity: critical}
    annotations: {summary: "{{ $labels.server }} may be missing changes to users, policies and buckets"}
  - alert: SarsenSelfCheckFailing
    expr: sarsen_self_check_failed{job="sarsen-cluster"} == 1
    for: 5m
    labels: {severity: warning}
    annotations: {summary: "{{ $labels.server }} fails its {{ $labels.check }} check"}
  - alert: SarsenClusterStateNearLimit
    expr: sarsen_cluster_state_limit_used > 0.8 * sarsen_cluster_state_limit
    for: 15m
    labels: {severity: warning}
    annotations: {summary: "The cluster state is near its limit {{ $labels.limit }}"}
  - alert: SarsenLdapLookupsFailing
    expr: sarsen_cluster_ldap_users{state="failing"} > 0
    for: 15m
    labels: {severity: warning}
    annotations: {summary: "{{ $value }} LDAP users cannot be looked up, and are or will be suspended"}
  - alert: SarsenDriveOffline
    expr: sarsen_node_drive_online == 0
    for: 2m
    labels: {severity: warning}
    annotations: {summary: "Drive {{ $labels.server }}{{ $labels.drive }} is offline"}
  - alert: SarsenDriveErrors
    expr: increase(minio_node_drive_errors_availability[15m]) > 0
    labels: {severity: warning}
    annotations: {summary: "Drive {{ $labels.server }}{{ $labels.drive }} has errors"}
  - alert: SarsenDriveSlow
    expr: minio_node_drive_latency_us > 500000
    for: 15m
    labels: {severity: warning}
    annotations: {summary: "Drive {{ $labels.server }}{{ $labels.drive }} is slow"}
  - alert: SarsenDriveFilling
    expr: minio_node_drive_free_bytes / minio_node_drive_total_bytes < 0.15
    for: 10m
    labels: {severity: warning}
    annotations: {summary: "Drive {{ $labels.server }}{{ $labels.drive }} is nearly full"}
  - alert: SarsenSpaceRunningOut
    expr: min(sarsen_cluster_capacity_time_left_seconds and sarsen_cluster_capacity_growth_period_seconds >= 86400) < 14 * 86400
    for: 1h
    labels: {severity: warning}
    annotations: {summary: "The first drive is full in {{ $value | humanizeDuration }}"}
  - alert: SarsenSpaceAlmostGone
    expr: min(sarsen_cluster_capacity_time_left_seconds) < 12 * 3600
    for: 5m
    labels: {severity: critical}
    annotations: {summary: "The first drive is full in {{ $value | humanizeDuration }}"}
  - alert: SarsenBucketNearQuota
    expr: max by (bucket) (sarsen_bucket_quota_used_bytes / minio_bucket_quota_total_bytes > 0.9 or sarsen_bucket_quota_used_objects / sarsen_bucket_quota_total_objects > 0.9)
    for: 15m
    labels: {severity: warning}
    annotations: {summary: "Bucket {{ $labels.bucket }} is near its quota"}
  - alert: SarsenHealIncomplete
    expr: min(sarsen_heal_complete) == 0 or max(sarsen_drives_rebuilding) > 0
    for: 6h
    labels: {severity: warning}
    annotations: {summary: "Healing has not completed"}
  - alert: SarsenVersionsLost
    expr: max(sarsen_versions_lost) > 0
    labels: {severity: critical}
    annotations: {summary: "{{ $value }} object versions are lost"}
  - alert: SarsenVersionsUndecidable
    expr: max(sarsen_versions_undecidable) > 0
    for: 5m
    labels: {severity: critical}
    annotations: {summary: "{{ $value }} object versions depend on offline drives"}
  - alert: SarsenBucketsVanished
    expr: max(minio_cluster_bucket_total) == 0 and max(minio_cluster_bucket_total offset 1h) > 0
    labels: {severity: critical}
    annotations: {summary: "All buckets have disappeared"}
  - alert: SarsenServerErrors
    expr: sum by (api) (rate(minio_s3_requests_5xx_errors_total{job="sarsen-node"}[5m])) > 0
    for: 10m
    labels: {severity: warning}
    annotations: {summary: "Requests for {{ $labels.api }} fail with server errors"}
  - alert: SarsenRequestsQueued
    expr: minio_s3_requests_waiting_total{job="sarsen-node"} > 0
    for: 10m
    labels: {severity: warning}
    annotations: {summary: "Requests are queued on {{ $labels.server }}"}
  - alert: SarsenLoadShedding
    expr: rate(sarsen_admission_rejected_total{job="sarsen-node", limit!~"user_rate|bucket_rate"}[5m]) > 0
    for: 10m
    labels: {severity: warning}
    annotations: {summary: "{{ $labels.server }} rejects clients at its limit {{ $labels.limit }}"}
  - alert: SarsenFileDescriptorsLow
    expr: minio_node_file_descriptor_open_total{job="sarsen-node"} / minio_node_file_descriptor_limit_total{job="sarsen-node"} > 0.8
    for: 5m
    labels: {severity: warning}
    annotations: {summary: "{{ $labels.server }} is near its open file limit"}
  - alert: SarsenKmsOffline
    expr: minio_cluster_kms_online == 0
    for: 1m
    labels: {severity: critical}
    annotations: {summary: "{{ $labels.server }} cannot use the default master key"}
  - alert: SarsenCertificateExpiring
    expr: sarsen_certificate_expiry_timestamp_seconds - time() < 14 * 86400
    for: 1h
    labels: {severity: warning}
    annotations: {summary: "A certificate of {{ $labels.server }} expires within 14 days"}
  - alert: SarsenAuditBacklog
    expr: minio_audit_target_queue_length{job="sarsen-node"} > 10000
    for: 5m
    labels: {severity: warning}
    annotations: {summary: "Audit records for {{ $labels.target_id }} are queued on {{ $labels.server }}"}
  - alert: SarsenReplicationLagging
    expr: max by (bucket, targetArn) (sarsen_bucket_replication_lag_seconds) > 900
    for: 5m
    labels: {severity: warning}
    annotations: {summary: "The replication of {{ $labels.bucket }} is more than 15 minutes behind"}
  - alert: SarsenReplicationFailing
    expr: max by (bucket, targetArn) (minio_bucket_replication_last_hour_failed_count) > 0
    for: 90m
    labels: {severity: warning}
    annotations: {summary: "Changes to {{ $labels.bucket }} keep failing to replicate"}
  - alert: SarsenReplicationIncomplete
    expr: max by (bucket, targetArn) (sarsen_bucket_replication_dead_letters + sarsen_bucket_replication_failed_versions + sarsen_bucket_replication_missed_deletions) > 0
    labels: {severity: warning}
    annotations: {summary: "A target of {{ $labels.bucket }} has missed changes"}
  - alert: SarsenStandbyBehind
    expr: sarsen_standby_lag_seconds > 900 or sarsen_standby_exceptions > 0
    for: 5m
    labels: {severity: warning}
    annotations: {summary: "The standby site is not current"}
  - alert: SarsenRolloutHalted
    expr: sarsen_cluster_rollout_state{state="halted"} == 1
    labels: {severity: warning}
    annotations: {summary: "A rolling update or restart has halted"}
  - alert: SarsenAuditRecordsLost
    expr: increase(minio_audit_failed_messages{job="sarsen-node"}[15m]) > 0
    labels: {severity: critical}
    annotations: {summary: "{{ $labels.server }} lost audit records for {{ $labels.target_id }}"}
  - alert: SarsenEventsDelayed
    expr: sarsen_notify_target_oldest_event_seconds{job="sarsen-node"} > 900
    labels: {severity: warning}
    annotations: {summary: "Events for {{ $labels.target_id }} have waited for 15 minutes on {{ $labels.server }}"}
  - alert: SarsenEventBacklogFilling
    expr: minio_notify_target_queue_length{job="sarsen-node"} / sarsen_notify_target_queue_limit{job="sarsen-node"} > 0.5
    for: 1m
    labels: {severity: critical}
    annotations: {summary: "The backlog of {{ $labels.target_id }} is over half of its limit on {{ $labels.server }}"}
  - alert: SarsenEventDeadLetters
    expr: sarsen_notify_target_dead_letters{job="sarsen-node"} > 0
    labels: {severity: warning}
    annotations: {summary: "{{ $labels.target_id }} keeps refusing events of {{ $labels.server }}"}
  - alert: SarsenEventsDropped
    expr: increase(sarsen_notify_target_dropped_total{job="sarsen-node"}[15m]) > 0
    labels: {severity: warning}
    annotations: {summary: "{{ $labels.server }} dropped events for {{ $labels.target_id }}"}
  - alert: SarsenAdvisorCritical
    expr: max by (check) (sarsen_advisor_finding{severity="critical"}) > 0
    for: 2m
    labels: {severity: critical}
    annotations: {summary: "The advisor reports {{ $labels.check }}; run sarsen doctor"}
  - alert: SarsenAdvisorWarning
    expr: max by (check) (sarsen_advisor_finding{severity="warning"}) > 0
    for: 30m
    labels: {severity: warning}
    annotations: {summary: "The advisor reports {{ $labels.check }}; run sarsen doctor"}
  - alert: SarsenJobPaused
    expr: max by (kind) (sarsen_job_state{job="sarsen-node", state="paused"}) > 0
    for: 6h
    labels: {severity: warning}
    annotations: {summary: "The background job {{ $labels.kind }} is still paused"}
  - alert: SarsenJobFailing
    expr: sarsen_job_state{job="sarsen-node", state="retrying"} > 0
    for: 15m
    labels: {severity: warning}
    annotations: {summary: "The background job {{ $labels.kind }} keeps failing on {{ $labels.server }}"}
  - alert: SarsenAuthFailures
    expr: rate(minio_s3_requests_rejected_auth_total{job="sarsen-node"}[5m]) > 1
    for: 10m
    labels: {severity: warning}
    annotations: {summary: "Authentication often fails on {{ $labels.server }}"}
  - alert: SarsenConsoleSignInErrors
    expr: sum by (method) (rate(sarsen_console_sign_ins_total{result="error"}[10m])) > 0
    for: 15m
    labels: {severity: warning}
    annotations: {summary: "Console sign-ins by {{ $labels.method }} fail with errors"}
