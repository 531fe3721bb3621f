# Tests for `promtool test rules`: failures with artificial series, one value per minute, and the shipped durations.
#
# `0x10 1x20` means eleven zeros, then 21 ones; `_x11` means eleven minutes without a value. `firing` has the alerts at
# one time: just before an alert must fire, when it fires, and when it must have ended. `ever` has all alerts that have
# fired in the first hour.
rule_files:
  - ../../../docker/prometheus/rules/larder-recorded.yml
  - ../../../docker/prometheus/rules/larder-alerts.yml
evaluation_interval: 1m
group_eval_order:
  - larder-recorded
  - larder-failures
  - larder-cluster
  - larder-load
  - larder-memory
  - larder-clients
  - larder-security
tests:
  - name: Prometheus has no targets
    interval: 1m
    promql_expr_test:
      - expr: &firing count by (alertname, node) (ALERTS{alertstate="firing"})
        eval_time: 4m
      - expr: *firing
        eval_time: 6m
        exp_samples:
          - {labels: '{alertname="LarderNoTargets"}', value: 1}
  - name: a healthy cluster with single errors fires no alert
    interval: 1m
    input_series:
      - {series: 'up{job="larder", instance="a:9121"}', values: '1x200'}
      - {series: 'larder_node_info{job="larder", instance="a:9121", node="cache-a"}', values: '1x200'}
      - {series: 'up{job="larder", instance="b:9121"}', values: '1x200'}
      - {series: 'larder_node_info{job="larder", instance="b:9121", node="cache-b"}', values: '1x200'}
      - {series: 'larder_ready{job="larder", instance="a:9121"}', values: '1x60'}
      - {series: 'larder_health{job="larder", instance="a:9121", status="down"}', values: '0x60'}
      - {series: 'larder_health{job="larder", instance="a:9121", status="degraded"}', values: '0x10 1x3 0x50'}
      - {series: 'larder_cluster_is_leader{job="larder", instance="a:9121"}', values: '1x60'}
      - {series: 'larder_cluster_is_leader{job="larder", instance="b:9121"}', values: '0x60'}
      - {series: 'larder_cluster_errors_total{job="larder", instance="a:9121", code="CLUSTERDOWN"}', values: '0x10 1x10 5000x40'}
      - {series: 'larder_cluster_errors_total{job="larder", instance="a:9121", code="CROSSSLOT"}', values: '0x10 1x20 5000x30'}
      - {series: 'larder_gateway_errors_total{job="larder", instance="a:9121"}', values: '0x10 1x10 5000x40'}
      - {series: 'larder_cluster_pubsub_forwarded_messages_total{job="larder", instance="a:9121", outcome="dropped"}', values: '0x10 500x50'}
      - {series: 'larder_connections_rejected_total{job="larder", instance="a:9121"}', values: '0x10 500x50'}
      - {series: 'larder_clients_disconnected_total{job="larder", instance="a:9121", reason="output"}', values: '0x10 1x50'}
      - {series: 'larder_failed_logins_total{job="larder", instance="a:9121"}', values: '0x10 500x50'}
      - {series: 'larder_cluster_lease_expirations_total{job="larder", instance="a:9121"}', values: '0x10 1x50'}
      - {series: 'larder_cluster_peer_errors_total{job="larder", instance="a:9121", reason="wrong_secret"}', values: '0x10 5x50'}
      - {series: 'larder_cluster_peer_errors_total{job="larder", instance="a:9121", reason="unresponsive"}', values: '0+5x60'}
      - {series: 'larder_reload_failed{job="larder", instance="a:9121", files="certificates"}', values: '0x10 1 0x50'}
      - {series: 'larder_cluster_migrations_active{job="larder", instance="a:9121"}', values: '3x60'}
      - {series: 'larder_cluster_migrated_bytes_total{job="larder", instance="a:9121"}', values: '0+1000x60'}
      - {series: 'larder_cluster_migrations_total{job="larder", instance="a:9121", outcome="committed"}', values: '5x60'}
    promql_expr_test:
      - expr: &ever group by (alertname, node) (count_over_time(ALERTS{alertstate="firing"}[1h]))
        eval_time: 60m
  - name: an application gets CROSSSLOT every five minutes, at two gateways, until it moves to database 1
    interval: 1m
    input_series:
      - {series: 'up{job="larder", instance="a:9121"}', values: '1x200'}
      - {series: 'larder_cluster_errors_total{job="larder", instance="a:9121", code="CROSSSLOT"}', values: '0x4 1x9 2x9 3x35'}
      - {series: 'larder_cluster_errors_total{job="larder", instance="b:9121", code="CROSSSLOT"}', values: '0x9 1x9 2x40'}
    promql_expr_test:
      - expr: *firing
        eval_time: 19m
      - expr: *firing
        eval_time: 21m
        exp_samples:
          - {labels: '{alertname="LarderCrossSlotRequests"}', value: 1}
      - expr: *firing
        eval_time: 37m
  - name: a node crashes and returns after 30 minutes, which gives one alert with its name
    interval: 1m
    input_series:
      - {series: 'up{job="larder", instance="a:9121"}', values: '1x200'}
      - {series: 'larder_node_info{job="larder", instance="a:9121", node="cache-a"}', values: '1x200'}
      - {series: 'larder_ready{job="larder", instance="a:9121"}', values: '1x60'}
      - {series: 'larder_health{job="larder", instance="a:9121", status="down"}', values: '0x10 1 0x50'}
      - {series: 'larder_health{job="larder", instance="a:9121", status="degraded"}', values: '0x10 1x29 0x20'}
      - {series: 'larder_cluster_node_down{job="larder", instance="a:9121", node="cache-b"}', values: '_x11 1x29 stale'}
      - {series: 'larder_cluster_errors_total{job="larder", instance="a:9121", code="CLUSTERDOWN"}', values: '0x10 60+60x29 1800x20'}
      - {series: 'larder_cluster_pubsub_forwarded_messages_total{job="larder", instance="a:9121", outcome="dropped"}', values: '0x10 60+60x29 1800x20'}
      - {series: 'larder_cluster_migrations_active{job="larder", instance="a:9121"}', values: '0x10 3x29 0x20'}
      - {series: 'larder_cluster_migrated_bytes_total{job="larder", instance="a:9121"}', values: '100x60'}
      - {series: 'larder_cluster_migrations_total{job="larder", instance="a:9121", outcome="committed"}', values: '5x60'}
      - {series: 'larder_node_info{job="larder", instance="b:9121", node="cache-b"}', values: '1x10 stale _x29 1x20'}
      - {series: 'up{job="larder", instance="b:9121"}', values: '1x10 0x29 1x20'}
    promql_expr_test:
      - expr: *firing
        eval_time: 12m
      - expr: *firing
        eval_time: 13m
        exp_samples:
          - {labels: '{alertname="LarderNodeDown", node="cache-b"}', value: 1}
      - expr: *firing
        eval_time: 40m
        exp_samples:
          - {labels: '{alertname="LarderNodeDown", node="cache-b"}', value: 1}
      - expr: *firing
        eval_time: 41m
      - expr: *ever
        eval_time: 60m
        exp_samples:
          - {labels: '{alertname="LarderNodeDown", node="cache-b"}', value: 1}
  - name: a node crashes and DNS drops it, so only the others know its name
    interval: 1m
    input_series:
      - {series: 'up{job="larder", instance="a:9121"}', values: '1x200'}
      - {series: 'larder_node_info{job="larder", instance="a:9121", node="cache-a"}', values: '1x200'}
      - {series: 'up{job="larder", instance="b:9121"}', values: '1x10 stale'}
      - {series: 'larder_node_info{job="larder", instance="b:9121", node="cache-b"}', values: '1x10 stale'}
      - {series: 'larder_cluster_node_down{job="larder", instance="a:9121", node="cache-b"}', values: '_x11 1x29 stale'}
      - {series: 'larder_health{job="larder", instance="a:9121", status="degraded"}', values: '0x10 1x29 0x20'}
    promql_expr_test:
      - expr: *firing
        eval_time: 13m
        exp_samples:
          - {labels: '{alertname="LarderNodeDown", node="cache-b"}', value: 1}
      - expr: *firing
        eval_time: 41m
      - expr: *ever
        eval_time: 60m
        exp_samples:
          - {labels: '{alertname="LarderNodeDown", node="cache-b"}', value: 1}
  - name: a single server keeps its name while it is down, and a target that has never answered has its address
    interval: 1m
    input_series:
      - {series: 'up{job="larder", instance="a:9121"}', values: '1x10 0x50'}
      - {series: 'larder_node_info{job="larder", instance="a:9121", node="cache-a"}', values: '1x10 stale'}
      - {series: 'up{job="larder", instance="b:9121"}', values: '0x60'}
    promql_expr_test:
      - expr: *firing
        eval_time: 60m
        exp_samples:
          - {labels: '{alertname="LarderNodeDown", node="cache-a"}', value: 1}
          - {labels: '{alertname="LarderNodeDown", node="b:9121"}', value: 1}
  - name: a node answers only between two evaluations, and still has one alert, with its name
    interval: 20s
    input_series:
      - {series: 'up{job="larder", instance="a:9121"}', values: '1x200'}
      - {series: 'larder_node_info{job="larder", instance="a:9121", node="cache-a"}', values: '1x200'}
      - {series: 'up{job="larder", instance="b:9121"}', values: '0 1 0x200'}
      - {series: 'larder_node_info{job="larder", instance="b:9121", node="cache-b"}', values: '_ 1 stale'}
      - {series: 'larder_cluster_node_down{job="larder", instance="a:9121", node="cache-b"}', values: '_x3 1x200'}
    promql_expr_test:
      - expr: *ever
        eval_time: 60m
        exp_samples:
          - {labels: '{alertname="LarderNodeDown", node="cache-b"}', value: 1}
  - name: a node is cut off, and takes the others for dead
    interval: 1m
    input_series:
      - {series: 'up{job="larder", instance="a:9121"}', values: '1x200'}
      - {series: 'larder_node_info{job="larder", instance="a:9121", node="cache-a"}', values: '1x200'}
      - {series: 'up{job="larder", instance="b:9121"}', values: '1x200'}
      - {series: 'larder_node_info{job="larder", instance="b:9121", node="cache-b"}', values: '1x200'}
      - {series: 'larder_ready{job="larder", instance="a:9121"}', values: '1x10 0x19 1x30'}
      - {series: 'larder_health{job="larder", instance="a:9121", status="down"}', values: '0x10 1x19 0x30'}
      - {series: 'larder_health{job="larder", instance="b:9121", status="down"}', values: '0x60'}
      - {series: 'larder_health{job="larder", instance="b:9121", status="degraded"}', values: '0x10 1x19 0x30'}
      - {series: 'larder_cluster_node_down{job="larder", instance="a:9121", node="cache-b"}', values: '_x11 1x19 stale'}
      - {series: 'larder_cluster_node_down{job="larder", instance="b:9121", node="cache-a"}', values: '_x11 1x19 stale'}
      - {series: 'larder_cluster_errors_total{job="larder", instance="a:9121", code="CLUSTERDOWN"}', values: '0x10 600+600x19 12000x30'}
      - {series: 'larder_cluster_pubsub_forwarded_messages_total{job="larder", instance="a:9121", outcome="dropped"}', values: '0x10 60+60x19 1200x30'}
    promql_expr_test:
      - expr: *firing
        eval_time: 15m
      - expr: *firing
        eval_time: 16m
        exp_samples:
          - {labels: '{alertname="LarderNotReady", node="cache-a"}', value: 1}
      - expr: *firing
        eval_time: 31m
      - expr: *ever
        eval_time: 60m
        exp_samples:
          - {labels: '{alertname="LarderNotReady", node="cache-a"}', value: 1}
  - name: two of three nodes crash, which gives one alert with both names
    interval: 1m
    input_series:
      - {series: 'up{job="larder", instance="a:9121"}', values: '1x200'}
      - {series: 'larder_node_info{job="larder", instance="a:9121", node="cache-a"}', values: '1x200'}
      - {series: 'larder_ready{job="larder", instance="a:9121"}', values: '1x10 0x19 1x30'}
      - {series: 'larder_health{job="larder", instance="a:9121", status="down"}', values: '0x10 1x19 0x30'}
      - {series: 'larder_cluster_node_down{job="larder", instance="a:9121", node="cache-b"}', values: '_x11 1x19 stale'}
      - {series: 'larder_cluster_node_down{job="larder", instance="a:9121", node="cache-c"}', values: '_x11 1x19 stale'}
      - {series: 'larder_cluster_errors_total{job="larder", instance="a:9121", code="CLUSTERDOWN"}', values: '0x10 600+600x19 12000x30'}
    promql_expr_test:
      - expr: *firing
        eval_time: 11m
      - expr: *firing
        eval_time: 12m
        exp_samples:
          - {labels: '{alertname="LarderHealthDown"}', value: 1}
      - expr: *firing
        eval_time: 31m
      - expr: *ever
        eval_time: 60m
        exp_samples:
          - {labels: '{alertname="LarderHealthDown"}', value: 1}
    alert_rule_test:
      - eval_time: 20m
        alertname: LarderHealthDown
        exp_alerts:
          - exp_labels: {job: larder, severity: critical}
            exp_annotations:
              summary: All nodes report the health status "down", so commands on some or all keys fail.
              description: >-
                Run `larder status` at any node of larder for the reason and the next step. Usually most voters are
                down, and must be started again. Nodes that are down: cache-b cache-c.
  - name: there are two leaders
    interval: 1m
    input_series:
      - {series: 'up{job="larder", instance="a:9121"}', values: '1x200'}
      - {series: 'larder_node_info{job="larder", instance="a:9121", node="cache-a"}', values: '1x200'}
      - {series: 'larder_cluster_is_leader{job="larder", instance="a:9121"}', values: '1x60'}
      - {series: 'larder_cluster_is_leader{job="larder", instance="b:9121"}', values: '0x10 1x50'}
      - {series: 'larder_cluster_peer_errors_total{job="larder", instance="a:9121", reason="wrong_cluster"}', values: '0x10 5+5x50'}
    promql_expr_test:
      - expr: *firing
        eval_time: 12m
      - expr: *firing
        eval_time: 13m
        exp_samples:
          - {labels: '{alertname="LarderClusterSplit"}', value: 1}
      - expr: *ever
        eval_time: 60m
        exp_samples:
          - {labels: '{alertname="LarderClusterSplit"}', value: 1}
  - name: a path is cut for 20 minutes, which gives one alert with both names
    interval: 1m
    input_series:
      - {series: 'up{job="larder", instance="a:9121"}', values: '1x200'}
      - {series: 'larder_node_info{job="larder", instance="a:9121", node="cache-a"}', values: '1x200'}
      - {series: 'up{job="larder", instance="b:9121"}', values: '1x200'}
      - {series: 'larder_node_info{job="larder", instance="b:9121", node="cache-b"}', values: '1x200'}
      - {series: 'larder_cluster_lease_held{job="larder", instance="a:9121"}', values: '1x60'}
      - {series: 'larder_cluster_link_broken{job="larder", instance="a:9121", from="cache-a", to="cache-b"}', values: '_x11 1x19 stale'}
      - {series: 'larder_cluster_link_broken{job="larder", instance="a:9121", from="cache-b", to="cache-a"}', values: '_x11 1x19 stale'}
      - {series: 'larder_ready{job="larder", instance="b:9121"}', values: '1x10 0x19 1x30'}
      - {series: 'larder_health{job="larder", instance="b:9121", status="down"}', values: '0x10 1x19 0x30'}
      - {series: 'larder_health{job="larder", instance="a:9121", status="degraded"}', values: '0x10 1x19 0x30'}
    promql_expr_test:
      - expr: *firing
        eval_time: 11m
      - expr: *firing
        eval_time: 12m
        exp_samples:
          - {labels: '{alertname="LarderLinkBroken"}', value: 1}
      - expr: *firing
        eval_time: 31m
      - expr: *ever
        eval_time: 60m
        exp_samples:
          - {labels: '{alertname="LarderLinkBroken"}', value: 1}
    alert_rule_test:
      - eval_time: 20m
        alertname: LarderLinkBroken
        exp_alerts:
          - exp_labels: {job: larder, severity: critical}
            exp_annotations:
              summary: A node cannot reach another one, although both run.
              description: >-
                Open cluster-port between all nodes, in both directions, or repair the network. Until then, one node gives
                its slots to the others, and a gateway that cannot serve all keys is not ready. Broken paths:
                cache-a->cache-b cache-b->cache-a.
  - name: a node is slow for 20 minutes, which gives one alert with its name
    interval: 1m
    input_series:
      - {series: 'up{job="larder", instance="a:9121"}', values: '1x200'}
      - {series: 'larder_node_info{job="larder", instance="a:9121", node="cache-a"}', values: '1x200'}
      - {series: 'up{job="larder", instance="b:9121"}', values: '1x200'}
      - {series: 'larder_node_info{job="larder", instance="b:9121", node="cache-b"}', values: '1x200'}
      - {series: 'larder_cluster_lease_held{job="larder", instance="a:9121"}', values: '1x60'}
      - {series: 'larder_cluster_node_sick{job="larder", instance="a:9121", node="cache-b", reason="slow"}', values: '_x11 1x19 stale'}
      - {series: 'larder_ready{job="larder", instance="b:9121"}', values: '1x10 0x19 1x30'}
      - {series: 'larder_health{job="larder", instance="a:9121", status="degraded"}', values: '0x10 1x19 0x30'}
    promql_expr_test:
      - expr: *firing
        eval_time: 31m
      - expr: *ever
        eval_time: 60m
        exp_samples:
          - {labels: '{alertname="LarderNodeSick", node="cache-b"}', value: 1}
    alert_rule_test:
      - eval_time: 20m
        alertname: LarderNodeSick
        exp_alerts:
          - exp_labels: {job: larder, node: cache-b, severity: critical}
            exp_annotations:
              summary: A node answers much more slowly than the others, and has stepped aside.
              description: >-
                Check the CPU limit, the load and the network of cache-b. The other nodes serve its slots. It
                returns when it has been well for a while, or at its restart.
  - name: commands fail at two gateways while all nodes serve
    interval: 1m
    input_series:
      - {series: 'up{job="larder", instance="a:9121"}', values: '1x200'}
      - {series: 'larder_node_info{job="larder", instance="a:9121", node="cache-a"}', values: '1x200'}
      - {series: 'up{job="larder", instance="b:9121"}', values: '1x200'}
      - {series: 'larder_node_info{job="larder", instance="b:9121", node="cache-b"}', values: '1x200'}
      - {series: 'larder_ready{job="larder", instance="a:9121"}', values: '1x60'}
      - {series: 'larder_ready{job="larder", instance="b:9121"}', values: '1x60'}
      - {series: 'larder_cluster_errors_total{job="larder", instance="a:9121", code="CLUSTERDOWN"}', values: '0x10 60+60x19 1200x30'}
      - {series: 'larder_gateway_errors_total{job="larder", instance="b:9121"}', values: '0x10 60+60x19 1200x30'}
    promql_expr_test:
      - expr: *firing
        eval_time: 15m
      - expr: *firing
        eval_time: 16m
        exp_samples:
          - {labels: '{alertname="LarderCommandsFailing"}', value: 1}
      - expr: *firing
        eval_time: 32m
  - name: slots lack replicas
    interval: 1m
    input_series:
      - {series: 'up{job="larder", instance="a:9121"}', values: '1x200'}
      - {series: 'larder_node_info{job="larder", instance="a:9121", node="cache-a"}', values: '1x200'}
      - {series: 'larder_health{job="larder", instance="a:9121", status="degraded"}', values: '0x10 1x29 0x20'}
    promql_expr_test:
      - expr: *firing
        eval_time: 25m
      - expr: *firing
        eval_time: 26m
        exp_samples:
          - {labels: '{alertname="LarderHealthDegraded"}', value: 1}
      - expr: *firing
        eval_time: 41m
  - name: migrations are stuck
    interval: 1m
    input_series:
      - {series: 'up{job="larder", instance="a:9121"}', values: '1x200'}
      - {series: 'larder_node_info{job="larder", instance="a:9121", node="cache-a"}', values: '1x200'}
      - {series: 'larder_cluster_migrations_active{job="larder", instance="a:9121"}', values: '0x10 3x50'}
      - {series: 'larder_cluster_migrated_bytes_total{job="larder", instance="a:9121"}', values: '100x60'}
      - {series: 'larder_cluster_migrations_total{job="larder", instance="a:9121", outcome="committed"}', values: '5x60'}
      - {series: 'larder_health{job="larder", instance="a:9121", status="degraded"}', values: '0x10 1x50'}
    promql_expr_test:
      - expr: *firing
        eval_time: 20m
      - expr: *firing
        eval_time: 21m
        exp_samples:
          - {labels: '{alertname="LarderMigrationStuck"}', value: 1}
      - expr: *ever
        eval_time: 60m
        exp_samples:
          - {labels: '{alertname="LarderMigrationStuck"}', value: 1}
  - name: two rolls and a crash cause seven elections in ten minutes
    interval: 1m
    input_series:
      - {series: 'up{job="larder", instance="a:9121"}', values: '1x200'}
      - {series: 'larder_node_info{job="larder", instance="a:9121", node="cache-a"}', values: '1x200'}
      - {series: 'up{job="larder", instance="b:9121"}', values: '1x200'}
      - {series: 'larder_node_info{job="larder", instance="b:9121", node="cache-b"}', values: '1x200'}
      - {series: 'up{job="larder", instance="c:9121"}', values: '1x200'}
      - {series: 'larder_node_info{job="larder", instance="c:9121", node="cache-c"}', values: '1x200'}
      - {series: 'process_start_time_seconds{job="larder", instance="a:9121"}', values: '1x20 2x3 3x3 4x30'}
      - {series: 'process_start_time_seconds{job="larder", instance="b:9121"}', values: '1x21 2x3 3x33'}
      - {series: 'process_start_time_seconds{job="larder", instance="c:9121"}', values: '1x22 2x3 3x32'}
      - {series: 'larder_cluster_leader_elections_won_total{job="larder", instance="a:9121"}', values: '0x22 1 1 0 0 1 1 0x30'}
      - {series: 'larder_cluster_leader_elections_won_total{job="larder", instance="b:9121"}', values: '0x20 1 0 0 0 1 0 0 0 1x30'}
      - {series: 'larder_cluster_leader_elections_won_total{job="larder", instance="c:9121"}', values: '0x21 1 0 0 0 1 0x30'}
    promql_expr_test:
      - expr: *ever
        eval_time: 60m
  - name: a roll gives each node a new address, and each election follows a start
    interval: 1m
    input_series:
      - {series: 'up{job="larder", instance="a:9121"}', values: '1x200'}
      - {series: 'larder_node_info{job="larder", instance="a:9121", node="cache-a"}', values: '1x200'}
      - {series: 'process_start_time_seconds{job="larder", instance="a:9121"}', values: '1x60'}
      - {series: 'larder_cluster_leader_elections_won_total{job="larder", instance="a:9121"}', values: '0x20 1 2 3 4 5x35'}
      - {series: 'process_start_time_seconds{job="larder", instance="b:9121"}', values: '_x21 2x35'}
      - {series: 'process_start_time_seconds{job="larder", instance="c:9121"}', values: '_x22 2x35'}
      - {series: 'process_start_time_seconds{job="larder", instance="d:9121"}', values: '_x23 2x35'}
      - {series: 'process_start_time_seconds{job="larder", instance="e:9121"}', values: '_x24 2x35'}
      - {series: 'process_start_time_seconds{job="larder", instance="f:9121"}', values: '_x25 2x35'}
    promql_expr_test:
      - expr: *ever
        eval_time: 60m
  - name: the leader changes again and again, and leases expire
    interval: 1m
    input_series:
      - {series: 'up{job="larder", instance="a:9121"}', values: '1x200'}
      - {series: 'larder_node_info{job="larder", instance="a:9121", node="cache-a"}', values: '1x200'}
      - {series: 'up{job="larder", instance="b:9121"}', values: '1x200'}
      - {series: 'larder_node_info{job="larder", instance="b:9121", node="cache-b"}', values: '1x200'}
      - {series: 'process_start_time_seconds{job="larder", instance="a:9121"}', values: '1x60'}
      - {series: 'process_start_time_seconds{job="larder", instance="b:9121"}', values: '1x60'}
      - {series: 'larder_cluster_leader_elections_won_total{job="larder", instance="a:9121"}', values: '0x20 1 1 2 2 3 3 4x30'}
      - {series: 'larder_cluster_leader_elections_won_total{job="larder", instance="b:9121"}', values: '0x20 0 1 1 2 2 3x30'}
      - {series: 'larder_cluster_lease_expirations_total{job="larder", instance="a:9121"}', values: '0x20 1+1x6 7x30'}
    promql_expr_test:
      - expr: *firing
        eval_time: 23m
      - expr: *firing
        eval_time: 26m
        exp_samples:
          - {labels: '{alertname="LarderLeaderUnstable"}', value: 1}
      - expr: *firing
        eval_time: 33m
      - expr: *firing
        eval_time: 60m
  - name: one node crashes every other minute, and another loses its lease as often
    interval: 1m
    input_series:
      - {series: 'up{job="larder", instance="a:9121"}', values: '1x200'}
      - {series: 'larder_node_info{job="larder", instance="a:9121", node="cache-a"}', values: '1x200'}
      - {series: 'up{job="larder", instance="b:9121"}', values: '1x200'}
      - {series: 'larder_node_info{job="larder", instance="b:9121", node="cache-b"}', values: '1x200'}
      - {series: 'process_start_time_seconds{job="larder", instance="a:9121"}', values: '1x20 2 2 3 3 4 4 5 5 6x30'}
      - {series: 'larder_cluster_lease_expirations_total{job="larder", instance="b:9121"}', values: '0x20 1 1 2 2 3 3 4 4 5x30'}
    promql_expr_test:
      - expr: *firing
        eval_time: 28m
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="LarderNodeUnstable", node="cache-a"}', value: 1}
          - {labels: '{alertname="LarderNodeUnstable", node="cache-b"}', value: 1}
      - expr: *firing
        eval_time: 35m
  - name: a stranger with another secret connects to two nodes
    interval: 1m
    input_series:
      - {series: 'up{job="larder", instance="a:9121"}', values: '1x200'}
      - {series: 'larder_node_info{job="larder", instance="a:9121", node="cache-a"}', values: '1x200'}
      - {series: 'larder_cluster_peer_errors_total{job="larder", instance="a:9121", reason="wrong_secret"}', values: '0x10 5+5x20'}
      - {series: 'larder_cluster_peer_errors_total{job="larder", instance="b:9121", reason="wrong_secret"}', values: '0x10 5+5x20'}
    promql_expr_test:
      - expr: *firing
        eval_time: 20m
      - expr: *firing
        eval_time: 21m
        exp_samples:
          - {labels: '{alertname="LarderPeerConnectionsRejected"}', value: 1}
  - name: published messages are dropped
    interval: 1m
    input_series:
      - {series: 'up{job="larder", instance="a:9121"}', values: '1x200'}
      - {series: 'larder_node_info{job="larder", instance="a:9121", node="cache-a"}', values: '1x200'}
      - {series: 'larder_cluster_pubsub_forwarded_messages_total{job="larder", instance="a:9121", outcome="dropped"}', values: '0x10 5+5x20'}
    promql_expr_test:
      - expr: *firing
        eval_time: 17m
      - expr: *firing
        eval_time: 18m
        exp_samples:
          - {labels: '{alertname="LarderMessagesDropped"}', value: 1}
  - name: commands are slow on two nodes, and on one of them they keep a worker busy
    interval: 1m
    input_series:
      - {series: 'up{job="larder", instance="a:9121"}', values: '1x200'}
      - {series: 'larder_node_info{job="larder", instance="a:9121", node="cache-a"}', values: '1x200'}
      - {series: 'up{job="larder", instance="b:9121"}', values: '1x200'}
      - {series: 'larder_node_info{job="larder", instance="b:9121", node="cache-b"}', values: '1x200'}
      - {series: 'larder_command_duration_seconds_bucket{job="larder", instance="a:9121", command="get", le="0.004096"}', values: '0x60'}
      - {series: 'larder_command_duration_seconds_bucket{job="larder", instance="a:9121", command="get", le="0.016384"}', values: '0+60x60'}
      - {series: 'larder_command_duration_seconds_bucket{job="larder", instance="a:9121", command="get", le="+Inf"}', values: '0+60x60'}
      - {series: 'larder_command_duration_seconds_bucket{job="larder", instance="b:9121", command="get", le="0.004096"}', values: '0x60'}
      - {series: 'larder_command_duration_seconds_bucket{job="larder", instance="b:9121", command="get", le="0.016384"}', values: '0+60x60'}
      - {series: 'larder_command_duration_seconds_bucket{job="larder", instance="b:9121", command="get", le="+Inf"}', values: '0+60x60'}
      - {series: 'larder_worker_busy_seconds_total{job="larder", instance="b:9121", worker="0"}', values: '0+57x60'}
      - {series: 'larder_worker_busy_seconds_total{job="larder", instance="b:9121", worker="1"}', values: '0+3x60'}
    promql_expr_test:
      - expr: *firing
        eval_time: 10m
      - expr: *ever
        eval_time: 60m
        exp_samples:
          - {labels: '{alertname="LarderLatencyHigh", node="cache-a"}', value: 1}
          - {labels: '{alertname="LarderWorkerBusy", node="cache-b"}', value: 1}
  - name: one script runs too long, another one briefly
    interval: 1m
    input_series:
      - {series: 'up{job="larder", instance="a:9121"}', values: '1x200'}
      - {series: 'larder_node_info{job="larder", instance="a:9121", node="cache-a"}', values: '1x200'}
      - {series: 'up{job="larder", instance="b:9121"}', values: '1x200'}
      - {series: 'larder_node_info{job="larder", instance="b:9121", node="cache-b"}', values: '1x200'}
      - {series: 'larder_scripts_over_threshold{job="larder", instance="a:9121"}', values: '0x10 1x5 0x20'}
      - {series: 'larder_scripts_over_threshold{job="larder", instance="b:9121"}', values: '0 1 0x30'}
    promql_expr_test:
      - expr: *firing
        eval_time: 11m
      - expr: *firing
        eval_time: 17m
      - expr: *ever
        eval_time: 60m
        exp_samples:
          - {labels: '{alertname="LarderScriptLate", node="cache-a"}', value: 1}
  - name: memory exceeds the limit by far, by little, and there is no limit
    interval: 1m
    input_series:
      - {series: 'up{job="larder", instance="a:9121"}', values: '1x200'}
      - {series: 'larder_node_info{job="larder", instance="a:9121", node="cache-a"}', values: '1x200'}
      - {series: 'larder_memory_used_bytes{job="larder", instance="a:9121"}', values: '1030x60'}
      - {series: 'larder_memory_max_bytes{job="larder", instance="a:9121"}', values: '1000x60'}
      - {series: 'process_resident_memory_bytes{job="larder", instance="a:9121"}', values: '1400000000x60'}
      - {series: 'larder_health{job="larder", instance="a:9121", status="degraded"}', values: '1x60'}
      - {series: 'up{job="larder", instance="b:9121"}', values: '1x200'}
      - {series: 'larder_node_info{job="larder", instance="b:9121", node="cache-b"}', values: '1x200'}
      - {series: 'larder_memory_used_bytes{job="larder", instance="b:9121"}', values: '1010x60'}
      - {series: 'larder_memory_max_bytes{job="larder", instance="b:9121"}', values: '1000x60'}
      - {series: 'up{job="larder", instance="c:9121"}', values: '1x200'}
      - {series: 'larder_node_info{job="larder", instance="c:9121", node="cache-c"}', values: '1x200'}
      - {series: 'larder_memory_used_bytes{job="larder", instance="c:9121"}', values: '1030x60'}
      - {series: 'larder_memory_max_bytes{job="larder", instance="c:9121"}', values: '0x60'}
    promql_expr_test:
      - expr: *firing
        eval_time: 4m
      - expr: *ever
        eval_time: 60m
        exp_samples:
          - {labels: '{alertname="LarderMemoryAboveLimit", node="cache-a"}', value: 1}
  - name: the process is much larger than its limit
    interval: 1m
    input_series:
      - {series: 'up{job="larder", instance="a:9121"}', values: '1x200'}
      - {series: 'larder_node_info{job="larder", instance="a:9121", node="cache-a"}', values: '1x200'}
      - {series: 'up{job="larder", instance="b:9121"}', values: '1x200'}
      - {series: 'larder_node_info{job="larder", instance="b:9121", node="cache-b"}', values: '1x200'}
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
          - {labels: '{alertname="LarderMemoryResident", node="cache-a"}', value: 1}
  - name: a queue grows on one node, another has no limit, and a cache fills a third
    interval: 1m
    input_series:
      - {series: 'up{job="larder", instance="a:9121"}', values: '1x200'}
      - {series: 'larder_node_info{job="larder", instance="a:9121", node="cache-a"}', values: '1x200'}
      - {series: 'up{job="larder", instance="b:9121"}', values: '1x200'}
      - {series: 'larder_node_info{job="larder", instance="b:9121", node="cache-b"}', values: '1x200'}
      - {series: 'larder_memory_databases_unevictable_bytes{job="larder", instance="a:9121"}', values: '655+10x20'}
      - {series: 'larder_memory_pinned_bytes{job="larder", instance="a:9121"}', values: '655+10x20'}
      - {series: 'larder_memory_pinned_bytes{job="larder", instance="c:9121"}', values: '655+10x20'}
      - {series: 'larder_memory_max_bytes{job="larder", instance="a:9121"}', values: '1000x20'}
      - {series: 'up{job="larder", instance="c:9121"}', values: '1x200'}
      - {series: 'larder_node_info{job="larder", instance="c:9121", node="cache-c"}', values: '1x200'}
      - {series: 'larder_memory_used_bytes{job="larder", instance="c:9121"}', values: '875x20'}
      - {series: 'larder_memory_databases_unevictable_bytes{job="larder", instance="c:9121"}', values: '0x20'}
      - {series: 'larder_memory_max_bytes{job="larder", instance="c:9121"}', values: '1000x20'}
      - {series: 'larder_memory_databases_unevictable_bytes{job="larder", instance="b:9121"}', values: '900x20'}
      - {series: 'larder_memory_max_bytes{job="larder", instance="b:9121"}', values: '0x20'}
    promql_expr_test:
      - expr: *firing
        eval_time: 9m
      - expr: *firing
        eval_time: 12m
        exp_samples:
          - {labels: '{alertname="LarderDatabasesLarge", node="cache-a"}', value: 1}
          - {labels: '{alertname="LarderPinnedKeysLarge", node="cache-c"}', value: 1}
  - name: evictions lower the hit ratio
    interval: 1m
    input_series:
      - {series: 'up{job="larder", instance="a:9121"}', values: '1x200'}
      - {series: 'larder_node_info{job="larder", instance="a:9121", node="cache-a"}', values: '1x200'}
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
      - {series: 'larder_node_info{job="larder", instance="a:9121", node="cache-a"}', values: '1x200'}
      - {series: 'larder_keyspace_hits_total{job="larder", instance="a:9121"}', values: '0+540x60 32850+450x40'}
      - {series: 'larder_keyspace_misses_total{job="larder", instance="a:9121"}', values: '0+60x60 3850+250x40'}
      - {series: 'larder_evicted_keys_total{job="larder", instance="a:9121", policy="allkeys-lru"}', values: '0x100'}
    promql_expr_test:
      - expr: *firing
        eval_time: 85m
  - name: one node rejects connections, one is near its limit, and one is not
    interval: 1m
    input_series:
      - {series: 'up{job="larder", instance="a:9121"}', values: '1x200'}
      - {series: 'larder_node_info{job="larder", instance="a:9121", node="cache-a"}', values: '1x200'}
      - {series: 'larder_connected_clients{job="larder", instance="a:9121"}', values: '0x10 100x50'}
      - {series: 'larder_connected_clients_limit{job="larder", instance="a:9121"}', values: '100x60'}
      - {series: 'larder_connections_rejected_total{job="larder", instance="a:9121"}', values: '0x10 5+5x50'}
      - {series: 'up{job="larder", instance="b:9121"}', values: '1x200'}
      - {series: 'larder_node_info{job="larder", instance="b:9121", node="cache-b"}', values: '1x200'}
      - {series: 'larder_connected_clients{job="larder", instance="b:9121"}', values: '0x10 95x50'}
      - {series: 'larder_connected_clients_limit{job="larder", instance="b:9121"}', values: '100x60'}
      - {series: 'up{job="larder", instance="c:9121"}', values: '1x200'}
      - {series: 'larder_node_info{job="larder", instance="c:9121", node="cache-c"}', values: '1x200'}
      - {series: 'larder_connected_clients{job="larder", instance="c:9121"}', values: '85x60'}
      - {series: 'larder_connected_clients_limit{job="larder", instance="c:9121"}', values: '100x60'}
    promql_expr_test:
      - expr: *firing
        eval_time: 13m
      - expr: *ever
        eval_time: 60m
        exp_samples:
          - {labels: '{alertname="LarderConnectionsRejected", node="cache-a"}', value: 1}
          - {labels: '{alertname="LarderClientsNearLimit", node="cache-b"}', value: 1}
  - name: a client is disconnected each minute
    interval: 1m
    input_series:
      - {series: 'up{job="larder", instance="a:9121"}', values: '1x200'}
      - {series: 'larder_node_info{job="larder", instance="a:9121", node="cache-a"}', values: '1x200'}
      - {series: 'larder_clients_disconnected_total{job="larder", instance="a:9121", reason="output"}', values: '0x10 1+1x14 15x30'}
    promql_expr_test:
      - expr: *firing
        eval_time: 20m
      - expr: *firing
        eval_time: 21m
        exp_samples:
          - {labels: '{alertname="LarderClientsClosed", node="cache-a"}', value: 1}
      - expr: *firing
        eval_time: 31m
  - name: the certificate of two nodes enters its last 14 days, and is renewed
    interval: 1m
    input_series:
      - {series: 'up{job="larder", instance="a:9121"}', values: '1x200'}
      - {series: 'larder_node_info{job="larder", instance="a:9121", node="cache-a"}', values: '1x200'}
      - {series: 'up{job="larder", instance="b:9121"}', values: '1x200'}
      - {series: 'larder_node_info{job="larder", instance="b:9121", node="cache-b"}', values: '1x200'}
      - {series: 'larder_certificate_expiry_timestamp_seconds{job="larder", instance="a:9121", parameter="tls-cert-file"}', values: '1210200x30 9000000x20'}
      - {series: 'larder_certificate_expiry_timestamp_seconds{job="larder", instance="b:9121", parameter="tls-cert-file"}', values: '1210200x30 9000000x20'}
    promql_expr_test:
      - expr: *firing
        eval_time: 15m
      - expr: *firing
        eval_time: 16m
        exp_samples:
          - {labels: '{alertname="LarderCertificateExpiring"}', value: 1}
      - expr: *firing
        eval_time: 31m
    alert_rule_test:
      - eval_time: 20m
        alertname: LarderCertificateExpiring
        exp_alerts:
          - exp_labels: {job: larder, parameter: tls-cert-file, severity: warning}
            exp_annotations:
              summary: A certificate expires within 14 days.
              description: >-
                The certificate of tls-cert-file has 13d 23h 50m 0s left. Renew it and replace the file, which takes
                effect within a second. Nodes with such a certificate: cache-a cache-b.
  - name: a file cannot be reloaded, and is corrected
    interval: 1m
    input_series:
      - {series: 'up{job="larder", instance="a:9121"}', values: '1x200'}
      - {series: 'larder_node_info{job="larder", instance="a:9121", node="cache-a"}', values: '1x200'}
      - {series: 'larder_reload_failed{job="larder", instance="a:9121", files="users"}', values: '0x10 1x9 0x20'}
    promql_expr_test:
      - expr: *firing
        eval_time: 15m
      - expr: *firing
        eval_time: 16m
        exp_samples:
          - {labels: '{alertname="LarderReloadFailed"}', value: 1}
      - expr: *firing
        eval_time: 21m
  - name: a client has an old password
    interval: 1m
    input_series:
      - {series: 'up{job="larder", instance="a:9121"}', values: '1x200'}
      - {series: 'larder_node_info{job="larder", instance="a:9121", node="cache-a"}', values: '1x200'}
      - {series: 'larder_failed_logins_total{job="larder", instance="a:9121"}', values: '0x10 60+60x9 600x20'}
    promql_expr_test:
      - expr: *firing
        eval_time: 15m
      - expr: *firing
        eval_time: 16m
        exp_samples:
          - {labels: '{alertname="LarderLoginsFailing"}', value: 1}
      - expr: *firing
        eval_time: 22m
  - name: a process reports a loss from its first scrape on and ends soon, and the alert lasts for an hour
    interval: 1m
    input_series:
      - {series: 'up{job="larder", instance="a:9121"}', values: '1x200'}
      - {series: 'larder_cluster_last_loss_timestamp_seconds{job="larder", instance="a:9121"}', values: '0x200'}
      - {series: 'larder_cluster_last_loss_timestamp_seconds{job="larder", instance="b:9121"}', values: '_x70 4190x2 stale'}
    promql_expr_test:
      - expr: *firing
        eval_time: 70m
      - expr: *firing
        eval_time: 71m
        exp_samples:
          - {labels: '{alertname="LarderKeysLost"}', value: 1}
      - expr: *firing
        eval_time: 129m
        exp_samples:
          - {labels: '{alertname="LarderKeysLost"}', value: 1}
      - expr: *firing
        eval_time: 130m
