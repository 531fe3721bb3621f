# The nodes of a Larder cluster.
#
# A StatefulSet has three advantages here:
# - It replaces pods one by one, and waits until the new pod has received its share of the keys. So an
#   update loses no key that fits.
# - Pods keep their names in logs and dashboards, and two pods never have the same name at the same time.
# - Each pod keeps its volume with the node's id and the slot table. After a stop of all pods, they are the same cluster.
# A Deployment works, too, if you need none of these.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: larder
  labels:
    app.kubernetes.io/name: larder
spec:
  replicas: 3
  serviceName: larder-nodes
  # All at once: the first pod is ready only when LARDER_CLUSTER_BOOTSTRAP_EXPECT of them have found each other. Updates go one by
  # one all the same.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      app.kubernetes.io/name: larder
  template:
    metadata:
      labels:
        app.kubernetes.io/name: larder
      annotations:
        # For a Prometheus that discovers pods by annotations.
        prometheus.io/scrape: "true"
        prometheus.io/port: "9121"
        prometheus.io/path: /metrics
    spec:
      automountServiceAccountToken: false
      # More than what a stop takes at most: preStop, cluster-drain-timeout, shutdown-timeout, and 10 s in reserve.
      # tests/ops/kubernetes.rs adds them up. Beyond it the kernel ends the process, and what it had not handed on is lost.
      terminationGracePeriodSeconds: 145
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        seccompProfile:
          type: RuntimeDefault
      # Spread over machines, and over zones where there are some. Not forced: a pod that cannot be spread still beats
      # one that cannot run.
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: larder
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: larder
      containers:
        - name: larder
          image: larder
          ports:
            - name: redis
              containerPort: 6379
            - name: gateway
              containerPort: 6380
            - name: cluster
              containerPort: 16379
            - name: metrics
              containerPort: 9121
          env:
            - name: POD_IP
              valueFrom:
                fieldRef:
                  fieldPath: status.podIP
            - name: LARDER_BIND
              value: "* -::*"
            - name: LARDER_METRICS_BIND
              value: "* -::*"
            - name: LARDER_GATEWAY_PORT
              value: "6380"
            # Nodes and clients are told the pod's address of today; a pod that comes back with another one is the same
            # node.
            - name: LARDER_CLUSTER_ANNOUNCE_IP
              value: $(POD_IP)
            - name: LARDER_CLUSTER_SEEDS
              value: larder-nodes
            # So many found the cluster together, once. Above half of the replicas, so that pods that cannot see each
            # other on the first day do not found two.
            - name: LARDER_CLUSTER_BOOTSTRAP_EXPECT
              value: "3"
            # Files follow a change of the Secret, and a node refuses to start with an empty one.
            - name: LARDER_CLUSTER_SECRET_FILE
              value: /secrets/cluster-secret
            - name: LARDER_CLUSTER_SECRET_ACCEPTED_FILE
              value: /secrets/cluster-secret-accepted
            - name: LARDER_REQUIREPASS_FILE
              value: /secrets/requirepass
            # A node that is stopped gives its keys to the others for so long at most; see
            # terminationGracePeriodSeconds. 250,000 keys of 200 bytes took less than two seconds in tests/bench/README.md.
            - name: LARDER_CLUSTER_DRAIN_TIMEOUT
              value: "120"
            - name: LARDER_SHUTDOWN_TIMEOUT
              value: "10"
            - name: LARDER_DIR
              value: /data
            # A pod cannot tell a restart from a scale-in, so it always drains. The last pods save their keys in /data.
            - name: LARDER_CLUSTER_RESTART_GRACE
              value: "0"
            - name: LARDER_LOGFORMAT
              value: json
          # maxmemory is 75 % of the memory limit, the number of threads is the whole cores of the CPU limit: both follow
          # from here. Request what is limited: a cache that is moved or throttled is none.
          resources:
            requests:
              cpu: "1"
              memory: 1Gi
            limits:
              cpu: "1"
              memory: 1Gi
          # Up to two minutes for the process to come up; the other probes begin after that.
          startupProbe:
            httpGet:
              path: /healthz
              port: metrics
            periodSeconds: 1
            timeoutSeconds: 2
            failureThreshold: 120
          # Alive, whatever the cluster is like: a node without a lease must not be restarted, that heals nothing.
          livenessProbe:
            httpGet:
              path: /healthz
              port: metrics
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # A member with a lease that is not about to leave. A new pod is ready when it has its share of the keys, and an
          # update replaces the next one only then.
          readinessProbe:
            httpGet:
              path: /readyz
              port: metrics
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 2
          lifecycle:
            # The pod leaves the service `larder` while it still serves everything, so that no client that looks it up
            # then finds a closed port. Nothing else is to be done here: SIGTERM, which follows, is what drains.
            preStop:
              sleep:
                seconds: 5
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - name: data
              mountPath: /data
            - name: secrets
              mountPath: /secrets
              readOnly: true
      volumes:
        - name: secrets
          secret:
            secretName: larder
            defaultMode: 288  # 0440: the group of fsGroup reads the files
  # The node's id, the slot table, and room for two snapshots. Volumes of pods that are scaled away go with them:
  # such a node has left the cluster, and comes back as a new one.
  persistentVolumeClaimRetentionPolicy:
    whenDeleted: Delete
    whenScaled: Delete
  volumeClaimTemplates:
    - metadata:
        name: data
        labels:
          app.kubernetes.io/name: larder
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 2Gi
