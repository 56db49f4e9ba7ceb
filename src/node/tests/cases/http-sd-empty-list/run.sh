# An empty list from HTTP discovery removes the targets at once, as in Prometheus. Only an error keeps them.
. "$(dirname "$0")/../lib.sh"

serve target-list $W 2>"$T/asked"
sed "s/PORT/$E/" config.yml >"$T/config.yml"
start "$T/config.yml"
targets() { curl -s $URL/api/v1/targets | python3 -c 'import json,sys; print(len(json.load(sys.stdin)["data"]["activeTargets"]))'; }
for _ in $(seq 16); do [ "$(targets)" = 1 ] && break; sleep 0.5; done
echo "first: $(targets) target"
for _ in $(seq 40); do grep -q empty "$T/asked" && break; sleep 0.5; done
sleep 7; cat "$T/asked"; echo "now: $(targets | tee "$T/out")"
grep -qx 0 "$T/out"
