# Queries are accepted as multipart/form-data, which `curl -F` and several HTTP libraries send.
. "$(dirname "$0")/../lib.sh"

echo "global: {}" >"$T/config.yml"
start "$T/config.yml"
now=$(date +%s)
curl -s $URL/api/v1/query -F 'query=vector(2)' | tee "$T/out"; echo
curl -s $URL/api/v1/query_range -F 'query=vector(3)' -F start=$now -F end=$now -F step=1 | tee -a "$T/out"; echo
grep -q '"2"' "$T/out" && grep -q '"3"' "$T/out"
