# The alerts. `critical`: a node is down, keys are lost, or clients get errors. `warning`: something needs attention before that.
#
# One failure gives one alert. The first group names causes; while one of its alerts fires, those for the effects are
# silent (job:larder_failure:firing). An alert on a counter waits for longer than the window of its rate, so a single
# error or a short burst never fires it. An alert about one node has the label `node`, with the name of that node.
#
# The summary says what is wrong, and the description what to do next. The summaries make up the table in
# docs/reference/metrics.md. Durations are whole minutes: tests/ops/monitoring runs the same rules 60 times faster with real clusters.

groups:
  - name: larder-failures
    rules:
      - alert: LarderNoTargets
        expr: absent(up{job=~"larder.*"})
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: Prometheus knows of no node at all.
          description: >-
            The name in dns_sd_configs has no addresses, or the job's name does not begin with larder. Look up the name
            from where Prometheus runs, and check that a container of the cluster runs.

      - alert: LarderLinkBroken
        # A node without a lease may have outdated reports.
        expr: group by (job) (larder_cluster_link_broken and on (job, instance) larder_cluster_lease_held == 1)
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: A node cannot reach another one, although both run.
          description: >-
            Open cluster-port between all nodes, in both directions, or repair the network. Until then, one node gives
            its slots to the others, and a gateway that cannot serve all keys is not ready. Broken paths:
            {{- range printf `group by (from, to) (larder_cluster_link_broken{job="%s"})`
            $labels.job | query | sortByLabel "from" }} {{ .Labels.from }}->{{ .Labels.to }}{{ end }}.

      - alert: LarderNodeSick
        expr: >-
          group by (job, node) (larder_cluster_node_sick{reason="slow"}
          and on (job, instance) larder_cluster_lease_held == 1)
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: A node answers much more slowly than the others, and has stepped aside.
          description: >-
            Check the CPU limit, the load and the network of {{ $labels.node }}. The other nodes serve its slots. It
            returns when it has been well for a while, or at its restart.

      - alert: LarderHealthDown
        # A node that is starting or cut off says "down" while the others serve; LarderNotReady reports that.
        expr: >-
          min by (job) (larder_health{status="down"}) == 1
          unless on (job) ALERTS{alertname="LarderLinkBroken", alertstate="firing"}
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: All nodes report the health status "down", so commands on some or all keys fail.
          description: >-
            Run `larder status` at any node of {{ $labels.job }} for the reason and the next step. Usually most voters
            are down, and must be started again. Nodes that are down:
            {{- range printf `node:larder_down:info{job="%s"}`
            $labels.job | query | sortByLabel "node" }} {{ .Labels.node }}{{ end }}.

      - alert: LarderNodeDown
        expr: >-
          node:larder_down:info
          unless on (job) ALERTS{alertname="LarderHealthDown", alertstate="firing"}
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: A node is down.
          description: >-
            {{ $labels.node }} has ended or hangs; its log or the kernel's says why. In a cluster, its replicas serve
            its slots, and only keys without a replica are lost. Start it again or start a new node; to shrink the
            cluster instead, run `larder cluster drain` for it. If it answers clients, check metrics-bind and the
            network to Prometheus.

      - alert: LarderNotReady
        expr: >-
          (larder_ready == 0)
          * on (job, instance) group_left (node) instance:larder_node:info
          unless on (job) ALERTS{alertname=~"LarderLinkBroken|LarderNodeSick|LarderHealthDown", alertstate="firing"}
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: A node runs, but is not ready.
          description: >-
            GET /readyz of {{ $labels.node }} at {{ $labels.instance }} says why. It may look for its cluster
            (cluster-seeds, cluster-name, cluster-secret, cluster-bootstrap-expect), be cut off from the leader, load
            its snapshot, wait for its share of the slots, or give them away before it stops.

      - alert: LarderClusterSplit
        expr: sum by (job) (larder_cluster_is_leader) > 1
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: There is more than one leader, and so more than one cluster.
          description: >-
            A node has created a cluster of its own instead of joining: its cluster-secret or cluster-name differs, or
            it could not reach the seeds and its cluster-bootstrap-expect is too small. Compare `larder cluster status`
            of the leaders, then correct the stray nodes and restart them. Leaders:
            {{- range printf `instance:larder_node:info{job="%s"} and on (job, instance) larder_cluster_is_leader == 1`
            $labels.job | query | sortByLabel "node" }} {{ .Labels.node }}{{ end }}.

  - name: larder-cluster
    rules:
      - alert: LarderKeysLost
        # Not `increase` of the counters: a process may count a loss before its first scrape, and end soon after it.
        expr: time() - max by (job) (max_over_time(larder_cluster_last_loss_timestamp_seconds[60m]) > 0) < 3600
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: Slots or databases have lost their keys within the last hour.
          description: >-
            {{ $labels.job }} lost their last copy {{ $value | humanizeDuration }} ago, and serves them empty.
            `larder status` shows the number of keys for a day, and `larder events` the failure that caused it. A cache
            fills again; other data, such as a queue, must be written again.

      - alert: LarderCommandsFailing
        expr: >-
          sum by (job) (instance:larder_failed_commands:rate2m and on (job, instance) larder_ready == 1) > 0.1
          unless on (job) job:larder_failure:firing
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: Clients keep getting CLUSTERDOWN or errors of the gateway, although no node is down.
          description: >-
            {{ $value | humanize }} commands fail each second. A link that keeps failing for some seconds can cause that:
            read `larder events`, and check the network between the nodes. Nodes that
            return the errors:
            {{- range printf `instance:larder_node:info{job="%s"} and on (job, instance) instance:larder_failed_commands:rate2m`
            $labels.job | query | sortByLabel "node" }} {{ .Labels.node }}{{ end }}.

      - alert: LarderHealthDegraded
        expr: >-
          max by (job) (larder_health{status="degraded"}) == 1
          unless on (job) ALERTS{alertname=~"LarderMemoryAboveLimit|LarderMigrationStuck", alertstate="firing"}
          unless on (job) job:larder_failure:firing
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: 'The health status is "degraded": slots lack replicas, a snapshot has failed, or a node is full.'
          description: >-
            All keys are served. `larder status` gives the reason and the next step; run it at one of the nodes with
            this health status:
            {{- range printf `instance:larder_node:info{job="%s"} and on (job, instance) larder_health{status="degraded"} == 1`
            $labels.job | query | sortByLabel "node" }} {{ .Labels.node }}{{ end }}.

      - alert: LarderMigrationStuck
        expr: >-
          max by (job) (larder_cluster_migrations_active) > 0
          and on (job) sum by (job) (increase(larder_cluster_migrated_bytes_total[2m])) == 0
          and on (job) sum by (job) (increase(larder_cluster_migrations_total[2m])) == 0
          unless on (job) job:larder_failure:firing
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: Slot migrations make no progress.
          description: >-
            {{ $value }} migrations are stuck. `larder cluster status` shows source and target; check that these nodes
            reach each other and that the target has memory left. No key is lost: the source serves its slots until the
            migration is complete.

      - alert: LarderLeaderUnstable
        # Each start of a process, at an old or a new address, explains one election.
        expr: >-
          sum by (job) (increase(larder_cluster_leader_elections_won_total[15m]))
          - sum by (job) (
            changes(process_start_time_seconds[15m]) + 1 unless process_start_time_seconds offset 15m
            or changes(process_start_time_seconds[15m])
          ) > 3
          and on (job) sum by (job) (increase(larder_cluster_leader_elections_won_total[5m])) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: The leader changes again and again, although the nodes keep running.
          description: >-
            {{ $value | humanize }} elections in 15 minutes were not caused by a restart. Voters lose each other: look
            for busy cores, pauses of a machine, or packet loss between nodes, and raise cluster-node-timeout if the
            network is that slow.

      - alert: LarderNodeUnstable
        expr: >-
          (
            changes(process_start_time_seconds[15m]) > 3 and changes(process_start_time_seconds[5m]) > 0
            or increase(larder_cluster_lease_expirations_total[15m]) > 3.5 and increase(larder_cluster_lease_expirations_total[5m]) > 0
          )
          * on (job, instance) group_left (node) instance:larder_node:info
          unless on (job) ALERTS{alertname="LarderLeaderUnstable"}
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: A node restarts or loses its lease again and again.
          description: >-
            {{ $labels.node }} has failed {{ $value | humanize }} times in 15 minutes, each time too briefly for
            LarderNodeDown. `larder events` lists the failures. For restarts, read its log and the kernel's (out of
            memory). For leases, look for pauses of its machine, or packet loss, that last longer than
            cluster-node-timeout.

      - alert: LarderPeerConnectionsRejected
        expr: >-
          sum by (job, reason) (
            increase(larder_cluster_peer_errors_total{reason!~"unresponsive|self_connection|replaced|handshake_timeout|truncated|old_stream|missing_changesets|foreign_slot"}[2m])
          ) > 0
          unless on (job) job:larder_failure:firing
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: Connections to cluster-port keep being rejected, for instance for another cluster-secret.
          description: >-
            The reason is {{ $labels.reason }}, and the log has the address. `wrong_secret`, `wrong_cluster_name`,
            `wrong_cluster`: a node with other settings has this cluster among its seeds. `wrong_version`: a node of
            another release. `unknown_protocol`, `malformed`, `tampered`, `oversized`: another program connects to
            cluster-port; close the port to others.

      - alert: LarderMessagesDropped
        expr: >-
          sum by (job) (rate(larder_cluster_pubsub_forwarded_messages_total{outcome="dropped"}[2m])) > 0
          unless on (job) job:larder_failure:firing
        for: 7m
        labels:
          severity: warning
        annotations:
          summary: Published messages keep failing to reach the subscribers of another node.
          description: >-
            {{ $value | humanize }} messages are lost each second, because a node is unreachable or reads them too
            slowly. In CLUSTER LINKS, send-buffer-used shows the node that lags; check its cores and its network. Shard
            channels (SPUBLISH) need only one node.

  - name: larder-load
    rules:
      - alert: LarderWorkerBusy
        expr: >-
          (instance:larder_worker_busy:max_rate5m > 0.9)
          * on (job, instance) group_left (node) instance:larder_node:info
          unless on (job, instance) ALERTS{alertname="LarderScriptLate", alertstate="firing"}
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: A worker thread has hardly any time left.
          description: >-
            The busiest worker of {{ $labels.node }} works {{ $value | humanizePercentage }} of the time. If all workers
            do, add nodes, or cores and `threads`. If one does, Larder's page shows the busiest clients, hot keys and
            slow commands.

      - alert: LarderLatencyHigh
        expr: >-
          (instance:larder_command_duration_seconds:p99_rate5m > 0.01)
          * on (job, instance) group_left (node) instance:larder_node:info
          unless on (job, instance) ALERTS{alertname="LarderWorkerBusy"}
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: One command in a hundred takes longer than 10 ms to execute.
          description: >-
            p99 of {{ $labels.node }} is {{ $value | humanizeDuration }}, without the network. SLOWLOG GET names the
            commands; KEYS, and commands on very many keys at once, are the usual ones.

      - alert: LarderScriptLate
        expr: >-
          (larder_scripts_over_threshold > 0)
          * on (job, instance) group_left (node) instance:larder_node:info
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: A script or function runs for longer than busy-reply-threshold.
          description: >-
            On {{ $labels.node }}, clients that need its keys, and all commands without keys, get BUSY. FUNCTION STATS
            and CLIENT LIST show what runs. SCRIPT KILL or FUNCTION KILL ends one that has not written yet. Wait for one
            that has, or end the node with SHUTDOWN NOSAVE.

  - name: larder-memory
    rules:
      - alert: LarderMemoryAboveLimit
        expr: >-
          (instance:larder_memory_used:ratio > 1.02)
          * on (job, instance) group_left (node) instance:larder_node:info
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: More memory is used than maxmemory allows.
          description: >-
            {{ $labels.node }} is at {{ $value | humanizePercentage }} of its limit and cannot evict, so writes fail
            with OOM. maxmemory-policy is noeviction, or volatile with too few keys that have a TTL, or the buffers of
            clients take the memory (INFO memory, CLIENT LIST). Raise maxmemory or change the policy.

      - alert: LarderDatabasesLarge
        expr: >-
          (larder_memory_databases_unevictable_bytes / (larder_memory_max_bytes > 0) > 0.75)
          * on (job, instance) group_left (node) instance:larder_node:info
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: Keys that may not be evicted are about to outgrow the node of their database.
          description: >-
            On {{ $labels.node }}, such keys of whole databases use {{ $value | humanizePercentage }} of maxmemory. When
            they fill it, writes fail with OOM. More nodes alone will not help, because each database but the spread one
            lives on one node. See the sizes with CLUSTER DATABASES at their nodes, then empty a queue that has grown,
            move another database away, or raise maxmemory there and at the replicas.

      - alert: LarderPinnedKeysLarge
        expr: >-
          (
            larder_memory_pinned_bytes / (larder_memory_max_bytes > 0) > 0.75
            unless larder_memory_databases_unevictable_bytes / larder_memory_max_bytes > 0.75
          )
          * on (job, instance) group_left (node) instance:larder_node:info
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: Keys that are never evicted are about to fill the memory.
          description: >-
            On {{ $labels.node }}, they use {{ $value | humanizePercentage }} of maxmemory. When they fill it, writes fail
            with OOM. `larder status` names the largest ones. Let workers take the jobs, give the keys a TTL, or raise
            maxmemory. If all keys are a cache, set maxmemory-policy to allkeys-lru.

      - alert: LarderMemoryResident
        expr: >-
          (process_resident_memory_bytes > 1.3 * (larder_memory_max_bytes > 0) + 64 * 1024 * 1024)
          * on (job, instance) group_left (node) instance:larder_node:info
          unless on (job, instance) ALERTS{alertname="LarderMemoryAboveLimit", alertstate="firing"}
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: The process holds far more memory than maxmemory.
          description: >-
            {{ $labels.node }} has {{ $value | humanize1024 }}B resident; the kernel may end it at the container's
            limit. Compare allocator_active and allocator_resident in INFO memory, and lower maxmemory until there is
            room.

      - alert: LarderEvictionsLowerHitRatio
        expr: >-
          job:larder_keyspace_hit_ratio:rate5m < 0.9 * avg_over_time(job:larder_keyspace_hit_ratio:rate5m[60m] offset 5m)
          and on (job) sum by (job) (rate(larder_evicted_keys_total[5m])) > 0
          unless on (job) job:larder_failure:firing
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: Keys are evicted, and fewer reads hit than in the last hour.
          description: >-
            The hit ratio of {{ $labels.job }} has fallen by more than a tenth, to {{ $value | humanizePercentage }}.
            The keys in use no longer fit. `larder advise` says what more memory would gain, and whether a database has
            filled its node, so that more nodes will not help. Larder's page shows the prefixes that take the memory.

  - name: larder-clients
    rules:
      - alert: LarderConnectionsRejected
        expr: >-
          (rate(larder_connections_rejected_total[2m]) > 0)
          * on (job, instance) group_left (node) instance:larder_node:info
        for: 3m
        labels:
          severity: critical
        annotations:
          summary: Connections of clients keep being refused.
          description: >-
            {{ $labels.node }} refuses {{ $value | humanize }} each second. It has too many (maxclients, or the limit of
            open files), or protected-mode forbids clients of other machines. The error that the clients get says which.

      - alert: LarderClientsNearLimit
        expr: >-
          (instance:larder_connected_clients:ratio > 0.9)
          * on (job, instance) group_left (node) instance:larder_node:info
          unless on (job, instance) ALERTS{alertname="LarderConnectionsRejected"}
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: The connections come near maxclients.
          description: >-
            {{ $labels.node }} has {{ $value | humanizePercentage }} of the connections that it allows. CLIENT LIST
            shows their owners; a pool without a bound is the usual reason. Raise maxclients if they are needed, and set
            `timeout` if they are idle.

      - alert: LarderClientsClosed
        expr: >-
          (rate(larder_clients_disconnected_total[5m]) > 0)
          * on (job, instance) group_left (node) instance:larder_node:info
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: Clients keep being disconnected because their buffers exceed a limit.
          description: >-
            The reason on {{ $labels.node }} is {{ $labels.reason }}. `output`: a client asks for more than it reads
            (client-output-buffer-limit). `query`: its request is too large (client-query-buffer-limit). `memory`: all
            clients together exceed maxmemory-clients. `larder events` names the clients.

      - alert: LarderCrossSlotRequests
        # The window is long, because a limiter of logins or of mails may send few requests.
        expr: sum by (job) (increase(larder_cluster_errors_total{code="CROSSSLOT"}[10m])) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: Requests keep being refused because their keys are in several slots.
          description: >-
            An application of {{ $labels.job }} may catch the error CROSSSLOT, and go on without its rate limit or its
            queue. End its URL with another database than the spread one, because those behave like one Redis;
            `larder status` names one. A cluster client must give its keys a common hash tag instead.

  - name: larder-security
    rules:
      - alert: LarderCertificateExpiring
        # Lower the threshold if your certificates are issued for less than a month.
        expr: min by (job, parameter) (larder_certificate_expiry_timestamp_seconds - time()) < 14 * 24 * 3600
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: A certificate expires within 14 days.
          description: >-
            The certificate of {{ $labels.parameter }} has {{ $value | humanizeDuration }} left. Renew it and replace
            the file, which takes effect within a second. Nodes with such a certificate:
            {{- range printf `instance:larder_node:info{job="%s"} and on (job, instance) larder_certificate_expiry_timestamp_seconds - time() < 14 * 24 * 3600`
            $labels.job | query | sortByLabel "node" }} {{ .Labels.node }}{{ end }}.

      - alert: LarderReloadFailed
        expr: max by (job, files) (larder_reload_failed) == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: A changed file with certificates, passwords, users or the cluster secret cannot be loaded.
          description: >-
            The reload of {{ $labels.files }} has failed. The previous contents stay in use, but the next start may
            fail. Correct the file that the log names; for users, then send SIGHUP. Nodes with a failed reload:
            {{- range printf `instance:larder_node:info{job="%s"} and on (job, instance) larder_reload_failed == 1`
            $labels.job | query | sortByLabel "node" }} {{ .Labels.node }}{{ end }}.

      - alert: LarderLoginsFailing
        expr: sum by (job) (rate(larder_failed_logins_total[2m])) > 0.1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: Logins keep failing.
          description: >-
            {{ $value | humanize }} logins to {{ $labels.job }} fail each second. A client has an old password, or an
            attacker tries to guess one. ACL LOG shows the users and addresses at these nodes:
            {{- range printf `instance:larder_node:info{job="%s"} and on (job, instance) rate(larder_failed_logins_total[2m]) > 0`
            $labels.job | query | sortByLabel "node" }} {{ .Labels.node }}{{ end }}.
