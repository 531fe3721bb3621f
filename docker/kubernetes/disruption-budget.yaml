# Evictions (a node of Kubernetes is drained for an upgrade) take one pod at a time: each gives its keys to the others
# before the next one goes. Two pods that are killed together lose the slots that both of them have.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: larder
  labels:
    app.kubernetes.io/name: larder
spec:
  maxUnavailable: 1
  # A pod that is not ready has no keys yet, or migrates them to the other pods when it stops.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      app.kubernetes.io/name: larder
