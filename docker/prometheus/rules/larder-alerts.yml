# What somebody should be told of. `critical`: clients see errors, or keys are being lost. `warning`: it will come to
# that, or something is not as it was meant.
#
# Every alert says what is the matter (summary) and what to do next (description); the table in docker/README.md is
# made of the summaries. Durations are whole minutes: tests/ops/monitoring runs the same rules 60 times faster against
# real clusters, and causes every condition there. Thresholds that depend on what you cache say so.

groups:
  - name: larder-nodes
    rules:
      - alert: LarderNoTargets
        expr: absent(up{job=~"larder.*"})
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: Prometheus knows of no node at all.
          description: >-
            The name in dns_sd_configs has no addresses, or the job's name does not begin with larder. Look up the name from where
            Prometheus runs; see whether any container of the cluster runs.

      - alert: LarderNodeDown
        expr: up{job=~"larder.*"} == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: A node does not answer Prometheus.
          description: >-
            {{ $labels.instance }} is gone or hangs. Its log says why, if it ended; the others serve its slots, without
            the keys that it held (LarderNodeFailed). Start it again, or one in its place: it joins by itself. If it
            answers clients, see metrics-bind and what stands between it and Prometheus.

      - alert: LarderNotReady
        expr: larder_ready == 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: A node runs but does not serve.
          description: >-
            GET /readyz of {{ $labels.instance }} says why: it looks for the cluster (cluster-seeds, cluster-name,
            cluster-secret), waits for enough nodes to create one (cluster-bootstrap-expect), has no lease (see LarderLeaderMissing),
            is still receiving its share of the keys (see LarderMigrationStuck), or migrates its slots to others before it stops.

      - alert: LarderLatencyHigh
        expr: instance:larder_command_duration_seconds:p99_rate5m > 0.01
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: One command in a hundred takes longer than 10 ms to execute.
          description: >-
            p99 of {{ $labels.instance }} is {{ $value | humanizeDuration }}, without the network. SLOWLOG GET names the
            commands; KEYS, and commands on very many keys at once, are the usual ones.

      - alert: LarderWorkerBusy
        expr: instance:larder_worker_busy:max_rate5m > 0.9
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: A worker thread has hardly any time left.
          description: >-
            The busiest worker of {{ $labels.instance }} works {{ $value | humanizePercentage }} of the time. If all of
            them do, add nodes (or cores, with `threads`); if one does, see which clients or commands it serves (CLIENT
            LIST, SLOWLOG GET).

      - alert: LarderScriptLate
        expr: larder_scripts_over_threshold > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: A script or function runs for longer than busy-reply-threshold.
          description: >-
            On {{ $labels.instance }}, {{ $value }} of them; meanwhile clients that need its keys, and all commands without
            keys, are answered BUSY. FUNCTION STATS and CLIENT LIST show what runs. SCRIPT KILL or FUNCTION KILL ends one
            that has not written yet; one that has must be waited for, or SHUTDOWN NOSAVE ends the node with its keys.

  - name: larder-memory
    rules:
      - alert: LarderMemoryAboveLimit
        expr: instance:larder_memory_used:ratio > 1.02
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: More memory is used than maxmemory allows.
          description: >-
            {{ $labels.instance }} is at {{ $value | humanizePercentage }} of its limit and cannot evict: maxmemory-policy
            is noeviction, or volatile with too few keys that have a time to live, or clients' buffers take it (INFO
            memory, CLIENT LIST). Writes are refused by -OOM meanwhile. Raise maxmemory or change the policy.

      - alert: LarderDatabasesLarge
        expr: larder_memory_databases_bytes / (larder_memory_max_bytes > 0) > 0.4
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: The databases 1 to 15 are about to outgrow a node.
          description: >-
            The databases and their copies on {{ $labels.instance }} use {{ $value | humanizePercentage }} of maxmemory.
            Above half, they lose keys or refuse writes by -OOM once the node or a replica is nearly full. More nodes do
            not make one database smaller. See the sizes with larder cluster status, then empty a queue that has grown,
            move a database to another node, or raise maxmemory.

      - alert: LarderMemoryResident
        expr: process_resident_memory_bytes > 1.3 * (larder_memory_max_bytes > 0) + 64 * 1024 * 1024
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: The process holds far more memory than maxmemory.
          description: >-
            {{ $labels.instance }} has {{ $value | humanize1024 }}B resident; the kernel may end it when the container's
            limit is reached. If LarderMemoryAboveLimit fires too, begin there. Else compare INFO memory
            (allocator_active, allocator_resident), and lower maxmemory until there is room.

      - alert: LarderEvictionsLowerHitRatio
        expr: >-
          instance:larder_evicted_keys:rate5m > 0
          and on (job, instance)
          instance:larder_keyspace_hit_ratio:rate5m
          < 0.9 * avg_over_time(instance:larder_keyspace_hit_ratio:rate5m[60m] offset 5m)
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: Keys are evicted, and fewer reads hit than an hour ago.
          description: >-
            {{ $labels.instance }} evicts {{ $value | humanize }} keys a second and loses more than a tenth of its hits.
            What is needed no longer fits: add nodes or memory, or see who began to write so much (the dashboard's
            commands by name; redis-cli --bigkeys).

      - alert: LarderHitRatioLow
        expr: >-
          instance:larder_keyspace_hit_ratio:rate5m < 0.5
          and instance:larder_keyspace_reads:rate5m > 10
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: Less than half of the reads hit.
          description: >-
            {{ $labels.instance }} answers {{ $value | humanizePercentage }} of its reads with a value. After a loss of
            keys (LarderNodeFailed, FLUSHALL) it rises by itself. Else keys expire or are evicted too soon, or are never
            there; where that is as it should be, change this threshold.

  - name: larder-clients
    rules:
      - alert: LarderConnectionsRejected
        expr: increase(larder_connections_rejected_total[5m]) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: Connections of clients are refused.
          description: >-
            {{ $labels.instance }} refused {{ $value | humanize }} in five minutes: too many at once (maxclients, or the
            process's limit of open files), or protected-mode forbids clients of other machines. They are told which.

      - alert: LarderClientsNearLimit
        expr: instance:larder_connected_clients:ratio > 0.9
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: Connections come near maxclients.
          description: >-
            {{ $labels.instance }} has {{ $value | humanizePercentage }} of the connections it allows. CLIENT LIST shows
            whose they are; a pool without a bound, or one that never closes, is the usual reason. Raise maxclients if
            they are wanted, set `timeout` if they are idle.

      - alert: LarderClientsClosed
        expr: sum by (job, instance, reason) (increase(larder_clients_disconnected_total[15m])) > 0
        for: 0m
        labels:
          severity: warning
        annotations:
          summary: Clients were disconnected because a buffer of theirs exceeded its limit.
          description: >-
            {{ $labels.instance }} disconnected {{ $value | humanize }} of them in 15 minutes. `output`: a client asks for more
            than it reads (client-output-buffer-limit). `query`: one sends a request without end
            (client-query-buffer-limit). Here: {{ $labels.reason }}. The log names the client.

      - alert: LarderGatewayErrors
        expr: increase(larder_gateway_errors_total[5m]) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: The gateway had to give requests up.
          description: >-
            {{ $labels.instance }} gave {{ $value | humanize }} up in five minutes, because no node could be reached or a
            link broke with a write under way. While a node fails that is expected; if it lasts, look for what separates
            this node from others (larder cluster status).

  - name: larder-cluster
    rules:
      - alert: LarderHealthDown
        # A node that is starting or cut off says "down" while the others serve; LarderNotReady reports that.
        expr: min by (job) (larder_health{verdict="down"}) == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: The verdict of all nodes is "down", so commands on some or all keys fail.
          description: >-
            `larder status` at any node of {{ $labels.job }} gives the reason and the next step, and names the nodes that
            are down. `larder cluster status` adds the state of each node.

      - alert: LarderHealthDegraded
        expr: max by (job) (larder_health{verdict="degraded"}) == 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: The verdict is "degraded", so all keys are served, but something needs attention.
          description: >-
            `larder status` gives the reason, the next step, and the number of failures that {{ $labels.job }} still
            survives. Ask a node whose larder_health says "degraded". A failed node keeps this alert firing until it
            returns, is replaced or is drained.

      - alert: LarderSlotsUnserved
        expr: job:larder_cluster_slots_served:sum < 16384
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: There are slots that no node answers for.
          description: >-
            {{ $value }} of 16384 slots are served; clients get CLUSTERDOWN for the rest. Slots of a dead node find a new
            owner within seconds, unless there is no leader (LarderLeaderMissing). `larder cluster status` shows which
            nodes lack.

      - alert: LarderLeaderMissing
        expr: sum by (job) (larder_cluster_is_leader) == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: The cluster has no leader.
          description: >-
            Without one nodes lose their leases and stop answering, and slots find no new owner. Most of those who vote
            must run and reach each other: start them again (`larder cluster status` names them). Only if they are lost
            for good: `larder cluster recover --force` at one of the nodes that are left.

      - alert: LarderClusterSplit
        expr: sum by (job) (larder_cluster_is_leader) > 1
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: More than one leader, hence more than one cluster.
          description: >-
            {{ $value }} nodes lead. Some node founded a cluster of its own instead of joining: its cluster-secret or
            cluster-name differs, or it could not reach the seeds and its cluster-bootstrap-expect is too small. `larder cluster
            status` on each shows who belongs to whom; correct it and start the stray ones again.

      - alert: LarderMembersMissing
        expr: max by (job) (larder_cluster_members - larder_cluster_members_down - larder_cluster_members_alive) > 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: Members of the cluster are not heard of by others.
          description: >-
            {{ $value }} of them, as one node sees it. A dead member counts as down within seconds, so either most voters
            are gone (LarderLeaderMissing) or nodes reach each other one way only: compare `larder cluster status` of several
            nodes and see whether cluster-port is open in both directions.

      - alert: LarderMembershipMismatch
        expr: >-
          max by (job) (larder_cluster_members - larder_cluster_members_down)
          != count by (job) (larder_cluster_members)
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: The number of cluster members that are up differs from the number of scraped nodes.
          description: >-
            {{ $value }} members are up. Fewer than are scraped: a node runs and does not join (LarderNotReady,
            LarderPeerConnectionsRejected, LarderClusterSplit). More: members are missing in DNS, or down (LarderNodeDown).

      - alert: LarderSlotTableStale
        expr: >-
          max by (job) (larder_cluster_table_version offset 2m)
          - on (job) group_right () (larder_cluster_table_version > 0) > 0
        for: 3m
        labels:
          severity: warning
        annotations:
          summary: The slot table of a node is out of date.
          description: >-
            {{ $labels.instance }} lacks {{ $value }} versions that others had two minutes ago, so it sends clients to
            the wrong nodes. It does not hear from the leader: see LarderPeerConnectionsRejected and its log; start it again if
            nothing else helps.

      - alert: LarderLeaderUnstable
        expr: sum by (job) (increase(larder_cluster_leader_elections_won_total[15m])) > 3
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: The leader changes again and again.
          description: >-
            {{ $value | humanize }} times in 15 minutes. Voters lose each other: look for full cores, pauses of the
            machine, or packet loss between nodes, and raise cluster-node-timeout if the network is that slow.

      - alert: LarderNodeFailed
        expr: sum by (job) (increase(larder_cluster_nodes_failed_total[15m])) > 0
        for: 0m
        labels:
          severity: warning
        annotations:
          summary: A node failed. Its slots were reassigned, and its keys without a replica are lost.
          description: >-
            {{ $value | humanize }} in 15 minutes. Without replicas, expect misses for a while. The leader's log names
            the node; that node's own log, or the kernel's (out of memory), says why. A node that is stopped by SIGTERM
            migrates its keys first and does not count here.

      - alert: LarderLeaseExpired
        expr: increase(larder_cluster_lease_expirations_total[15m]) > 0
        for: 0m
        labels:
          severity: warning
        annotations:
          summary: The lease of a node expired, so it stopped serving for a while.
          description: >-
            {{ $labels.instance }}, {{ $value | humanize }} times in 15 minutes: it was cut off from the leader, or stood
            still (a paused container, a machine without time for it) for longer than cluster-node-timeout.

      - alert: LarderLeaseRenewalFailing
        expr: >-
          rate(larder_cluster_lease_renewals_total{result="refused"}[5m])
          > on (job, instance) rate(larder_cluster_lease_renewals_total{result="granted"}[5m])
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: A node cannot renew its lease.
          description: >-
            {{ $labels.instance }} is refused {{ $value | humanize }} times a second. There is no leader
            (LarderLeaderMissing), it cannot reach one, or it was declared dead and has to rejoin; GET /readyz says which.

      - alert: LarderClusterdownReplies
        expr: rate(larder_cluster_errors_total{code="CLUSTERDOWN"}[5m]) > 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: Clients get CLUSTERDOWN.
          description: >-
            {{ $labels.instance }} answers {{ $value | humanize }} commands a second that way: it holds no lease, or the
            slot has no owner. See LarderLeaderMissing and LarderSlotsUnserved.

      - alert: LarderMigrationStuck
        expr: >-
          max by (job) (min_over_time(larder_cluster_migrations_active[10m])) > 0
          and on (job) sum by (job) (increase(larder_cluster_migrated_bytes_total[10m])) == 0
          and on (job) sum by (job) (increase(larder_cluster_migrations_total[10m])) == 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: Slot migrations make no progress.
          description: >-
            {{ $value }} migrations are stuck. `larder cluster status` shows source and target; check that these nodes
            reach each other and that the target has memory left. No key is lost: the source serves its slots until the
            migration is complete.

      - alert: LarderReplicasMissing
        expr: max by (job) (larder_cluster_slots_under_replicated) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: Slots have fewer replicas than the cluster should keep.
          description: >-
            {{ $value }} slots would lose keys if their node crashed now. `larder cluster status` shows how many copies each
            node has. Full nodes make room after five minutes, except under noeviction: add nodes or memory, or lower the
            number with `larder cluster replicas`.

      - alert: LarderPeerConnectionsRejected
        expr: >-
          sum by (job, instance, reason) (
            increase(larder_cluster_peer_errors_total{reason!~"unresponsive|self_connection|replaced|handshake_timeout|truncated|old_stream|missing_blocks|foreign_slot"}[5m])
          ) > 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: Connections or messages of other nodes are rejected, for instance for another cluster-secret.
          description: >-
            {{ $labels.instance }} rejected {{ $value | humanize }} in five minutes; reason: {{ $labels.reason }}.
            `wrong_secret`, `wrong_cluster_name`, `wrong_cluster`: a node with other settings has this one among its seeds.
            `wrong_version`: nodes of different releases. `unknown_protocol`, `malformed`, `tampered`, `oversized`: something
            else connects to cluster-port; close it to others. The log has the address.

      - alert: LarderMessagesDropped
        expr: >-
          sum by (job, instance) (
            increase(larder_cluster_pubsub_forwarded_messages_total{outcome="dropped"}[5m])
          ) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: Messages that clients publish do not reach the subscribers of another node.
          description: >-
            {{ $labels.instance }} dropped {{ $value | humanize }} in five minutes, because a node was out of reach or takes
            them too slowly; subscribers there have missed them for good. While a node fails that is expected
            (LarderNodeDown, LarderNodeFailed). Else look at send-buffer-used in CLUSTER LINKS for the node that lags: its
            processor is full (LarderWorkerBusy), or the network between the two. Publish less to all nodes: shard channels
            (SPUBLISH) go to one.
