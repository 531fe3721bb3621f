# This parameter follows the number of pods. In the StatefulSet, it would replace all pods at each scaling.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "larder.name" . }}
  {{- include "larder.metadata" . | nindent 2 }}
data:
  # More than half of the pods create the cluster, so that a network partition cannot create two.
  {{- $pods := int .Values.replicas | default 3 }}
  cluster-bootstrap-expect: {{ div $pods 2 | add1 | max 3 | min $pods | quote }}
