{{- if not .Values.auth.existingSecret }}
{{- $kept := (lookup "v1" "Secret" .Release.Namespace (include "larder.name" .)).data | default dict }}
{{- /* A node takes 64 hex digits as its key, without a slow derivation. */}}
{{- $clusterSecret := get $kept "cluster-secret" | default (randBytes 32 | sha256sum | b64enc) }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "larder.name" . }}
  {{- include "larder.metadata" . | nindent 2 }}
data:
  requirepass: {{ get $kept "requirepass" | default (randAlphaNum 32 | b64enc) | quote }}
  cluster-secret: {{ quote $clusterSecret }}
  cluster-secret-accepted: {{ get $kept "cluster-secret-accepted" | default $clusterSecret | quote }}
{{- end }}
{{- if .Values.users.acl }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "larder.usersSecret" . }}
  {{- include "larder.metadata" . | nindent 2 }}
data:
  users.acl: {{ join "\n" .Values.users.acl | printf "%s\n" | b64enc | quote }}
{{- end }}
