{{- $name := include "larder.name" . }}
{{- $metadata := merge (include "larder.metadata" . | fromYaml) (dict "name" $name "labels" .Values.monitoring.labels) }}
{{- if .Values.monitoring.podMonitor }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  {{- toYaml $metadata | nindent 2 }}
spec:
  selector:
    matchLabels:
      {{- include "larder.selector" . | nindent 6 }}
  podMetricsEndpoints:
    - port: metrics
      interval: 15s
      scheme: {{ include "larder.metricsScheme" . }}
      {{- if eq (include "larder.metricsScheme" .) "https" }}
      {{- $secret := quote .Values.tls.existingSecret }}
      tlsConfig:
        serverName: {{ $name }}.{{ .Release.Namespace }}.svc
        ca:
          secret: {name: {{ $secret }}, key: {{ quote .Values.tls.caKey }}}
        {{- if .Values.tls.clientCertificates }}
        cert:
          secret: {name: {{ $secret }}, key: tls.crt}
        keySecret: {name: {{ $secret }}, key: tls.key}
        {{- end }}
      {{- end }}
      relabelings:
        # The alerts and the dashboard expect one job for each cluster, with a name that begins with "larder".
        - {action: replace, targetLabel: job, replacement: larder/{{ .Release.Namespace }}/{{ $name }}}
        # A pod keeps its name when it is replaced, but not its address.
        - {action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
{{- end }}
{{- if .Values.monitoring.alerts }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  {{- toYaml $metadata | nindent 2 }}
spec:
  groups:
    {{- /* The folder is a link to docker/prometheus/rules. */}}
    {{- range $file, $_ := .Files.Glob "rules/*.yml" }}
    {{- ($.Files.Get $file | fromYaml).groups | toYaml | nindent 4 }}
    {{- else }}
    {{- fail "monitoring.alerts: the chart's folder `rules` is empty; copy docker/prometheus/rules there" }}
    {{- end }}
{{- end }}
