# The series that alerts and the dashboard share, computed once: names of nodes, rates, ratios and sums.
#
# Names are `labels that are left:metric:what was done`. A ratio has no value where nothing was counted (no reads, no
# limit), rather than a NaN. Durations are whole minutes: tests/ops/monitoring runs the same rules 60 times faster.

groups:
  - name: larder-recorded
    rules:
      # One series with the label `node` for each target. A target that stops answering keeps its last name, also if it gave
      # that only between two evaluations. One that has never answered is named by its address.
      - record: instance:larder_node:info
        expr: >-
          topk by (job, instance) (1, max by (job, instance, node) (larder_node_info))
          or on (job, instance) (
            instance:larder_node:info and on (job, instance) up
            unless on (job, node) label_replace(up, "node", "$1", "instance", "(.*)")
          )
          or on (job, instance) (
            topk by (job, instance) (1, max by (job, instance, node) (last_over_time(larder_node_info[10m])))
            and on (job, instance) up
          )
          or on (job, instance) label_replace(group by (job, instance) (up{job=~"larder.*"}), "node", "$1", "instance", "(.*)")

      # Nodes that do not answer Prometheus. DNS drops a dead container at once, so only the other nodes still know it.
      - record: node:larder_down:info
        expr: >-
          group by (job, node) (
            (instance:larder_node:info and on (job, instance) up == 0)
            or (larder_cluster_node_down unless on (job, node) larder_node_info)
          )

      # Clusters with an alert that names the cause of a failure. The alerts for its effects stay silent.
      - record: job:larder_failure:firing
        expr: >-
          group by (job) (
            ALERTS{alertname=~"LarderLinkBroken|LarderNodeSick|LarderHealthDown|LarderNodeDown|LarderNotReady|LarderClusterSplit", alertstate="firing"}
          )

      - record: instance:larder_failed_commands:rate2m
        expr: >-
          rate(larder_gateway_errors_total[2m]) > 0
          or on (job, instance) rate(larder_cluster_errors_total{code="CLUSTERDOWN"}[2m]) > 0

      - record: instance_command:larder_commands:rate5m
        expr: sum by (job, instance, command) (rate(larder_commands_total[5m]))

      - record: instance:larder_keyspace_reads:rate5m
        expr: rate(larder_keyspace_hits_total[5m]) + rate(larder_keyspace_misses_total[5m])

      - record: instance:larder_keyspace_hit_ratio:rate5m
        expr: rate(larder_keyspace_hits_total[5m]) / (instance:larder_keyspace_reads:rate5m > 0)

      - record: job:larder_keyspace_hit_ratio:rate5m
        expr: >-
          sum by (job) (rate(larder_keyspace_hits_total[5m]))
          / (sum by (job) (instance:larder_keyspace_reads:rate5m) > 0)

      - record: instance:larder_command_duration_seconds:p99_rate5m
        expr: >-
          histogram_quantile(0.99, sum by (job, instance, le) (rate(larder_command_duration_seconds_bucket[5m])))

      - record: instance:larder_worker_busy:max_rate5m
        expr: max by (job, instance) (rate(larder_worker_busy_seconds_total[5m]))

      - record: instance:larder_memory_used:ratio
        expr: larder_memory_used_bytes / (larder_memory_max_bytes > 0)

      - record: instance:larder_connected_clients:ratio
        expr: larder_connected_clients / larder_connected_clients_limit

      # Slots whose owner holds a lease, hence answers. 16384 in a cluster that is well.
      - record: job:larder_cluster_slots_served:sum
        expr: sum by (job) (larder_cluster_slots_owned * larder_cluster_lease_held)
