# The error for a field of Prometheus 2 names the field that replaces it, and not one with a similar spelling.
. "$(dirname "$0")/../lib.sh"

"$KOIOS" check config config.yml 2>&1 | tee "$T/out"
grep -q always_scrape_classic_histograms "$T/out"
