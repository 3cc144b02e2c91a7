# Alerts for what only Trireme has. Those for workloads, nodes and the API are in the kubernetes-mixin.
groups:
  - name: trireme
    rules:
      - alert: TriremeNoLeader
        expr: etcd_server_has_leader == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Server {{ $labels.instance }} has no leader. Check the other servers with `trireme admin member list`."
      - alert: TriremeServerMissing
        expr: max(trireme_store_voters) > count(etcd_server_has_leader)
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "A member of the store does not answer. Start it, or remove it with `trireme admin member delete`."
      - alert: TriremeStoreAlmostFull
        expr: etcd_mvcc_db_total_size_in_use_in_bytes / etcd_server_quota_backend_bytes > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The store of {{ $labels.instance }} is above 80 % of its limit. The metric trireme_store_kind_bytes shows what fills it."
      - alert: TriremeDiskLow
        expr: trireme_store_disk_low == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.instance }} is nearly full, and writes that grow the store are refused. Free space on it."
      - alert: TriremeStoreDiffers
        expr: trireme_store_state_differs == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Server {{ $labels.instance }} has other objects than the majority. Remove it, empty its data directory and join it again."
      - alert: TriremeBackupTooOld
        expr: time() - (max(trireme_backup_last_success_timestamp_seconds) > 0) > 26 * 3600
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The last backup is older than 26 hours. The logs of the servers have the reason."
      - alert: TriremeBackupFailing
        expr: increase(trireme_backup_failures_total[30m]) > 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Backups fail on {{ $labels.instance }}. Its log has the reason."
      - alert: TriremeVolumeBackupTooOld
        expr: time() - (max by (namespace, persistentvolumeclaim) (trireme_volume_backup_last_success_timestamp_seconds) > 0) > 26 * 3600
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The last backup of claim {{ $labels.namespace }}/{{ $labels.persistentvolumeclaim }} is older than 26 hours."
      - alert: TriremeVolumeBackupFailing
        expr: max by (namespace, persistentvolumeclaim) (trireme_volume_backup_failing) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "Backups of claim {{ $labels.namespace }}/{{ $labels.persistentvolumeclaim }} fail. Its Events have the reason."
      - alert: TriremeVolumeBackupDamaged
        expr: max by (namespace, persistentvolumeclaim) (trireme_volume_backups_damaged) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Backups of claim {{ $labels.namespace }}/{{ $labels.persistentvolumeclaim }} lack data. Check the disk of the backup target."
      - alert: TriremeCertificateNotRenewed
        expr: trireme_certificate_expiration_timestamp_seconds - time() < 30 * 86400
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "A certificate of {{ $labels.instance }} expires within 30 days. See `trireme admin certs status`."
      - alert: TriremeNodeCertificateNotRenewed
        expr: kubelet_certificate_manager_client_ttl_seconds < 7 * 86400 or kubelet_certificate_manager_server_ttl_seconds < 7 * 86400
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "A certificate of {{ $labels.instance }} expires within 7 days. See `kubectl get csr`."
      - alert: TriremeKeyRotationStuck
        expr: time() - (trireme_key_rotation_next_phase_timestamp_seconds > 0) > 3600
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The rotation of CAs is over an hour late. `trireme admin certs status` shows what it waits for."
      - alert: TriremeNodeFenced
        expr: increase(trireme_fenced_pods_total[30m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.instance }} has stopped fenced pods, because neither the servers nor its witnesses responded. Check its network and its agent."
      - alert: TriremeFencingWithdrawn
        expr: trireme_fencing_withdrawn_pods > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.instance }} cannot fence its pods, so they do not fail over. `trireme status` shows the reason."
      - alert: TriremeVolumeAlmostFull
        expr: kubelet_volume_stats_available_bytes < kubelet_volume_stats_used_bytes / 9
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The claim {{ $labels.namespace }}/{{ $labels.persistentvolumeclaim }} uses over 90 % of its size, or of the room on its disk. See `kubectl describe pvc`."
      - alert: TriremeLogArchiveBehind
        expr: time() - (trireme_log_archive_timestamp_seconds > 0) > 600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.instance }} has not archived its logs for 10 minutes. The agent's log has the reason."
      - alert: TriremeHistoryTooShort
        expr: time() - max(trireme_history_trimmed_timestamp_seconds > 0) < 86400
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The history is complete for less than a day, so `trireme undo` may lack a change. Raise --history-max-bytes, or free space in the store."
