#!/usr/bin/env bash
# Kills the leader of a topic while a producer is connected to it, and prints the topic's records.
# It runs as the command of `ottla dev --faults --brokers 3`, where a killed broker stays down.
set -euo pipefail

leader() {
    "$OTTLA" topic describe numbers -o csv | sed -n 2p | cut -d , -f 3
}

"$OTTLA" topic create numbers -p 1 --replication-factor 3 >&2
{
    seq 1000
    "$OTTLA" consume numbers -n 1000 >/dev/null
    killed="$(leader)"
    "$OTTLA" faults kill "$killed" >&2
    seq 1001 2000
    "$OTTLA" consume numbers -n 2000 >/dev/null
    [ "$(leader)" != "$killed" ]
} | "$OTTLA" produce numbers >&2
"$OTTLA" consume numbers --exit-at-end
