# The error of a scrape tells the user that the target speaks plain HTTP and `scheme: https` is wrong.
. "$(dirname "$0")/../lib.sh"

serve file page.txt
sed "s/PORT/$E/" config.yml >"$T/config.yml"
start "$T/config.yml"; sleep 8
curl -s $URL/api/v1/targets | python3 -c 'import json,sys; [print(t["lastError"]) for t in json.load(sys.stdin)["data"]["activeTargets"]]' | tee "$T/out"
sed 's/^Get "[^"]*": //' "$T/out" | grep -qiE 'plain|http |not.*tls|scheme'
