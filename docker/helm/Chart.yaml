apiVersion: v2
name: larder
description: A sharded, replicated cache that speaks the Redis protocol
type: application
# The chart is released with the server, and has its version.
version: 1.0.0
appVersion: "1.0.0"
# The suffix admits versions such as 1.30.4-gke.100.
kubeVersion: ">=1.30.0-0"
keywords: [cache, redis, valkey]
annotations:
  artifacthub.io/license: Apache-2.0
