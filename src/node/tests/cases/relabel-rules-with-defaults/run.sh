# A relabel rule may spell out fields that its action does not use, with their defaults. The /config page of
# Prometheus shows rules that way, and people copy them.
. "$(dirname "$0")/../lib.sh"

"$KOIOS" check config config.yml
