# The endpoints that scripts and health checks ask for answer as in Prometheus 3.14.
. "$(dirname "$0")/../lib.sh"

start config.yml; sleep 6; bad=0
get() { # get PATH CONDITION-IN-PYTHON: of the answer d
    printf '%s: ' "$1"; curl -s "$URL$1" >"$T/out"; head -c 150 "$T/out" | tr '\n' ' '
    python3 -c "import json,sys; d = json.load(open(sys.argv[1])); sys.exit(not ($2))" "$T/out" 2>/dev/null && echo ' ok' || { echo ' WRONG'; bad=1; }
}
get /api/v1/scrape_pools 'd["status"] == "success" and d["data"] == {"scrapePools": ["app", "node"]}'
get /api/v1/features 'd["status"] == "success" and d["data"]["promql"]["at_modifier"] is True and d["data"]["promql_functions"]["rate"] is True'
get /version 'd["version"] and "revision" in d'
code=$(curl -s -o /dev/null -w '%{http_code}' -X POST "$URL/-/quit"); echo "POST /-/quit: $code"; [ "$code" = 403 ] || bad=1
code=$(curl -s -o /dev/null -w '%{http_code}' "$URL/-/quit"); echo "GET /-/quit: $code"; [ "$code" = 405 ] || bad=1
exit $bad
