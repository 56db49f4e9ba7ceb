# A histogram that comes only in native form is stored only in that form. Where native histograms are off, it becomes
# a classic one with the bucket +Inf. series.txt lists the series.
. "$(dirname "$0")/../lib.sh"

serve native-histogram
sed "s/PORT/$E/" config.yml >"$T/config.yml"
start "$T/config.yml"; sleep 8
curl -s $URL/api/v1/series --data-urlencode 'match[]={__name__=~"latency.*"}' | python3 -c '
import json, sys
for s in json.load(sys.stdin)["data"]: print(s["job"], s["__name__"], *[s["le"]] if "le" in s else [])' | sort | tee "$T/out"
echo 'expected (<) and found (>):'; diff series.txt "$T/out"
