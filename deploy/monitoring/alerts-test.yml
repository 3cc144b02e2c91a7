# promtool test rules alerts-test.yml
# Each alert fires for the instance `bad`, and not for `good`.
rule_files: [alerts.yml]
tests:
  - interval: 1m
    input_series:
      - {series: 'etcd_server_has_leader{instance="bad"}', values: 0x120}
      - {series: 'etcd_server_has_leader{instance="good"}', values: 1x120}
    promql_expr_test:
      - expr: ALERTS
        eval_time: 2h
        exp_samples: [{labels: 'ALERTS{alertname="TriremeNoLeader",alertstate="firing",instance="bad",severity="critical"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: trireme_store_voters, values: 2x120}
      - {series: 'etcd_server_has_leader{instance="good"}', values: 1x120}
      - {series: 'etcd_server_has_leader{instance="bad"}', values: 1x60}
    promql_expr_test:
      - expr: ALERTS
        eval_time: 1h
        exp_samples: []
      - expr: ALERTS
        eval_time: 2h
        exp_samples: [{labels: 'ALERTS{alertname="TriremeServerMissing",alertstate="firing",severity="warning"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'etcd_mvcc_db_total_size_in_use_in_bytes{instance="bad"}', values: 81x120}
      - {series: 'etcd_mvcc_db_total_size_in_use_in_bytes{instance="good"}', values: 79x120}
      - {series: 'etcd_server_quota_backend_bytes{instance="bad"}', values: 100x120}
      - {series: 'etcd_server_quota_backend_bytes{instance="good"}', values: 100x120}
    promql_expr_test:
      - expr: ALERTS
        eval_time: 2h
        exp_samples: [{labels: 'ALERTS{alertname="TriremeStoreAlmostFull",alertstate="firing",instance="bad",severity="warning"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'trireme_store_disk_low{instance="bad"}', values: 1x120}
      - {series: 'trireme_store_disk_low{instance="good"}', values: 0x120}
    promql_expr_test:
      - expr: ALERTS
        eval_time: 2h
        exp_samples: [{labels: 'ALERTS{alertname="TriremeDiskLow",alertstate="firing",instance="bad",severity="critical"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'trireme_store_state_differs{instance="bad"}', values: 1x120}
      - {series: 'trireme_store_state_differs{instance="good"}', values: 0x120}
    promql_expr_test:
      - expr: ALERTS
        eval_time: 2h
        exp_samples: [{labels: 'ALERTS{alertname="TriremeStoreDiffers",alertstate="firing",instance="bad",severity="critical"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: trireme_backup_last_success_timestamp_seconds, values: 60x1620}
    promql_expr_test:
      - expr: ALERTS
        eval_time: 25h
        exp_samples: []
      - expr: ALERTS
        eval_time: 27h
        exp_samples: [{labels: 'ALERTS{alertname="TriremeBackupTooOld",alertstate="firing",severity="warning"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'trireme_volume_backup_last_success_timestamp_seconds{persistentvolumeclaim="old"}', values: 60x1620}
      - {series: 'trireme_volume_backup_last_success_timestamp_seconds{persistentvolumeclaim="new"}', values: 0x1620}
    promql_expr_test:
      - expr: ALERTS
        eval_time: 27h
        exp_samples: [{labels: 'ALERTS{alertname="TriremeVolumeBackupTooOld",alertstate="firing",persistentvolumeclaim="old",severity="warning"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'trireme_volume_backup_failing{persistentvolumeclaim="bad"}', values: 1x120}
      - {series: 'trireme_volume_backup_failing{persistentvolumeclaim="good"}', values: 0x120}
    promql_expr_test:
      - expr: ALERTS
        eval_time: 2h
        exp_samples: [{labels: 'ALERTS{alertname="TriremeVolumeBackupFailing",alertstate="firing",persistentvolumeclaim="bad",severity="warning"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'trireme_volume_backups_damaged{persistentvolumeclaim="bad"}', values: 2x60}
      - {series: 'trireme_volume_backups_damaged{persistentvolumeclaim="good"}', values: 0x60}
    promql_expr_test:
      - expr: ALERTS
        eval_time: 1h
        exp_samples: [{labels: 'ALERTS{alertname="TriremeVolumeBackupDamaged",alertstate="firing",persistentvolumeclaim="bad",severity="warning"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'trireme_backup_failures_total{instance="bad"}', values: 0+1x120}
      - {series: 'trireme_backup_failures_total{instance="good"}', values: 5x120}
    promql_expr_test:
      - expr: ALERTS
        eval_time: 2h
        exp_samples: [{labels: 'ALERTS{alertname="TriremeBackupFailing",alertstate="firing",instance="bad",severity="warning"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'trireme_certificate_expiration_timestamp_seconds{instance="bad"}', values: 2000000x120}
      - {series: 'trireme_certificate_expiration_timestamp_seconds{instance="good"}', values: 3000000x120}
    promql_expr_test:
      - expr: ALERTS
        eval_time: 2h
        exp_samples: [{labels: 'ALERTS{alertname="TriremeCertificateNotRenewed",alertstate="firing",instance="bad",severity="warning"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'kubelet_certificate_manager_client_ttl_seconds{instance="bad"}', values: 900000x120}
      - {series: 'kubelet_certificate_manager_client_ttl_seconds{instance="good"}', values: 900000x120}
      - {series: 'kubelet_certificate_manager_server_ttl_seconds{instance="bad"}', values: 500000x120}
      - {series: 'kubelet_certificate_manager_server_ttl_seconds{instance="good"}', values: 900000x120}
    promql_expr_test:
      - expr: ALERTS
        eval_time: 2h
        exp_samples: [{labels: 'ALERTS{alertname="TriremeNodeCertificateNotRenewed",alertstate="firing",instance="bad",severity="warning"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'trireme_key_rotation_next_phase_timestamp_seconds{instance="bad"}', values: 60x120}
      - {series: 'trireme_key_rotation_next_phase_timestamp_seconds{instance="good"}', values: 0x120}
    promql_expr_test:
      - expr: ALERTS
        eval_time: 2h
        exp_samples: [{labels: 'ALERTS{alertname="TriremeKeyRotationStuck",alertstate="firing",instance="bad",severity="warning"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'trireme_fenced_pods_total{instance="bad"}', values: 0x110 2x9}
      - {series: 'trireme_fenced_pods_total{instance="good"}', values: 2x120}
    promql_expr_test:
      - expr: ALERTS
        eval_time: 2h
        exp_samples: [{labels: 'ALERTS{alertname="TriremeNodeFenced",alertstate="firing",instance="bad",severity="warning"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'trireme_log_archive_timestamp_seconds{instance="bad"}', values: 60x120}
      - {series: 'trireme_log_archive_timestamp_seconds{instance="good"}', values: 0+60x120}
    promql_expr_test:
      - expr: ALERTS
        eval_time: 2h
        exp_samples: [{labels: 'ALERTS{alertname="TriremeLogArchiveBehind",alertstate="firing",instance="bad",severity="warning"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'kubelet_volume_stats_available_bytes{instance="bad"}', values: 9x120}
      - {series: 'kubelet_volume_stats_used_bytes{instance="bad"}', values: 91x120}
      - {series: 'kubelet_volume_stats_available_bytes{instance="good"}', values: 11x120}
      - {series: 'kubelet_volume_stats_used_bytes{instance="good"}', values: 89x120}
    promql_expr_test:
      - expr: ALERTS
        eval_time: 2h
        exp_samples: [{labels: 'ALERTS{alertname="TriremeVolumeAlmostFull",alertstate="firing",instance="bad",severity="warning"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'trireme_fencing_withdrawn_pods{instance="bad"}', values: 0x110 2x9}
      - {series: 'trireme_fencing_withdrawn_pods{instance="good"}', values: 2x110 0x9}
    promql_expr_test:
      - expr: ALERTS
        eval_time: 2h
        exp_samples: [{labels: 'ALERTS{alertname="TriremeFencingWithdrawn",alertstate="firing",instance="bad",severity="warning"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'trireme_history_trimmed_timestamp_seconds{instance="bad"}', values: 0x70 3600x49}
      - {series: 'trireme_history_trimmed_timestamp_seconds{instance="good"}', values: 0x120}
    promql_expr_test:
      - expr: ALERTS
        eval_time: 1h
        exp_samples: []
      - expr: ALERTS
        eval_time: 2h
        exp_samples: [{labels: 'ALERTS{alertname="TriremeHistoryTooShort",alertstate="firing",severity="warning"}', value: 1}]
