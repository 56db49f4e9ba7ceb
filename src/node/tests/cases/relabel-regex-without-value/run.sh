# A regex without a value is the empty text and not the default, as in Prometheus. So only the target without a team
# is dropped.
. "$(dirname "$0")/../lib.sh"

sed "s/PORT/$W/" config.yml >"$T/config.yml"
start "$T/config.yml"; sleep 8
ask 'up' | tee "$T/out"; echo
grep -qF '"team":"shop"' "$T/out" && ! grep -qF '"instance":"localhost' "$T/out"
