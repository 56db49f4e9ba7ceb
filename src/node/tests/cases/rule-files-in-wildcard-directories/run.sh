# Patterns for rule files may have wildcards in the names of directories: * in --rule-file, as in Thanos Ruler, and ?
# in rule_files, as in promtool.
. "$(dirname "$0")/../lib.sh"

start config.yml '--rule-file=rules/*/*.yml' || { cat "$T/log"; exit 1; }
for _ in $(seq 20); do groups=$(curl -s $URL/api/v1/rules | python3 -c 'import json,sys; print(*sorted(g["name"] for g in json.load(sys.stdin)["data"]["groups"]))'); [ -n "$groups" ] && break; sleep 0.3; done
echo "groups by --rule-file: '$groups'; lines about it in the log: $(grep -c 'rules/' "$T/log")"; curl -s $URL/cluster | head -n 1
"$KOIOS" check config with-pattern.yml; checked=$?
[ "$groups" = "db eu" ] && [ $checked = 0 ]
