# promtool writes a block into the data directory of a running node, as the documentation of Prometheus says. After a
# restart the node answers from it.
. "$(dirname "$0")/../lib.sh"

start config.yml || exit 2
now=$(date +%s)
sed "s/T1/$((now - 36000))/; s/T2/$((now - 35940))/" visits.om >"$T/visits.om"
promtool tsdb create-blocks-from openmetrics "$T/visits.om" "$T/data"
kill $NODE; wait $NODE 2>/dev/null
echo 'starting again:'; start config.yml; echo "ready: $?"; tail -n 2 "$T/log"
ask visits_total --data-urlencode time=$((now - 35930)) | tee "$T/out"; echo
grep -q ',"12"\]' "$T/out"
