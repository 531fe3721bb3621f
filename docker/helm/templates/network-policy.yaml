{{- if .Values.networkPolicy.enabled -}}
# Admits the nodes, the clients and Prometheus, each to its ports. Probes come from the machine, which is always admitted.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "larder.name" . }}
  {{- include "larder.metadata" . | nindent 2 }}
spec:
  podSelector:
    matchLabels:
      {{- include "larder.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels:
              {{- include "larder.selector" . | nindent 14 }}
      # `larder cluster wait` in a pod asks the other nodes at the port for clients.
      ports: [{port: cluster}, {port: redis}]
    {{- /* A rule with an empty `from` would admit all peers. */}}
    {{- with .Values.networkPolicy.clients }}
    - from:
        {{- toYaml . | nindent 8 }}
      ports: [{port: redis}, {port: gateway}]
    {{- end }}
    {{- with .Values.networkPolicy.metrics }}
    - from:
        {{- toYaml . | nindent 8 }}
      ports: [{port: metrics}]
    {{- end }}
{{- end }}
