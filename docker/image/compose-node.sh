#!/bin/sh
# Starts a node of a Compose cluster. It generates the cluster's secret at the first start, and
# names the node after its container.
set -eu

secret=$LARDER_CLUSTER_SECRET_FILE
if [ ! -e "$secret" ]; then
    draft=$(mktemp "$secret.XXXXXX")
    head -c 32 /dev/urandom | base64 >"$draft"
    # The nodes start together. A link never replaces a file, so all get the first node's secret.
    ln "$draft" "$secret" 2>/dev/null || true
    rm "$draft"
fi

# The host name is the container's id, and only Docker's DNS knows its name. Without an answer,
# the node keeps its default name.
address=$(hostname -i | cut -d ' ' -f 1)
name=$(nslookup "$address" | sed -n 's/.*name = \([^.]\{1,63\}\)\..*/\1/p' | head -n 1)
export LARDER_NODE_NAME="${LARDER_NODE_NAME:-$name}"

exec /larder "$@"
