# /metrics has all names of names.txt, which the dashboards and alerts for Prometheus use.
. "$(dirname "$0")/../lib.sh"

sed "s/PORT/$W/" config.yml >"$T/config.yml"
start "$T/config.yml"; sleep 8; ask 'vector(1)' >/dev/null
curl -s $URL/metrics | grep -v '^#' | sed 's/[{ ].*//' | sort -u >"$T/names"
comm -13 "$T/names" <(sort names.txt) | tee "$T/out" | sed 's/^/absent: /'
[ ! -s "$T/out" ]
