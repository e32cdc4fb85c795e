# shellcheck shell=bash
# Translates the variables of set-ups that were written for ZooKeeper, mostly for Wurstmeister's
# image.

zookeeper_era_settings() {
    if is_set zookeeper.connect &&
        ! is_set controller.quorum.voters controller.quorum.bootstrap.servers; then
        warn "ZooKeeper is not used, so this broker is a cluster by itself;" \
            "several brokers need KAFKA_CONTROLLER_QUORUM_VOTERS"
    fi
    # This value asked ZooKeeper for an id.
    [ "${KAFKA_BROKER_ID:-}" != -1 ] || unset KAFKA_BROKER_ID
    if [ -n "${KAFKA_ADVERTISED_HOST_NAME:-}" ] && ! is_set listeners advertised.listeners; then
        local port=9092
        # Kubernetes sets this variable to a URL if a service is named kafka.
        [[ ! "${KAFKA_PORT:-}" =~ ^[0-9]+$ ]] || port="$KAFKA_PORT"
        default listeners "PLAINTEXT://:$port"
        default advertised.listeners \
            "PLAINTEXT://$KAFKA_ADVERTISED_HOST_NAME:${KAFKA_ADVERTISED_PORT:-$port}"
        unset KAFKA_ADVERTISED_HOST_NAME KAFKA_ADVERTISED_PORT KAFKA_PORT
    fi
}

# Turns KAFKA_CREATE_TOPICS into a file of topics. Only a new broker gets the file, because applying
# it again would undo later changes to the topics.
initial_topics() {
    [ -n "${KAFKA_CREATE_TOPICS:-}" ] && ! is_set ottla.topics.file || return 0
    local list="${KAFKA_CREATE_TOPICS//"${KAFKA_CREATE_TOPICS_SEPARATOR:-,}"/$'\n'}"
    local entry topics='' path form='^([A-Za-z0-9._-]+):([0-9]+):([0-9]+)(:([a-z,]+))?$'
    unset KAFKA_CREATE_TOPICS KAFKA_CREATE_TOPICS_SEPARATOR
    is_new || return 0
    while read -r entry; do
        if [[ "$entry" =~ $form ]]; then
            set -- "${BASH_REMATCH[@]:1}"
            topics+="{name: '$1', partitions: $2, replication_factor: $3"
            [ -z "$5" ] || topics+=", config: {cleanup.policy: '$5'}"
            topics+='},'
        elif [ -n "$entry" ]; then
            warn "KAFKA_CREATE_TOPICS: '$entry' is not NAME:PARTITIONS:REPLICAS, and is skipped"
        fi
    done <<< "$list"
    [ -n "$topics" ] || return 0
    if path="$(mktemp)"; then
        echo "topics: [$topics]" > "$path"
        default ottla.topics.file "$path"
    else
        warn "KAFKA_CREATE_TOPICS is skipped, because /tmp is not writable"
    fi
}
