# The label __convert_classic_histograms_to_nhcb__ overrides the job's setting for one target, as in Prometheus 3.14.
. "$(dirname "$0")/../lib.sh"

serve file page.txt
sed "s/PORT/$E/" config.yml >"$T/config.yml"
start "$T/config.yml"; sleep 8
ask 'histogram_count(latency_seconds)' | tee "$T/out"; echo
grep -q ',"5"\]' "$T/out"
