# A node starts with the flags of the container image of Prometheus 2, and with those of a usual systemd unit.
. "$(dirname "$0")/../lib.sh"

bad=0
try() { # try NAME FLAGS...
    if start config.yml "${@:2}"; then echo "$1: ready"; else echo "$1: did not start"; tail -n 12 "$T/log" | grep -m1 -i error; bad=1; fi
    kill $NODE 2>/dev/null; wait $NODE 2>/dev/null; : >"$T/log"
}
try 'container' --web.console.libraries=/usr/share/prometheus/console_libraries --web.console.templates=/usr/share/prometheus/consoles
try 'systemd unit' --web.console.templates=/etc/prometheus/consoles --web.console.libraries=/etc/prometheus/console_libraries \
    --web.external-url=http://prometheus.example.org/ --web.max-connections=512 --web.read-timeout=5m \
    --storage.tsdb.retention.time=30d --storage.tsdb.wal-compression --web.enable-lifecycle --log.level=info
exit $bad
