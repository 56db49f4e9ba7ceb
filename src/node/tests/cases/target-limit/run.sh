# All targets of a job that exceeds its target_limit are down, and the other job is scraped.
. "$(dirname "$0")/../lib.sh"

serve file page.txt
sed "s/PORT/$E/g" config.yml >"$T/config.yml"
start "$T/config.yml"; sleep 9
curl -s $URL/api/v1/targets | python3 -c 'import json,sys; [print(t["scrapePool"], t["health"], t["lastError"]) for t in json.load(sys.stdin)["data"]["activeTargets"]]'
ask 'sum by (job) (up)' | tee "$T/out"; echo
grep -q '{"job":"few"},"value":\[[0-9.]*,"2"\]' "$T/out" && grep -q '{"job":"many"},"value":\[[0-9.]*,"0"\]' "$T/out"
