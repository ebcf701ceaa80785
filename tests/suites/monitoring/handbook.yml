# Alerts as high-availability handbooks for etcd write them: their expressions must mean here what they mean with Go etcd.
groups:
  - name: handbook
    rules:
      - {alert: HandbookNoLeader, expr: 'etcd_server_has_leader{job="etcd"} == 0', for: 1m}
      - {alert: HandbookLeaderChanges, expr: 'increase(etcd_server_leader_changes_seen_total{job="etcd"}[1h]) > 3', for: 5m}
      - {alert: HandbookQuota, expr: '(etcd_mvcc_db_total_size_in_bytes / etcd_server_quota_backend_bytes) > 0.8', for: 10m}
      - {alert: HandbookWalSync, expr: 'histogram_quantile(0.99, rate(etcd_disk_wal_fsync_duration_seconds_bucket{job="etcd"}[5m])) > 0.5', for: 10m}
      - {alert: HandbookPeer, expr: 'histogram_quantile(0.99, rate(etcd_network_peer_round_trip_time_seconds_bucket{job="etcd"}[5m])) > 0.15', for: 10m}
      - {alert: HandbookProposals, expr: 'increase(etcd_server_proposals_failed_total{job="etcd"}[1h]) > 5', for: 5m}
      - {record: handbook_leader, expr: 'max(etcd_server_is_leader{job="etcd"})'}
