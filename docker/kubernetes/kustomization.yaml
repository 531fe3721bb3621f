# A Larder cluster in Kubernetes 1.30 or newer:
#
#     kubectl apply -k docker/kubernetes
#
# Before: create the Secret as docker/README.md shows, and name your image below. To change the
# number of nodes, change `replicas` of the StatefulSet, here or by `kubectl scale`: nodes join and leave by themselves.
# LARDER_CLUSTER_BOOTSTRAP_EXPECT there stays as it is: it matters once, when the cluster is founded.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - services.yaml
  - statefulset.yaml
  - disruption-budget.yaml
  - network-policy.yaml
images:
  # newName: your registry's name for the image that docker/Dockerfile makes.
  - name: larder
    newTag: "1.0.0"
