# A 200 without a body is a good scrape, whatever its content type says, as for Prometheus 3. Exporters of batch jobs
# have nothing to say until the first job has run.
. "$(dirname "$0")/../lib.sh"

serve empty
sed "s/PORT/$E/" config.yml >"$T/config.yml"
start "$T/config.yml"; sleep 8
curl -s $URL/api/v1/targets | python3 -c 'import json,sys; [print(t["scrapePool"], t["health"], t["lastError"]) for t in json.load(sys.stdin)["data"]["activeTargets"]]'
ask 'sum(up)' | tee "$T/out"; echo
grep -q ',"2"\]' "$T/out"
