# Tests for `promtool test rules`: each alert with artificial series, one value per minute, and the shipped durations.
# If an alert has several conditions, a further case meets all but one of them and must not fire.
#
# `0x10 1x20` means eleven zeros, then 21 ones. The times are just before and just after the alert must fire.
rule_files:
  - ../../../docker/prometheus/rules/larder-recorded.yml
  - ../../../docker/prometheus/rules/larder-alerts.yml
evaluation_interval: 1m
tests:
  - name: a healthy cluster fires no alert in two hours
    interval: 1m
    input_series:
      - {series: 'up{job="larder", instance="a:9121"}', values: '1x200'}
      - {series: 'up{job="larder", instance="b:9121"}', values: '1x200'}
      - {series: 'up{job="larder", instance="c:9121"}', values: '1x200'}
      - {series: 'larder_ready{job="larder", instance="a:9121"}', values: '1x200'}
      - {series: 'larder_ready{job="larder", instance="b:9121"}', values: '1x200'}
      - {series: 'larder_ready{job="larder", instance="c:9121"}', values: '1x200'}
      - {series: 'larder_cluster_members{job="larder", instance="a:9121"}', values: '3x200'}
      - {series: 'larder_cluster_members_down{job="larder", instance="a:9121"}', values: '0x200'}
      - {series: 'larder_cluster_members{job="larder", instance="b:9121"}', values: '3x200'}
      - {series: 'larder_cluster_members_down{job="larder", instance="b:9121"}', values: '0x200'}
      - {series: 'larder_cluster_members{job="larder", instance="c:9121"}', values: '3x200'}
      - {series: 'larder_cluster_members_down{job="larder", instance="c:9121"}', values: '0x200'}
      - {series: 'larder_cluster_members_alive{job="larder", instance="a:9121"}', values: '3x200'}
      - {series: 'larder_cluster_members_alive{job="larder", instance="b:9121"}', values: '3x200'}
      - {series: 'larder_cluster_members_alive{job="larder", instance="c:9121"}', values: '3x200'}
      - {series: 'larder_cluster_lease_held{job="larder", instance="a:9121"}', values: '1x200'}
      - {series: 'larder_cluster_lease_held{job="larder", instance="b:9121"}', values: '1x200'}
      - {series: 'larder_cluster_lease_held{job="larder", instance="c:9121"}', values: '1x200'}
      - {series: 'larder_cluster_slots_owned{job="larder", instance="a:9121"}', values: '5462x200'}
      - {series: 'larder_cluster_slots_owned{job="larder", instance="b:9121"}', values: '5461x200'}
      - {series: 'larder_cluster_slots_owned{job="larder", instance="c:9121"}', values: '5461x200'}
      - {series: 'larder_cluster_is_leader{job="larder", instance="a:9121"}', values: '1x200'}
      - {series: 'larder_cluster_is_leader{job="larder", instance="b:9121"}', values: '0x200'}
      - {series: 'larder_cluster_is_leader{job="larder", instance="c:9121"}', values: '0x200'}
      - {series: 'larder_cluster_table_version{job="larder", instance="a:9121"}', values: '7x200'}
      - {series: 'larder_cluster_table_version{job="larder", instance="b:9121"}', values: '7x200'}
      - {series: 'larder_cluster_table_version{job="larder", instance="c:9121"}', values: '7x200'}
      - {series: 'larder_cluster_migrations_active{job="larder", instance="a:9121"}', values: '0x200'}
      - {series: 'larder_cluster_migrations_active{job="larder", instance="b:9121"}', values: '0x200'}
      - {series: 'larder_cluster_migrations_active{job="larder", instance="c:9121"}', values: '0x200'}
      - {series: 'larder_cluster_migrated_bytes_total{job="larder", instance="a:9121"}', values: '100x200'}
      - {series: 'larder_cluster_migrated_bytes_total{job="larder", instance="b:9121"}', values: '100x200'}
      - {series: 'larder_cluster_migrated_bytes_total{job="larder", instance="c:9121"}', values: '100x200'}
      - {series: 'larder_cluster_migrations_total{job="larder", instance="a:9121", outcome="committed"}', values: '5x200'}
      - {series: 'larder_cluster_lease_renewals_total{job="larder", instance="a:9121", result="granted"}', values: '0+120x200'}
      - {series: 'larder_cluster_lease_expirations_total{job="larder", instance="a:9121"}', values: '0x200'}
      - {series: 'larder_cluster_lease_renewals_total{job="larder", instance="a:9121", result="refused"}', values: '3x200'}
      - {series: 'larder_cluster_peer_errors_total{job="larder", instance="a:9121", reason="unresponsive"}', values: '0+1x200'}
      - {series: 'larder_cluster_redirects_total{job="larder", instance="a:9121"}', values: '0+60x200'}
      - {series: 'larder_cluster_errors_total{job="larder", instance="a:9121", code="CLUSTERDOWN"}', values: '2x200'}
      - {series: 'larder_keyspace_hits_total{job="larder", instance="a:9121"}', values: '0+900x200'}
      - {series: 'larder_keyspace_misses_total{job="larder", instance="a:9121"}', values: '0+300x200'}
      - {series: 'larder_evicted_keys_total{job="larder", instance="a:9121", policy="allkeys-lru"}', values: '0+60x200'}
      - {series: 'larder_memory_used_bytes{job="larder", instance="a:9121"}', values: '1000000x200'}
      - {series: 'larder_memory_max_bytes{job="larder", instance="a:9121"}', values: '1000000x200'}
      - {series: 'process_resident_memory_bytes{job="larder", instance="a:9121"}', values: '60000000x200'}
      - {series: 'larder_connected_clients{job="larder", instance="a:9121"}', values: '50x200'}
      - {series: 'larder_connected_clients_limit{job="larder", instance="a:9121"}', values: '100x200'}
      - {series: 'larder_worker_busy_seconds_total{job="larder", instance="a:9121", worker="0"}', values: '0+30x200'}
      - {series: 'larder_scripts_over_threshold{job="larder", instance="a:9121"}', values: '0x200'}
      - {series: 'larder_cluster_pubsub_forwarded_messages_total{job="larder", instance="a:9121", outcome="sent"}', values: '0+90x200'}
      - {series: 'larder_cluster_pubsub_forwarded_messages_total{job="larder", instance="a:9121", outcome="dropped"}', values: '7x200'}
    promql_expr_test:
      - expr: &firing count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 30m
      - expr: *firing
        eval_time: 120m
  - name: Prometheus has no targets
    interval: 1m
    promql_expr_test:
      - expr: *firing
        eval_time: 4m
      - expr: *firing
        eval_time: 6m
        exp_samples:
          - {labels: '{alertname="LarderNoTargets"}', value: 1}
  - name: a node does not answer
    interval: 1m
    input_series:
      - {series: 'up{job="larder", instance="a:9121"}', values: '1x200'}
      - {series: 'up{job="larder", instance="b:9121"}', values: '1x10 0x20'}
    promql_expr_test:
      - expr: *firing
        eval_time: 11m
      - expr: *firing
        eval_time: 13m
        exp_samples:
          - {labels: '{alertname="LarderNodeDown"}', value: 1}
  - name: a node is not ready
    interval: 1m
    input_series:
      - {series: 'up{job="larder", instance="a:9121"}', values: '1x200'}
      - {series: 'larder_ready{job="larder", instance="a:9121"}', values: '1x10 0x20'}
    promql_expr_test:
      - expr: *firing
        eval_time: 15m
      - expr: *firing
        eval_time: 17m
        exp_samples:
          - {labels: '{alertname="LarderNotReady"}', value: 1}
  - name: commands are slow
    interval: 1m
    input_series:
      - {series: 'up{job="larder", instance="a:9121"}', values: '1x200'}
      - {series: 'larder_command_duration_seconds_bucket{job="larder", instance="a:9121", command="get", le="0.004096"}', values: '0x40'}
      - {series: 'larder_command_duration_seconds_bucket{job="larder", instance="a:9121", command="get", le="0.016384"}', values: '0+60x40'}
      - {series: 'larder_command_duration_seconds_bucket{job="larder", instance="a:9121", command="get", le="+Inf"}', values: '0+60x40'}
    promql_expr_test:
      - expr: *firing
        eval_time: 10m
      - expr: *firing
        eval_time: 12m
        exp_samples:
          - {labels: '{alertname="LarderLatencyHigh"}', value: 1}
  - name: one worker of two is busy
    interval: 1m
    input_series:
      - {series: 'up{job="larder", instance="a:9121"}', values: '1x200'}
      - {series: 'larder_worker_busy_seconds_total{job="larder", instance="a:9121", worker="0"}', values: '0+57x40'}
      - {series: 'larder_worker_busy_seconds_total{job="larder", instance="a:9121", worker="1"}', values: '0+3x40'}
    promql_expr_test:
      - expr: *firing
        eval_time: 14m
      - expr: *firing
        eval_time: 16m
        exp_samples:
          - {labels: '{alertname="LarderWorkerBusy"}', value: 1}
  - name: memory exceeds the limit
    interval: 1m
    input_series:
      - {series: 'up{job="larder", instance="a:9121"}', values: '1x200'}
      - {series: 'larder_memory_used_bytes{job="larder", instance="a:9121"}', values: '1030x20'}
      - {series: 'larder_memory_max_bytes{job="larder", instance="a:9121"}', values: '1000x20'}
      - {series: 'larder_memory_used_bytes{job="larder", instance="b:9121"}', values: '1010x20'}
      - {series: 'larder_memory_max_bytes{job="larder", instance="b:9121"}', values: '1000x20'}
      - {series: 'larder_memory_used_bytes{job="larder", instance="c:9121"}', values: '1030x20'}
      - {series: 'larder_memory_max_bytes{job="larder", instance="c:9121"}', values: '0x20'}
    promql_expr_test:
      - expr: *firing
        eval_time: 4m
      - expr: *firing
        eval_time: 6m
        exp_samples:
          - {labels: '{alertname="LarderMemoryAboveLimit"}', value: 1}
  - name: the process is much larger than its limit
    interval: 1m
    input_series:
      - {series: 'up{job="larder", instance="a:9121"}', values: '1x200'}
      - {series: 'process_resident_memory_bytes{job="larder", instance="a:9121"}', values: '1400000000x20'}
      - {series: 'larder_memory_max_bytes{job="larder", instance="a:9121"}', values: '1000000000x20'}
      - {series: 'process_resident_memory_bytes{job="larder", instance="b:9121"}', values: '1350000000x20'}
      - {series: 'larder_memory_max_bytes{job="larder", instance="b:9121"}', values: '1000000000x20'}
    promql_expr_test:
      - expr: *firing
        eval_time: 9m
      - expr: *firing
        eval_time: 11m
        exp_samples:
          - {labels: '{alertname="LarderMemoryResident"}', value: 1}
  - name: the databases of one node grow, and another node has no limit
    interval: 1m
    input_series:
      - {series: 'up{job="larder", instance="a:9121"}', values: '1x200'}
      - {series: 'larder_memory_databases_bytes{job="larder", instance="a:9121"}', values: '305+10x20'}
      - {series: 'larder_memory_max_bytes{job="larder", instance="a:9121"}', values: '1000x20'}
      - {series: 'larder_memory_databases_bytes{job="larder", instance="b:9121"}', values: '900x20'}
      - {series: 'larder_memory_max_bytes{job="larder", instance="b:9121"}', values: '0x20'}
    promql_expr_test:
      - expr: *firing
        eval_time: 9m
      - expr: *firing
        eval_time: 12m
        exp_samples:
          - {labels: '{alertname="LarderDatabasesLarge"}', value: 1}
  - name: evictions lower the hit ratio
    interval: 1m
    input_series:
      - {series: 'up{job="larder", instance="a:9121"}', values: '1x200'}
      - {series: 'larder_keyspace_hits_total{job="larder", instance="a:9121"}', values: '0+540x60 32850+450x40'}
      - {series: 'larder_keyspace_misses_total{job="larder", instance="a:9121"}', values: '0+60x60 3850+250x40'}
      - {series: 'larder_evicted_keys_total{job="larder", instance="a:9121", policy="allkeys-lru"}', values: '0x60 60+60x40'}
    promql_expr_test:
      - expr: *firing
        eval_time: 62m
      - expr: *firing
        eval_time: 85m
        exp_samples:
          - {labels: '{alertname="LarderEvictionsLowerHitRatio"}', value: 1}
  - name: the hit ratio falls without evictions
    interval: 1m
    input_series:
      - {series: 'up{job="larder", instance="a:9121"}', values: '1x200'}
      - {series: 'larder_keyspace_hits_total{job="larder", instance="a:9121"}', values: '0+540x60 32850+450x40'}
      - {series: 'larder_keyspace_misses_total{job="larder", instance="a:9121"}', values: '0+60x60 3850+250x40'}
      - {series: 'larder_evicted_keys_total{job="larder", instance="a:9121", policy="allkeys-lru"}', values: '0x100'}
    promql_expr_test:
      - expr: *firing
        eval_time: 85m
  - name: most reads miss on one node, and on another with hardly any reads
    interval: 1m
    input_series:
      - {series: 'up{job="larder", instance="a:9121"}', values: '1x200'}
      - {series: 'larder_keyspace_hits_total{job="larder", instance="a:9121"}', values: '0+300x40'}
      - {series: 'larder_keyspace_misses_total{job="larder", instance="a:9121"}', values: '0+900x40'}
      - {series: 'larder_keyspace_hits_total{job="larder", instance="b:9121"}', values: '0+10x40'}
      - {series: 'larder_keyspace_misses_total{job="larder", instance="b:9121"}', values: '0+90x40'}
    promql_expr_test:
      - expr: *firing
        eval_time: 17m
      - expr: *firing
        eval_time: 19m
        exp_samples:
          - {labels: '{alertname="LarderHitRatioLow"}', value: 1}
  - name: connections are rejected
    interval: 1m
    input_series:
      - {series: 'up{job="larder", instance="a:9121"}', values: '1x200'}
      - {series: 'larder_connections_rejected_total{job="larder", instance="a:9121"}', values: '0x10 5x20'}
    promql_expr_test:
      - expr: *firing
        eval_time: 11m
      - expr: *firing
        eval_time: 13m
        exp_samples:
          - {labels: '{alertname="LarderConnectionsRejected"}', value: 1}
      - expr: *firing
        eval_time: 25m
  - name: the number of connections approaches the limit
    interval: 1m
    input_series:
      - {series: 'up{job="larder", instance="a:9121"}', values: '1x200'}
      - {series: 'larder_connected_clients{job="larder", instance="a:9121"}', values: '95x20'}
      - {series: 'larder_connected_clients_limit{job="larder", instance="a:9121"}', values: '100x20'}
      - {series: 'larder_connected_clients{job="larder", instance="b:9121"}', values: '85x20'}
      - {series: 'larder_connected_clients_limit{job="larder", instance="b:9121"}', values: '100x20'}
    promql_expr_test:
      - expr: *firing
        eval_time: 1m
      - expr: *firing
        eval_time: 3m
        exp_samples:
          - {labels: '{alertname="LarderClientsNearLimit"}', value: 1}
  - name: a client was closed over a limit
    interval: 1m
    input_series:
      - {series: 'up{job="larder", instance="a:9121"}', values: '1x200'}
      - {series: 'larder_clients_disconnected_total{job="larder", instance="a:9121", reason="output"}', values: '0x10 1x30'}
      - {series: 'larder_clients_disconnected_total{job="larder", instance="a:9121", reason="query"}', values: '0x40'}
    promql_expr_test:
      - expr: *firing
        eval_time: 10m
      - expr: *firing
        eval_time: 12m
        exp_samples:
          - {labels: '{alertname="LarderClientsClosed"}', value: 1}
      - expr: *firing
        eval_time: 30m
  - name: the gateway returns errors
    interval: 1m
    input_series:
      - {series: 'up{job="larder", instance="a:9121"}', values: '1x200'}
      - {series: 'larder_gateway_errors_total{job="larder", instance="a:9121"}', values: '0x10 5x20'}
    promql_expr_test:
      - expr: *firing
        eval_time: 11m
      - expr: *firing
        eval_time: 13m
        exp_samples:
          - {labels: '{alertname="LarderGatewayErrors"}', value: 1}
      - expr: *firing
        eval_time: 25m
  - name: a node that owns slots loses its lease
    interval: 1m
    input_series:
      - {series: 'up{job="larder", instance="a:9121"}', values: '1x200'}
      - {series: 'larder_cluster_slots_owned{job="larder", instance="a:9121"}', values: '8000x30'}
      - {series: 'larder_cluster_slots_owned{job="larder", instance="b:9121"}', values: '8384x30'}
      - {series: 'larder_cluster_lease_held{job="larder", instance="a:9121"}', values: '1x30'}
      - {series: 'larder_cluster_lease_held{job="larder", instance="b:9121"}', values: '1x10 0x20'}
    promql_expr_test:
      - expr: *firing
        eval_time: 11m
      - expr: *firing
        eval_time: 13m
        exp_samples:
          - {labels: '{alertname="LarderSlotsUnserved"}', value: 1}
  - name: there is no leader
    interval: 1m
    input_series:
      - {series: 'up{job="larder", instance="a:9121"}', values: '1x200'}
      - {series: 'larder_cluster_is_leader{job="larder", instance="a:9121"}', values: '1x10 0x20'}
      - {series: 'larder_cluster_is_leader{job="larder", instance="b:9121"}', values: '0x30'}
    promql_expr_test:
      - expr: *firing
        eval_time: 11m
      - expr: *firing
        eval_time: 13m
        exp_samples:
          - {labels: '{alertname="LarderLeaderMissing"}', value: 1}
  - name: there are two leaders
    interval: 1m
    input_series:
      - {series: 'up{job="larder", instance="a:9121"}', values: '1x200'}
      - {series: 'larder_cluster_is_leader{job="larder", instance="a:9121"}', values: '1x30'}
      - {series: 'larder_cluster_is_leader{job="larder", instance="b:9121"}', values: '0x10 1x20'}
    promql_expr_test:
      - expr: *firing
        eval_time: 12m
      - expr: *firing
        eval_time: 14m
        exp_samples:
          - {labels: '{alertname="LarderClusterSplit"}', value: 1}
  - name: one node says that it is down, and later all do
    interval: 1m
    input_series:
      - {series: 'up{job="larder", instance="a:9121"}', values: '1x200'}
      - {series: 'larder_health{job="larder", instance="a:9121", verdict="down"}', values: '1x30'}
      - {series: 'larder_health{job="larder", instance="b:9121", verdict="down"}', values: '0x10 1x20'}
    promql_expr_test:
      - expr: *firing
        eval_time: 11m
      - expr: *firing
        eval_time: 13m
        exp_samples:
          - {labels: '{alertname="LarderHealthDown"}', value: 1}
  - name: a failed node stays a member
    interval: 1m
    input_series:
      - {series: 'up{job="larder", instance="a:9121"}', values: '1x200'}
      - {series: 'larder_health{job="larder", instance="a:9121", verdict="degraded"}', values: '0x10 1x200'}
      - {series: 'larder_cluster_members{job="larder", instance="a:9121"}', values: '3x200'}
      - {series: 'larder_cluster_members_down{job="larder", instance="a:9121"}', values: '1x200'}
      - {series: 'larder_cluster_members_alive{job="larder", instance="a:9121"}', values: '2x200'}
      - {series: 'larder_health{job="larder", instance="b:9121", verdict="degraded"}', values: '0x10 1x200'}
      - {series: 'larder_cluster_members{job="larder", instance="b:9121"}', values: '3x200'}
      - {series: 'larder_cluster_members_down{job="larder", instance="b:9121"}', values: '1x200'}
      - {series: 'larder_cluster_members_alive{job="larder", instance="b:9121"}', values: '2x200'}
    promql_expr_test:
      - expr: *firing
        eval_time: 20m
      - expr: *firing
        eval_time: 22m
        exp_samples:
          - {labels: '{alertname="LarderHealthDegraded"}', value: 1}
  - name: a member is unreachable
    interval: 1m
    input_series:
      - {series: 'up{job="larder", instance="a:9121"}', values: '1x200'}
      - {series: 'larder_cluster_members{job="larder", instance="a:9121"}', values: '3x30'}
      - {series: 'larder_cluster_members_down{job="larder", instance="a:9121"}', values: '0x30'}
      - {series: 'larder_cluster_members{job="larder", instance="b:9121"}', values: '3x30'}
      - {series: 'larder_cluster_members_down{job="larder", instance="b:9121"}', values: '0x30'}
      - {series: 'larder_cluster_members{job="larder", instance="c:9121"}', values: '3x30'}
      - {series: 'larder_cluster_members_down{job="larder", instance="c:9121"}', values: '0x30'}
      - {series: 'larder_cluster_members_alive{job="larder", instance="a:9121"}', values: '3x10 2x20'}
      - {series: 'larder_cluster_members_alive{job="larder", instance="b:9121"}', values: '3x30'}
    promql_expr_test:
      - expr: *firing
        eval_time: 12m
      - expr: *firing
        eval_time: 14m
        exp_samples:
          - {labels: '{alertname="LarderMembersMissing"}', value: 1}
  - name: a member is not scraped
    interval: 1m
    input_series:
      - {series: 'up{job="larder", instance="a:9121"}', values: '1x200'}
      - {series: 'larder_cluster_members{job="larder", instance="a:9121"}', values: '3x30'}
      - {series: 'larder_cluster_members_down{job="larder", instance="a:9121"}', values: '0x30'}
      - {series: 'larder_cluster_members{job="larder", instance="b:9121"}', values: '3x30'}
      - {series: 'larder_cluster_members_down{job="larder", instance="b:9121"}', values: '0x30'}
    promql_expr_test:
      - expr: *firing
        eval_time: 4m
      - expr: *firing
        eval_time: 6m
        exp_samples:
          - {labels: '{alertname="LarderMembershipMismatch"}', value: 1}
  - name: a scraped node is not a member
    interval: 1m
    input_series:
      - {series: 'up{job="larder", instance="a:9121"}', values: '1x200'}
      - {series: 'larder_cluster_members{job="larder", instance="a:9121"}', values: '2x30'}
      - {series: 'larder_cluster_members_down{job="larder", instance="a:9121"}', values: '0x30'}
      - {series: 'larder_cluster_members{job="larder", instance="b:9121"}', values: '2x30'}
      - {series: 'larder_cluster_members_down{job="larder", instance="b:9121"}', values: '0x30'}
      - {series: 'larder_cluster_members{job="larder", instance="c:9121"}', values: '0x30'}
      - {series: 'larder_cluster_members_down{job="larder", instance="c:9121"}', values: '0x30'}
    promql_expr_test:
      - expr: *firing
        eval_time: 4m
      - expr: *firing
        eval_time: 6m
        exp_samples:
          - {labels: '{alertname="LarderMembershipMismatch"}', value: 1}
  - name: one node has an old slot table
    interval: 1m
    input_series:
      - {series: 'up{job="larder", instance="a:9121"}', values: '1x200'}
      - {series: 'larder_cluster_table_version{job="larder", instance="a:9121"}', values: '1+1x30'}
      - {series: 'larder_cluster_table_version{job="larder", instance="b:9121"}', values: '1x30'}
      - {series: 'larder_cluster_table_version{job="larder", instance="c:9121"}', values: '0x30'}
    promql_expr_test:
      - expr: *firing
        eval_time: 5m
      - expr: *firing
        eval_time: 7m
        exp_samples:
          - {labels: '{alertname="LarderSlotTableStale"}', value: 1}
  - name: one node gets each slot table a minute late
    interval: 1m
    input_series:
      - {series: 'up{job="larder", instance="a:9121"}', values: '1x200'}
      - {series: 'larder_cluster_table_version{job="larder", instance="a:9121"}', values: '1+1x30'}
      - {series: 'larder_cluster_table_version{job="larder", instance="b:9121"}', values: '1 1+1x30'}
    promql_expr_test:
      - expr: *firing
        eval_time: 20m
  - name: the leader changes frequently
    interval: 1m
    input_series:
      - {series: 'up{job="larder", instance="a:9121"}', values: '1x200'}
      - {series: 'larder_cluster_leader_elections_won_total{job="larder", instance="a:9121"}', values: '0x5 1 1 2 2 3x20'}
      - {series: 'larder_cluster_leader_elections_won_total{job="larder", instance="b:9121"}', values: '0x5 0 1 1 2 2x20'}
    promql_expr_test:
      - expr: *firing
        eval_time: 6m
      - expr: *firing
        eval_time: 14m
        exp_samples:
          - {labels: '{alertname="LarderLeaderUnstable"}', value: 1}
      - expr: *firing
        eval_time: 40m
  - name: a node fails
    interval: 1m
    input_series:
      - {series: 'up{job="larder", instance="a:9121"}', values: '1x200'}
      - {series: 'larder_cluster_nodes_failed_total{job="larder", instance="a:9121"}', values: '0x10 1x30'}
    promql_expr_test:
      - expr: *firing
        eval_time: 10m
      - expr: *firing
        eval_time: 12m
        exp_samples:
          - {labels: '{alertname="LarderNodeFailed"}', value: 1}
      - expr: *firing
        eval_time: 30m
  - name: a lease expires
    interval: 1m
    input_series:
      - {series: 'up{job="larder", instance="a:9121"}', values: '1x200'}
      - {series: 'larder_cluster_lease_expirations_total{job="larder", instance="a:9121"}', values: '0x10 1x30'}
    promql_expr_test:
      - expr: *firing
        eval_time: 10m
      - expr: *firing
        eval_time: 12m
        exp_samples:
          - {labels: '{alertname="LarderLeaseExpired"}', value: 1}
      - expr: *firing
        eval_time: 30m
  - name: no lease is granted
    interval: 1m
    input_series:
      - {series: 'up{job="larder", instance="a:9121"}', values: '1x200'}
      - {series: 'larder_cluster_lease_renewals_total{job="larder", instance="a:9121", result="refused"}', values: '0+600x20'}
      - {series: 'larder_cluster_lease_renewals_total{job="larder", instance="a:9121", result="granted"}', values: '50x20'}
      - {series: 'larder_cluster_lease_renewals_total{job="larder", instance="b:9121", result="refused"}', values: '0+5x20'}
      - {series: 'larder_cluster_lease_renewals_total{job="larder", instance="b:9121", result="granted"}', values: '0+120x20'}
    promql_expr_test:
      - expr: *firing
        eval_time: 2m
      - expr: *firing
        eval_time: 4m
        exp_samples:
          - {labels: '{alertname="LarderLeaseRenewalFailing"}', value: 1}
  - name: clients get CLUSTERDOWN
    interval: 1m
    input_series:
      - {series: 'up{job="larder", instance="a:9121"}', values: '1x200'}
      - {series: 'larder_cluster_errors_total{job="larder", instance="a:9121", code="CLUSTERDOWN"}', values: '0x10 60+60x20'}
    promql_expr_test:
      - expr: *firing
        eval_time: 12m
      - expr: *firing
        eval_time: 14m
        exp_samples:
          - {labels: '{alertname="LarderClusterdownReplies"}', value: 1}
  - name: migrations are stuck
    interval: 1m
    input_series:
      - {series: 'up{job="larder", instance="a:9121"}', values: '1x200'}
      - {series: 'larder_cluster_migrations_active{job="larder", instance="a:9121"}', values: '3x40'}
      - {series: 'larder_cluster_migrated_bytes_total{job="larder", instance="a:9121"}', values: '100x40'}
      - {series: 'larder_cluster_migrations_total{job="larder", instance="a:9121", outcome="committed"}', values: '5x40'}
    promql_expr_test:
      - expr: *firing
        eval_time: 5m
      - expr: *firing
        eval_time: 7m
        exp_samples:
          - {labels: '{alertname="LarderMigrationStuck"}', value: 1}
  - name: slots lack replicas
    interval: 1m
    input_series:
      - {series: 'up{job="larder", instance="a:9121"}', values: '1x200'}
      - {series: 'larder_cluster_slots_under_replicated{job="larder", instance="a:9121"}', values: '0x10 128x30'}
    promql_expr_test:
      - expr: *firing
        eval_time: 25m
      - expr: *firing
        eval_time: 27m
        exp_samples:
          - {labels: '{alertname="LarderReplicasMissing"}', value: 1}
  - name: migrations are slow but make progress
    interval: 1m
    input_series:
      - {series: 'up{job="larder", instance="a:9121"}', values: '1x200'}
      - {series: 'larder_cluster_migrations_active{job="larder", instance="a:9121"}', values: '3x40'}
      - {series: 'larder_cluster_migrated_bytes_total{job="larder", instance="a:9121"}', values: '0+1000x40'}
      - {series: 'larder_cluster_migrations_total{job="larder", instance="a:9121", outcome="committed"}', values: '5x40'}
    promql_expr_test:
      - expr: *firing
        eval_time: 30m
  - name: a node with another secret connects
    interval: 1m
    input_series:
      - {series: 'up{job="larder", instance="a:9121"}', values: '1x200'}
      - {series: 'larder_cluster_peer_errors_total{job="larder", instance="a:9121", reason="wrong_secret"}', values: '0x10 5+5x20'}
      - {series: 'larder_cluster_peer_errors_total{job="larder", instance="a:9121", reason="unresponsive"}', values: '0+5x30'}
    promql_expr_test:
      - expr: *firing
        eval_time: 12m
      - expr: *firing
        eval_time: 14m
        exp_samples:
          - {labels: '{alertname="LarderPeerConnectionsRejected"}', value: 1}
  - name: one script runs too long, another one briefly
    interval: 1m
    input_series:
      - {series: 'up{job="larder", instance="a:9121"}', values: '1x200'}
      - {series: 'larder_scripts_over_threshold{job="larder", instance="a:9121"}', values: '0x10 1x5 0x20'}
      - {series: 'larder_scripts_over_threshold{job="larder", instance="b:9121"}', values: '0 1 0x30'}
    promql_expr_test:
      - expr: *firing
        eval_time: 11m
      - expr: *firing
        eval_time: 13m
        exp_samples:
          - {labels: '{alertname="LarderScriptLate"}', value: 1}
      - expr: *firing
        eval_time: 17m
  - name: published messages to a node are dropped
    interval: 1m
    input_series:
      - {series: 'up{job="larder", instance="a:9121"}', values: '1x200'}
      - {series: 'larder_cluster_pubsub_forwarded_messages_total{job="larder", instance="a:9121", outcome="dropped"}', values: '0x10 5+5x20'}
      - {series: 'larder_cluster_pubsub_forwarded_messages_total{job="larder", instance="a:9121", outcome="sent"}', values: '0+90x30'}
      - {series: 'larder_cluster_pubsub_forwarded_messages_total{job="larder", instance="b:9121", outcome="sent"}', values: '0+90x30'}
    promql_expr_test:
      - expr: *firing
        eval_time: 10m
      - expr: *firing
        eval_time: 13m
        exp_samples:
          - {labels: '{alertname="LarderMessagesDropped"}', value: 1}
