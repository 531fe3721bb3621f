{{/* The name of the resources. The revisions of a StatefulSet add 11 characters to it, and a label has at most 63. */}}
{{- define "larder.name" -}}
{{- $name := contains "larder" .Release.Name | ternary .Release.Name (printf "%s-larder" .Release.Name) -}}
{{- .Values.fullnameOverride | default $name | trunc 52 | trimSuffix "-" -}}
{{- end -}}

{{/* The labels of pods and volumes. They have no version, so that a new chart alone replaces no pod. */}}
{{- define "larder.selector" -}}
app.kubernetes.io/name: larder
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end -}}

{{/* The namespace and the labels of a resource. */}}
{{- define "larder.metadata" -}}
namespace: {{ .Release.Namespace | quote }}
labels:
  {{- include "larder.selector" . | nindent 2 }}
  app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
  app.kubernetes.io/managed-by: {{ .Release.Service }}
  helm.sh/chart: {{ .Chart.Name }}-{{ .Chart.Version | replace "+" "_" }}
{{- end -}}

{{- define "larder.authSecret" -}}
{{- .Values.auth.existingSecret | default (include "larder.name" .) -}}
{{- end -}}

{{/* The name of the Secret with the ACL file; empty if there are no users. */}}
{{- define "larder.usersSecret" -}}
{{- if and .Values.users.acl .Values.users.existingSecret -}}
{{- fail "users.acl and users.existingSecret are both set; remove one of them" -}}
{{- else if .Values.users.acl -}}
{{- include "larder.name" . }}-users
{{- else -}}
{{- .Values.users.existingSecret -}}
{{- end -}}
{{- end -}}

{{/* The scheme of the port for metrics and probes. */}}
{{- define "larder.metricsScheme" -}}
{{- if and .Values.tls.existingSecret .Values.tls.metrics }}https{{ else }}http{{ end -}}
{{- end -}}

{{/* The parameters that the chart sets, as YAML. Those that are null are not set, and `config` cannot set them either. */}}
{{- define "larder.ownParameters" -}}
{{- $tls := .Values.tls.existingSecret -}}
bind: "* -::*"
metrics-bind: "* -::*"
port: {{ if $tls }}0{{ else }}6379{{ end }}
tls-port: {{ if $tls }}6379{{ end }}
gateway-port: 6380
cluster-port: 16379
metrics-port: 9121
cluster-seeds: {{ include "larder.name" . }}-nodes
dir: {{ if .Values.persistence.enabled }}/data{{ end }}
{{- /* Files follow a change of their Secret, so a rotation needs no restart. */}}
requirepass-file: /secrets/auth/requirepass
cluster-secret-file: /secrets/auth/cluster-secret
cluster-secret-accepted-file: /secrets/auth/cluster-secret-accepted
aclfile: {{ if include "larder.usersSecret" . }}/secrets/users/users.acl{{ end }}
prefix-rule: {{ with .Values.rules }}{{ join "\n" . | quote }}{{ end }}
{{- if $tls }}
tls-cluster: true
tls-cert-file: /secrets/tls/tls.crt
tls-key-file: /secrets/tls/tls.key
tls-ca-cert-file: /secrets/tls/{{ .Values.tls.caKey }}
tls-auth-clients: {{ .Values.tls.clientCertificates }}
tls-metrics: {{ .Values.tls.metrics }}
{{- end }}
{{- /* Secrets must not appear in the StatefulSet. */}}
requirepass:
cluster-secret:
cluster-secret-accepted:
user:
{{- /* The StatefulSet takes these from the pod and from the ConfigMap. */}}
node-name:
cluster-announce-ip:
cluster-zone:
cluster-bootstrap-expect:
{{- end -}}

{{/* The variables for the chart's parameters and for those of `config`. */}}
{{- define "larder.environment" -}}
{{- $parameters := include "larder.ownParameters" . | fromYaml -}}
{{- range $name, $value := .Values.config -}}
  {{- if hasKey $parameters $name -}}
    {{- fail (printf "config.%s: the chart sets this parameter; remove it, and see values.yaml for auth, users, tls, rules, persistence and zoneFrom" $name) -}}
  {{- end -}}
  {{- $_ := set $parameters $name $value -}}
{{- end -}}
{{- range $name, $value := $parameters -}}
{{- if not (kindIs "invalid" $value) }}
- name: LARDER_{{ $name | upper | replace "-" "_" }}
  {{- /* YAML reads `yes` as a boolean, and Helm would print a million as 1e+06. */}}
  {{- if kindIs "bool" $value }}
  value: {{ ternary "yes" "no" $value | quote }}
  {{- else if kindIs "float64" $value }}
  value: {{ int64 $value | quote }}
  {{- else }}
  value: {{ quote $value }}
  {{- end }}
{{- end -}}
{{- end -}}
{{- end -}}
