# An annotation without a value is the empty text, as for promtool. Templates of rule files leave such values.
. "$(dirname "$0")/../lib.sh"

"$KOIOS" test rules test.yml
