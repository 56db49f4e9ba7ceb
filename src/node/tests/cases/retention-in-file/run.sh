# The retention of the configuration file takes precedence over the flag, as in Prometheus 3.14.
. "$(dirname "$0")/../lib.sh"

start config.yml --storage.tsdb.retention.time=15d
curl -s $URL/api/v1/status/runtimeinfo | grep -o '"storageRetention":"[^"]*"' | tee "$T/out"
grep -qF '"1y"' "$T/out"
