# A self-signed certificate with CA:TRUE is accepted if it is the ca_file. The TLS guides of Prometheus tell people to
# make such a one.
. "$(dirname "$0")/../lib.sh"

openssl req -x509 -newkey rsa:2048 -nodes -days 2 -keyout "$T/exporter.key" -out "$T/exporter.crt" \
    -subj "/O=Example/CN=localhost" -addext "subjectAltName = DNS:localhost" 2>/dev/null

serve tls "$T/exporter.crt" "$T/exporter.key"
sed "s#CERT#$T/exporter.crt#; s/PORT/$E/" config.yml >"$T/config.yml"
start "$T/config.yml"; sleep 9
curl -s $URL/api/v1/targets | python3 -c 'import json,sys; [print(t["health"], t["lastError"]) for t in json.load(sys.stdin)["data"]["activeTargets"]]'
ask 'up{job="node"}' | tee "$T/out"; echo
grep -q '"value":\[[0-9.]*,"1"\]' "$T/out"
