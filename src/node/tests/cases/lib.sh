# What each run.sh has at hand. KOIOS names the binary, and PORTS four free loopback ports: $W for HTTP, $G for gRPC,
# $C for the cluster and $E for a target. $T is a directory that is removed at the end.
set -u
cd "$(dirname "$0")" || exit
read -r W G C E <<<"$PORTS"
URL=http://127.0.0.1:$W
T=$(mktemp -d)
PIDS=()
export no_proxy='*' PYTHONDONTWRITEBYTECODE=1

cleanup() {
    for pid in "${PIDS[@]}"; do kill "$pid" 2>/dev/null; done
    wait 2>/dev/null
    rm -rf "$T"
}
trap cleanup EXIT

# start CONFIG [FLAGS]: starts a node on $T/data, with the process id $NODE. Fails unless it is ready within 20 s.
start() {
    "$KOIOS" --config.file="$1" --storage.path="$T/data" --web.listen-address="127.0.0.1:$W" \
        --grpc.listen-address="127.0.0.1:$G" --cluster.listen-address="127.0.0.1:$C" "${@:2}" >>"$T/log" 2>&1 &
    NODE=$!
    PIDS+=("$NODE")
    for _ in $(seq 100); do
        curl -sf "$URL/-/ready" >/dev/null && return 0
        kill -0 "$NODE" 2>/dev/null || return 1
        sleep 0.2
    done
    return 1
}

# serve NAME [ARGUMENTS]: starts a server of servers.py on port $E.
serve() {
    python3 ../servers.py "$E" "$@" &
    PIDS+=($!)
}

# ask QUERY [CURL ARGUMENTS]: an instant query.
ask() { curl -s "$URL/api/v1/query" --data-urlencode "query=$1" "${@:2}"; }

# push NAME: writes one sample of a metric, and prints the status.
push() { python3 ../../../../../cluster-tests/scripts/remote_write.py "$URL" "$1"; }
