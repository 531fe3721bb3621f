# Evictions take one pod at a time, so that each gives its keys to the others before the next one stops.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "larder.name" . }}
  {{- include "larder.metadata" . | nindent 2 }}
spec:
  maxUnavailable: 1
  # A pod that is not ready has no keys yet, or gives them to the others when it stops.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      {{- include "larder.selector" . | nindent 6 }}
