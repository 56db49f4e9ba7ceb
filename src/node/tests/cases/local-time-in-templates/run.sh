# In Berlin the clocks went from 02:00 to 03:00 on 29 March 2026. The alert has noon of the day before as its value.
. "$(dirname "$0")/../lib.sh"

TZ=CET-1CEST,M3.5.0,M10.5.0/3 "$KOIOS" test rules test.yml
