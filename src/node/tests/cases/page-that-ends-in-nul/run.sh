# A page ends at a NUL byte, as for Prometheus. Firmware written in C sends the byte that ends its buffer.
. "$(dirname "$0")/../lib.sh"

printf 'temperature 21\nhumidity 40\n\0' >"$T/page.txt"
serve file "$T/page.txt"
sed "s/PORT/$E/" config.yml >"$T/config.yml"
start "$T/config.yml"; sleep 8
curl -s $URL/api/v1/targets | python3 -c 'import json,sys; [print(t["health"], t["lastError"]) for t in json.load(sys.stdin)["data"]["activeTargets"]]'
ask humidity | tee "$T/out"; echo
grep -q ',"40"\]' "$T/out"
