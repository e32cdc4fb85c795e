# shellcheck shell=bash
# Translates the variables and mounted files of Bitnami's image into broker keys.

# The variables of that image that are not broker keys, without KAFKA_.
declare -A bitnami=()
# The security protocol of each listener, and the listeners' names in their order.
declare -A protocols=()
listener_names=()

is_bitnami() {
    local signs=("${!KAFKA_CFG_@}" "${!KAFKA_TLS_@}" "${!KAFKA_CLIENT_USERS@}"
        "${!KAFKA_CLIENT_PASSWORDS@}" "${!KAFKA_BROKER_USER@}" "${!KAFKA_CERTIFICATE_PASSWORD@}"
        "${!KAFKA_ENABLE_KRAFT@}" "${!KAFKA_KRAFT_CLUSTER_ID@}" "${!ALLOW_PLAINTEXT_LISTENER@}")
    [ "${#signs[@]}" -gt 0 ] || [ -n "$(bitnami_file server.properties)$(bitnami_file certs)" ]
}

# bitnami_file NAME: prints the path of a mounted configuration file, if there is one.
bitnami_file() {
    local folder
    for folder in "${root?}"{,/opt}/bitnami/kafka/config; do
        # If the folder cannot be searched, the start fails when the file is read.
        if [[ -e "$folder/$1" || (-d "$folder" && ! -x "$folder") ]]; then
            echo "$folder/$1"
            return
        fi
    done
}

bitnami_files() {
    local mounted folder="$root/bitnami/kafka/config"
    mounted="$(bitnami_file server.properties)"
    if [[ -n "$mounted" && ! -e "$file" ]]; then
        [ -r "$mounted" ] || refuse "user $EUID cannot read $mounted"
        file="$mounted"
    elif [[ -n "$mounted" && ! "$mounted" -ef "$file" ]]; then
        warn "$mounted is ignored, because $file exists"
    fi
    # Settings may refer to a mounted file by its path under /opt.
    if [[ -d "$folder" && -w "$root/opt/bitnami/kafka/config" ]]; then
        cp -rsn "$folder/." "$root/opt/bitnami/kafka/config" ||
            warn "not all files of $folder are available in /opt/bitnami/kafka/config"
    fi
}

# Moves the variables into the array, so that the broker does not report them as unknown keys.
bitnami_variables() {
    local name path
    for name in KAFKA_{INTER_BROKER,CONTROLLER,BROKER}_{USER,PASSWORD} \
        KAFKA_CLIENT_{USERS,PASSWORDS,LISTENER_NAME} KAFKA_CERTIFICATE_PASSWORD \
        KAFKA_TLS_{TYPE,CLIENT_AUTH,TRUSTSTORE_FILE} KAFKA_{KRAFT_,}CLUSTER_ID \
        KAFKA_{ENABLE_KRAFT,INITIAL_CONTROLLERS,CFG_SASL_ENABLED_MECHANISMS}; do
        path="${name}_FILE"
        if [ -n "${!path:-}" ]; then
            [[ -f "${!path}" && -r "${!path}" ]] ||
                refuse "$path names ${!path}, which cannot be read"
            export "$name=$(< "${!path}")"
        fi
        bitnami["${name#KAFKA_}"]="${!name:-}"
        unset "$path"
        [[ "$name" == KAFKA_CFG_* ]] || unset "$name"
    done
}

# Earlier versions of this image ignored KAFKA_CFG_*, and so created their data as node 1.
keep_node_id() {
    local id="${KAFKA_CFG_NODE_ID:-${KAFKA_CFG_BROKER_ID:-1}}"
    local voters="${KAFKA_CFG_CONTROLLER_QUORUM_VOTERS:-$id@}"
    if [[ "$id" != 1 && "$voters" == "$id@"* && "$voters" != *,* ]] &&
        grep -qsx node.id=1 "${KAFKA_LOG_DIRS:-}/meta.properties"; then
        warn "the data in $KAFKA_LOG_DIRS belongs to node 1, so the broker keeps that id"
        unset KAFKA_CFG_{NODE_ID,BROKER_ID,CONTROLLER_QUORUM_VOTERS}
    fi
}

# rename FROM TO: a variable that is already set keeps its value.
rename() {
    [ -v "$1" ] || return 0
    if [ -z "${!2:-}" ]; then
        export "$2=${!1}"
    elif [ "${!1}" != "${!2}" ]; then
        warn "$1 is ignored, because $2 has another value"
    fi
    unset "$1"
}

bitnami_keys() {
    local name target
    rename KAFKA_LOGS_DIRS KAFKA_LOG_DIRS
    rename KAFKA_SEGMENT_BYTES KAFKA_LOG_SEGMENT_BYTES
    rename KAFKA_MAX_MESSAGE_BYTES KAFKA_MESSAGE_MAX_BYTES
    for name in "${!KAFKA_CFG_@}"; do
        # The underscores in these names do not stand for dots.
        target="${name//SASL_SSL/SASL__SSL}"
        target="${target//SASL_PLAINTEXT/SASL__PLAINTEXT}"
        target="${target//SCRAM_SHA_/SCRAM___SHA___}"
        rename "$name" "KAFKA_${target#KAFKA_CFG_}"
    done
}

# Without listeners, that image binds port 9092 whatever port it advertises, and by default it
# advertises the container's host name.
bitnami_default_listeners() {
    local advertised="${KAFKA_CFG_ADVERTISED_LISTENERS:-PLAINTEXT://}"
    if [[ -z "${KAFKA_CFG_LISTENERS:-}" && "$advertised" =~ ^PLAINTEXT://[^,]*$ ]] &&
        ! is_set listeners advertised.listeners advertised.host.name; then
        KAFKA_CFG_LISTENERS=PLAINTEXT://:9092
        if [[ -n "${KAFKA_CFG_CONTROLLER_QUORUM_VOTERS:-}" &&
            "${KAFKA_CFG_PROCESS_ROLES:-}" != broker ]]; then
            KAFKA_CFG_LISTENERS+=,CONTROLLER://:9093
        fi
    fi
}

read_listeners() {
    local entries entry name map listeners
    map="$(setting listener.security.protocol.map)"
    map=",${map//[[:space:]]/}"
    listeners="$(setting listeners)"
    listeners="${listeners:-$(setting advertised.listeners)}"
    IFS=, read -ra entries <<< "${listeners//[[:space:]]/}"
    for entry in "${entries[@]}"; do
        [[ "${entry^^}" =~ ^([A-Z0-9_.-]+): ]] || continue
        listener_names+=("${BASH_REMATCH[1]}")
    done
    [[ " ${listener_names[*]} " != *' CONTROLLER '* ]] ||
        default controller.listener.names CONTROLLER
    # A broker logs in to the controllers' listener without binding it.
    IFS=', ' read -ra entries <<< "$(setting controller.listener.names)"
    for name in "${listener_names[@]}" "${entries[@]^^}"; do
        protocols["$name"]="$name"
        [[ ! "${map^^}" =~ ,"$name":([A-Z_]+) ]] || protocols["$name"]="${BASH_REMATCH[1]}"
    done
}

bitnami_settings() {
    local client_auth=required allowed="${ALLOW_PLAINTEXT_LISTENER:-yes}"
    bitnami_files
    # TLS that is configured in Kafka's own way keeps Kafka's default.
    if is_set ssl.keystore.{location,key} ||
        [[ "${!KAFKA_LISTENER_NAME_*}" == *_SSL_KEYSTORE_* ]]; then
        client_auth=
    fi
    bitnami_variables
    keep_node_id
    bitnami_default_listeners
    bitnami_keys
    read_listeners
    if [[ ! "${allowed,,}" =~ ^(yes|true|1)$ && ! "${protocols[*]}" =~ SSL|SASL ]]; then
        refuse "ALLOW_PLAINTEXT_LISTENER is $allowed, but no listener uses TLS or SASL"
    fi
    bitnami_tls "$client_auth"
    bitnami_sasl
}

# As in that image, existing data keeps its cluster id and its SCRAM users.
bitnami_first_start() {
    if ! is_new; then
        [ "${#format_arguments[@]}" = 0 ] ||
            warn "SCRAM keeps the stored users and passwords, even if KAFKA_CLIENT_USERS or" \
                "KAFKA_CLIENT_PASSWORDS has changed; change them with 'ottla user', or set" \
                "KAFKA_CFG_SASL_ENABLED_MECHANISMS=PLAIN"
        return 0
    fi
    local script
    [ -n "${CLUSTER_ID:-}" ] ||
        default ottla.cluster.id "${bitnami[KRAFT_CLUSTER_ID]:-${bitnami[CLUSTER_ID]}}"
    [ -z "${bitnami[INITIAL_CONTROLLERS]}" ] ||
        format_arguments+=(--initial-controllers "${bitnami[INITIAL_CONTROLLERS]}")
    for script in "$root"/docker-entrypoint-initdb.d/*.sh; do
        [ ! -f "$script" ] || bash "$script" || refuse "$script has failed"
    done
}
