# The one stable address. The gateway of any pod serves all keys, like a single Redis.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "larder.name" . }}
  {{- include "larder.metadata" . | nindent 2 }}
  {{- with .Values.service.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  # Celery loses a job if only some of a worker's connections fail.
  sessionAffinity: ClientIP
  selector:
    {{- include "larder.selector" . | nindent 4 }}
  ports:
    - {name: redis, port: 6379, targetPort: gateway}
---
# Clients with cluster support begin here, and then connect to the addresses of the pods.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "larder.name" . }}-cluster
  {{- include "larder.metadata" . | nindent 2 }}
spec:
  selector:
    {{- include "larder.selector" . | nindent 4 }}
  ports:
    - {name: redis, port: 6379, targetPort: redis}
---
# The nodes find each other by this name, before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "larder.name" . }}-nodes
  {{- include "larder.metadata" . | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "larder.selector" . | nindent 4 }}
  ports:
    - {name: cluster, port: 16379, targetPort: cluster}
    - {name: metrics, port: 9121, targetPort: metrics}
