# The name and secret of an OAuth 2 client are sent by HTTP Basic, which every server must accept.
. "$(dirname "$0")/../lib.sh"

serve oauth2
sed "s/PORT/$E/" config.yml >"$T/config.yml"
start "$T/config.yml"; sleep 8
curl -s $URL/api/v1/targets | python3 -c 'import json,sys; [print(t["health"], t["lastError"]) for t in json.load(sys.stdin)["data"]["activeTargets"]]'
ask temperature | tee "$T/out"; echo
grep -q ',"21"\]' "$T/out"
