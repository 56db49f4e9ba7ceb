# With `metric_name_validation_scheme: legacy`, targets are asked for names with underscores, as by Prometheus.
. "$(dirname "$0")/../lib.sh"

serve name-as-asked 2>"$T/asked"
sed "s/PORT/$E/" config.yml >"$T/config.yml"
start "$T/config.yml"; sleep 8
tail -n 1 "$T/asked"
curl -s $URL/api/v1/targets | python3 -c 'import json,sys; [print(t["health"], t["lastError"]) for t in json.load(sys.stdin)["data"]["activeTargets"]]'
ask http_requests_total | tee "$T/out"; echo
grep -q ',"5"\]' "$T/out"
