# A scrape is repeated on a new connection when a kept one turns out to be closed, as by Prometheus. Load balancers
# drop idle connections without telling.
. "$(dirname "$0")/../lib.sh"

serve one-answer
sed "s/PORT/$E/" config.yml >"$T/config.yml"
start "$T/config.yml"; sleep 12
ask 'up{job="app"}[10s]' | python3 -c 'import json,sys; r=json.load(sys.stdin)["data"]["result"]; print("up:", *[v for s in r for _,v in s["values"]])'
ask 'min_over_time(up{job="app"}[10s])' | tee "$T/out"; echo
grep -q ',"1"\]' "$T/out"
