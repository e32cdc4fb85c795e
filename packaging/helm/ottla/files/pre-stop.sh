# shellcheck shell=bash
# The preStop hook: waits until the cluster can spare this pod. The StatefulSet limits the time,
# and sets `address` to the pod's listener for brokers.
set -u
id="${POD_NAME##*-}"

# Prints the broker's configuration as properties. The last line of a key counts.
broker_properties() {
    local name key value
    cat "${OTTLA_CONFIG:-/mnt/shared/config/server.properties}"
    for name in "${!KAFKA_@}"; do
        key="${name#KAFKA_}" value="${!name//\\/\\\\}"
        key="${key//_/.}" value="${value//$'\n'/\\n}"
        key="${key//.../-}" value="${value//$'\r'/\\r}"
        key="${key//../_}"
        printf '%s=%s\n' "${key,,}" "$value"
    done
}
setting() {
    broker_properties | sed -n "s/^$1=//p" | tail -n 1
}
# The hook logs in as this broker does at the others, so it needs no credentials of its own.
client_properties() {
    local mechanism
    mechanism="$(setting sasl.mechanism.inter.broker.protocol)"
    broker_properties | grep -E '^(ssl\.|sasl\.|config\.providers)'
    broker_properties | sed -En "s/^listener\.name\.brokers\.(${mechanism,,}\.)?(ssl|sasl)/\2/p"
    setting listener.security.protocol.map |
        sed -E 's/.*BROKERS *: *([A-Z_]+).*/security.protocol=\1/I'
    [ -z "$mechanism" ] || echo "sasl.mechanism=$mechanism"
}
cluster() {
    ottla cluster "$@" -b "${address:?}" --timeout 5s --command-config <(client_properties) 2>&1
}

# No other pod can take over from the only voter.
if [[ "$id" = 0 && "$(setting controller.quorum.voters)" != *,* ]]; then
    exit 0
fi
reported=
while true; do
    answer="$(cluster can-stop "$id")"
    # Exit code 3 means that the broker has been decommissioned.
    case $? in 0 | 3) exit 0 ;; esac
    [ "$answer" = "$reported" ] || echo "$answer"
    reported="$answer"
    # A healthy cluster refuses because a topic has too few replicas, which waiting cannot change.
    if cluster health --ignore-copies >/dev/null; then
        exit 0
    fi
    sleep 1
done
