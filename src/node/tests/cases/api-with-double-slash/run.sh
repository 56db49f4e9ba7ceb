# A path with two slashes is answered, as by Prometheus. Tools make such paths from an address that ends in a slash.
. "$(dirname "$0")/../lib.sh"

start config.yml
curl -s -L -w '\n%{http_code}\n' "$URL//api/v1/query?query=vector(7)" | tee "$T/out"
grep -q ',"7"\]' "$T/out"
