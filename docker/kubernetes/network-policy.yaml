# Admits only the nodes, labelled clients and Prometheus, each to its ports. Probes come from the machine, which policies
# always admit. The network plugin must support policies.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: larder
  labels:
    app.kubernetes.io/name: larder
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: larder
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: larder
      ports:
        - port: cluster
          protocol: TCP
        # `larder cluster status` in a pod asks the other nodes at this port.
        - port: redis
          protocol: TCP
    - from:
        - podSelector:
            matchLabels:
              larder-client: "true"
      ports:
        - port: redis
          protocol: TCP
        - port: gateway
          protocol: TCP
    - from:
        - namespaceSelector:
            matchLabels:
              kubernetes.io/metadata.name: monitoring
          podSelector:
            matchLabels:
              app.kubernetes.io/name: prometheus
      ports:
        - port: metrics
          protocol: TCP
