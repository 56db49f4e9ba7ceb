# `"targets": null` is a group without targets, and the other groups of the file are scraped. Programs in Go write an
# empty list that way.
. "$(dirname "$0")/../lib.sh"

for f in config.yml targets.json; do sed "s/PORT/$W/" $f >"$T/$f"; done
start "$T/config.yml"; sleep 8
grep -m1 -i 'targets.json' "$T/log"
ask up | tee "$T/out"; echo
grep -qF '"team":"shop"' "$T/out"
