# With `honor_labels: true` an exposed label stays, even an empty one. /federate writes instance="" so that an
# aggregated series does not get the address of the server.
. "$(dirname "$0")/../lib.sh"

serve file page.txt
sed "s/PORT/$E/" config.yml >"$T/config.yml"
start "$T/config.yml"; sleep 8
ask shop:orders:rate5m | tee "$T/out"; echo
grep -qF '"metric":{"__name__":"shop:orders:rate5m","job":"shop"}' "$T/out"
