# A client that takes protobuf gets native histograms from /federate.
. "$(dirname "$0")/../lib.sh"

serve native-histogram
sed "s/PORT/$E/; s/WEB/$W/" config.yml >"$T/config.yml"
start "$T/config.yml"; sleep 10
echo "here:  $(ask 'histogram_count(latency_seconds{job="app"})')"
printf 'above: '; ask 'histogram_count(latency_seconds{job="above"})' | tee "$T/out"; echo
grep -q ',"5"\]' "$T/out"
