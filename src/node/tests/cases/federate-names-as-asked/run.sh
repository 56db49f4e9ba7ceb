# /federate escapes names with dots in the way that the client asks for, as Prometheus 3 does. Otherwise a federated
# metric has another name than the scraped one.
. "$(dirname "$0")/../lib.sh"

serve dotted-name
cat >"$T/config.yml" <<C
global: {scrape_interval: 1s, scrape_timeout: 1s}
scrape_configs: [{job_name: shop, static_configs: [{targets: ['127.0.0.1:$E']}]}]
C
start "$T/config.yml"
for _ in $(seq 100); do ask '{"queue.size"}' | grep -q '"value"' && break; sleep 0.2; done
for how in dots values; do
    curl -sG $URL/federate -H "Accept: text/plain;version=1.0.0;escaping=$how" --data-urlencode 'match[]={"queue.size"}' | grep -v '^#'
done | tee "$T/out"
grep -q '^queue_dot_size{host_dot_name="a"' "$T/out" && grep -q '^U__queue_2e_size{U__host_2e_name="a"' "$T/out"
