{{- $name := include "larder.name" . -}}
{{- $scheme := include "larder.metricsScheme" . | upper -}}
{{- $preStopSeconds := 5 -}}
{{- $workSeconds := 7200 -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  {{- include "larder.metadata" . | nindent 2 }}
spec:
  replicas: {{ .Values.replicas }}
  serviceName: {{ $name }}-nodes
  # The first pod is ready only when it has found the others. Updates still replace one pod at a time.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      {{- include "larder.selector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- merge (include "larder.selector" . | fromYaml) .Values.podLabels | toYaml | nindent 8 }}
      annotations:
        {{- /* For a Prometheus that discovers pods by annotations. */}}
        {{- $annotations := dict "prometheus.io/scrape" "true" "prometheus.io/port" "9121" "prometheus.io/scheme" (lower $scheme) }}
        {{- with .Values.users.acl }}
        {{- /* A node reads the ACL file at its start, so changed users must replace the pods. */}}
        {{- $_ := set $annotations "checksum/users" (toJson . | sha256sum) }}
        {{- end }}
        {{- mergeOverwrite $annotations .Values.podAnnotations | toYaml | nindent 8 }}
    spec:
      automountServiceAccountToken: false
      # The variables of a Service whose name begins with "larder" would look like parameters.
      enableServiceLinks: false
      # preStop, cluster-drain-timeout, shutdown-timeout, and the time to drain, or to save 64 GB as an RDB file. A node exits when it is done.
      terminationGracePeriodSeconds: {{ add $preStopSeconds (index .Values.config "cluster-drain-timeout") (index .Values.config "shutdown-timeout") $workSeconds }}
      securityContext:
        {{- toYaml .Values.podSecurityContext | nindent 8 }}
      {{- range $field := list "imagePullSecrets" "nodeSelector" "tolerations" "affinity" "priorityClassName" }}
      {{- with index $.Values $field }}
      {{- dict $field . | toYaml | nindent 6 }}
      {{- end }}
      {{- end }}
      topologySpreadConstraints:
        {{- with .Values.topologySpreadConstraints }}
        {{- toYaml . | nindent 8 }}
        {{- else }}
        {{- range list "kubernetes.io/hostname" "topology.kubernetes.io/zone" }}
        - topologyKey: {{ . }}
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              {{- include "larder.selector" $ | nindent 14 }}
        {{- end }}
        {{- end }}
      containers:
        - name: larder
          {{- $repository := required "image.repository is empty; set it to the image in your registry, such as registry.example.com/larder" .Values.image.repository }}
          image: {{ printf "%s:%s" $repository (.Values.image.tag | default .Chart.AppVersion) | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          # The image's entry point is for replacing Redis's image.
          command: [/larder]
          ports:
            - {name: redis, containerPort: 6379}
            - {name: gateway, containerPort: 6380}
            - {name: cluster, containerPort: 16379}
            - {name: metrics, containerPort: 9121}
          env:
            - name: LARDER_NODE_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - name: LARDER_CLUSTER_ANNOUNCE_IP
              valueFrom:
                fieldRef: {fieldPath: status.podIP}
            - name: LARDER_CLUSTER_ZONE
              valueFrom:
                fieldRef: {fieldPath: {{ quote .Values.zoneFrom }}}
            - name: LARDER_CLUSTER_BOOTSTRAP_EXPECT
              valueFrom:
                configMapKeyRef: {name: {{ $name }}, key: cluster-bootstrap-expect}
            {{- include "larder.environment" . | trim | nindent 12 }}
          resources:
            {{- toYaml .Values.resources | nindent 12 }}
          startupProbe:
            httpGet: {path: /healthz, port: metrics, scheme: {{ $scheme }}}
            periodSeconds: 1
            timeoutSeconds: 2
            failureThreshold: 120
          # This probe ignores the state of the cluster, because a restart does not bring a quorum back.
          livenessProbe:
            httpGet: {path: /healthz, port: metrics, scheme: {{ $scheme }}}
            periodSeconds: 1
            timeoutSeconds: 1
            failureThreshold: {{ .Values.restartFrozenAfter }}
            # A frozen process cannot drain.
            terminationGracePeriodSeconds: 1
          # A new pod is ready when it has its share of the keys. An update replaces the next pod only then.
          readinessProbe:
            httpGet: {path: /readyz, port: metrics, scheme: {{ $scheme }}}
            periodSeconds: 1
            timeoutSeconds: 1
            # During an election no pod may be ready, and that must not empty the Services.
            failureThreshold: 3
          lifecycle:
            # The pod leaves the Services while it still serves, so that no new client finds a closed port.
            preStop:
              sleep: {seconds: {{ $preStopSeconds }}}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          {{- $secrets := dict "auth" (include "larder.authSecret" .) "users" (include "larder.usersSecret" .) "tls" .Values.tls.existingSecret }}
          volumeMounts:
            {{- if .Values.persistence.enabled }}
            - {name: data, mountPath: /data}
            {{- end }}
            {{- range $volume, $secret := $secrets }}
            {{- if $secret }}
            - {name: {{ $volume }}, mountPath: /secrets/{{ $volume }}, readOnly: true}
            {{- end }}
            {{- end }}
      volumes:
        {{- range $volume, $secret := $secrets }}
        {{- if $secret }}
        - name: {{ $volume }}
          secret:
            secretName: {{ quote $secret }}
            defaultMode: 288  # 0440
        {{- end }}
        {{- end }}
  {{- if .Values.persistence.enabled }}
  # Claims outlive their pods, so scaling to 0 keeps the keys. A pod that has drained never serves its old keys again.
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ quote .Values.persistence.size }}
  {{- end }}
