# A selector with an offset deletes nothing, as in Prometheus. If the offset were ignored, a user who wants to delete
# old samples would lose all.
. "$(dirname "$0")/../lib.sh"

sed "s/PORT/$W/" config.yml >"$T/config.yml"
start "$T/config.yml" --web.enable-admin-api; sleep 9
echo "before: $(ask 'count_over_time(up[1m])')"
curl -s -o /dev/null -w 'deleting "up offset 30d": %{http_code}\n' -X POST "$URL/api/v1/admin/tsdb/delete_series" --data-urlencode 'match[]=up offset 30d'
ask 'count_over_time(up[1m] offset 2s)' | tee "$T/out"; echo
grep -q '"value"' "$T/out"
