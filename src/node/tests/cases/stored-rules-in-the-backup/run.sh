# Rules that were stored through /config/v1/rules are back when a new node starts on nothing but the bucket.
. "$(dirname "$0")/../lib.sh"

mkdir "$T/bucket"; echo "{type: FILESYSTEM, config: {directory: $T/bucket}}" >"$T/bucket.yml"
flags=(--objstore.config-file="$T/bucket.yml" --web.enable-admin-api)
start config.yml "${flags[@]}" || exit 1
echo "stored: $(curl -s -o /dev/null -w '%{http_code}' --data-binary @group.yml $URL/config/v1/rules/team), written: $(push orders)"
curl -s $URL/config/v1/rules | grep -q NoOrders || exit 1
sleep 5
kill $NODE; wait $NODE; rm -r "$T/data" # the bucket is all that is left
start config.yml "${flags[@]}" || exit 1
for _ in {1..20}; do curl -s $URL/api/v1/rules | grep -q NoOrders && exit 0; sleep 1; done
echo "samples: $(ask 'count_over_time(orders[1h])'), rules: $(curl -s $URL/config/v1/rules)"
exit 1
