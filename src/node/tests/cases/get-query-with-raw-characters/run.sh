# Characters that are not escaped in a URL are accepted, as by Prometheus. `curl -g` and Go's http.Get send them.
. "$(dirname "$0")/../lib.sh"

start config.yml
bad=0
try() { # try NAME URL WANT
    curl -s -g -w '\n%{http_code}' "$URL$2" >"$T/out"; printf '%s: ' "$1"; tr '\n' ' ' <"$T/out"; echo
    grep -qF "$3" "$T/out" || bad=1
}
try 'quotes ' '/api/v1/query?query=label_replace(vector(1),"job","node","","")' '"metric":{"job":"node"}'
try 'greater' '/api/v1/query?query=vector(3)>2' ',"3"]'
try 'less   ' '/api/v1/query?query=vector(3)<4' ',"3"]'
try 'letters' '/api/v1/query?query=label_replace(vector(1),`job`,`büro`,``,``)' 'büro'
try 'series ' '/api/v1/series?match[]={job="node"}' '"status":"success"'
try 'federate' '/federate?match[]={job="node"}' '200'
exit $bad
