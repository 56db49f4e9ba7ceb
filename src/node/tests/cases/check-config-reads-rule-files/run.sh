# As with promtool, the check of a configuration fails and names the rule file in which an expression lacks a bracket.
. "$(dirname "$0")/../lib.sh"

"$KOIOS" check config good.yml >"$T/good" 2>&1 || { cat "$T/good"; exit 1; }
"$KOIOS" check config config.yml 2>&1 | tee "$T/out"; status=${PIPESTATUS[0]}; echo "exit status $status"
[ "$status" != 0 ] && grep -q 'rules.yml' "$T/out"
