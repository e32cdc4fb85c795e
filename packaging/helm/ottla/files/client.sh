# shellcheck shell=bash
# Runs `ottla` commands with the credentials that a broker uses at the other brokers. The chart puts
# this file before each of its scripts, and sets `address` to a listener for brokers.
set -u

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
client_properties() {
    local mechanism
    mechanism="$(setting sasl.mechanism.inter.broker.protocol)"
    broker_properties | grep -E '^(ssl\.|sasl\.|config\.providers)'
    broker_properties | sed -En "s/^listener\.name\.brokers\.(${mechanism,,}\.)?(ssl|sasl)/\2/p"
    setting listener.security.protocol.map |
        sed -E 's/.*BROKERS *: *([A-Z_]+).*/security.protocol=\1/I'
    [ -z "$mechanism" ] || echo "sasl.mechanism=$mechanism"
}
as_broker() {
    ottla -b "${address:?}" --command-config <(client_properties) "$@"
}
cluster() {
    as_broker cluster "$@" --timeout 5s 2>&1
}
