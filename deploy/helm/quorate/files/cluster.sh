# Runs a node of a cluster. With the argument `leave`, prepares the end of its pod.
set -eu

start() {
  # This node has left the cluster, and other nodes have its keys. So it joins as a new one.
  if [ -e /data/left ]; then rm -rf /data/nodes.conf /data/appendonlydir /data/dump.rdb /data/sync-set.* /data/left; fi
  exec quorate server - <<END
cluster-enabled yes
cluster-join $NODES
cluster-shards $SHARDS
cluster-replicas $REPLICAS
cluster-secret "$(quoted "$CLUSTER_SECRET")"
cluster-balance yes
# A pod without a volume returns as another node, and the vote of the lost one would be missed.
cluster-vote $([ "$VOLUMES" = no ] && echo primary || echo always)
cluster-node-timeout 5000
cluster-announce-hostname $HOST
availability-zone "${ZONE:-$MACHINE}"
requirepass "$(quoted "$REDISCLI_AUTH")"
masterauth "$(quoted "$REDISCLI_AUTH")"
# The rest is for the buffers of clients and replicas.
maxmemory $((MEMORY_LIMIT / 4 * 3))
include /etc/quorate/server.conf
END
}

# Text between quotes needs a backslash before each quote and backslash.
quoted() { printf %s "$1" | sed 's/["\\]/\\&/g'; }

# Prints the number of pods that Kubernetes should run: 0 if the StatefulSet is gone, and nothing if there is no answer.
wanted() {
  account=/var/run/secrets/kubernetes.io/serviceaccount
  url=https://kubernetes.default.svc/apis/apps/v1/namespaces/$(cat $account/namespace)/statefulsets/${POD%-*}
  if set=$(curl --silent --fail --max-time 10 --cacert $account/ca.crt --oauth2-bearer "$(cat $account/token)" "$url"); then
    # The wanted number comes before that of the running pods.
    printf %s "$set" | grep -o '"replicas": *[0-9]*' | head -n 1 | tr -dc 0-9
  elif [ $? = 22 ]; then
    echo 0
  fi
}

leave() {
  if [ -e /etc/quorate/tls ]; then
    set -- --tls --cacert /etc/quorate/tls/ca.crt --cert /etc/quorate/tls/tls.crt --key /etc/quorate/tls/tls.key
  fi
  # A pod that ends does not know whether it will return.
  pods=$(wanted)
  if [ "$pods" = 0 ]; then
    # The whole cluster stops.
    return
  elif [ -n "$pods" ] && [ "${POD##*-}" -ge "$pods" ]; then
    # The pod will not return, so other nodes take its work.
    if quorate cluster leave "$@" --timeout 3500 127.0.0.1:6379; then
      touch /data/left
      return
    fi
    quorate cluster leave "$@" --cancel 127.0.0.1:6379 || true
  elif [ "$VOLUMES" = no ]; then
    # The next pod of this name is a new node. This one must not end before another node has all its keys.
    until quorate cluster leave "$@" --timeout 3 127.0.0.1:6379 || quorate handover "$@" --within 10 127.0.0.1:6379; do
      sleep 1
    done
    return
  fi
  quorate handover "$@" --within 30 127.0.0.1:6379
}

"${1:-start}"
