# A configuration in UTF-16 with a byte order mark is valid, as for Prometheus. Windows PowerShell writes such files.
. "$(dirname "$0")/../lib.sh"

iconv -f UTF-8 -t UTF-16 config.yml >"$T/config.yml"
"$KOIOS" check config "$T/config.yml"
