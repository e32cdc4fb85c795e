# shellcheck shell=bash
# Configures SASL from the users and passwords of Bitnami's image. That image has a publicly known
# default password, which this one never uses.

declare -A bitnami protocols
declare -a listener_names
# The password of each client user.
declare -A clients=()

read_clients() {
    local users passwords at
    IFS=',; ' read -ra users <<< "${bitnami[BROKER_USER]:-${bitnami[CLIENT_USERS]}}"
    IFS=',; ' read -ra passwords <<< "${bitnami[BROKER_PASSWORD]:-${bitnami[CLIENT_PASSWORDS]}}"
    [[ "${#users[@]}" != 0 || "${#passwords[@]}" = 0 ]] || users=(user)
    [ "${#users[@]}" = "${#passwords[@]}" ] ||
        refuse "KAFKA_CLIENT_PASSWORDS must have one password for each of KAFKA_CLIENT_USERS"
    for at in "${!users[@]}"; do
        [[ -n "${users[at]}" && -n "${passwords[at]}" ]] ||
            refuse "KAFKA_CLIENT_USERS or KAFKA_CLIENT_PASSWORDS has an empty entry"
        clients["${users[at]}"]="${passwords[at]}"
    done
}

# jaas_option NAME VALUE
jaas_option() {
    set -- "${@//\\/\\\\}"
    printf ' "%s"="%s"' "${@//\"/\\\"}"
}

is_controller_listener() {
    local names
    names="$(setting controller.listener.names)"
    names="${names// /}"
    [[ ",${names^^}," == *",$1,"* ]]
}

# Prints the listener that the broker will choose for replication.
inter_broker_listener() {
    local name protocol first='' matching=''
    name="$(setting inter.broker.listener.name)"
    protocol="$(setting security.inter.broker.protocol)"
    if [[ -n "$name" || (-n "$protocol" && -n "${protocols[$protocol]:-}") ]]; then
        echo "${name:-$protocol}"
        return
    fi
    for name in "${listener_names[@]}"; do
        ! is_controller_listener "$name" || continue
        first="${first:-$name}"
        [ "${protocols[$name]}" != "${protocol:-PLAINTEXT}" ] || matching="${matching:-$name}"
    done
    echo "${matching:-$first}"
}

# node_login ROLE DEFAULT_USER: completes the user and the password with which nodes log in.
node_login() {
    local user="${bitnami[$1_USER]:-$2}"
    bitnami["$1_USER"]="$user"
    bitnami["$1_PASSWORD"]="${bitnami[$1_PASSWORD]:-${clients[$user]:-}}"
    if [ -z "${bitnami[$1_PASSWORD]}" ]; then
        ! has_peers || refuse "the nodes log in to each other: set KAFKA_$1_PASSWORD"
        bitnami["$1_PASSWORD"]="$(head -c 24 /dev/urandom | base64)"
    fi
}

# login_module LISTENER MECHANISM ROLE OWN_MECHANISM: ROLE is CLIENT, INTER_BROKER or CONTROLLER.
login_module() {
    local key="listener.name.${1,,}.${2,,}.sasl.jaas.config" role="$3" options='' own='' user
    local module=scram.ScramLoginModule
    if is_set "$key" ottla.sasl.jaas.file || [[ "${KAFKA_OPTS:-}" == *auth.login.config=* ]]; then
        return
    fi
    if [[ "$role" != CLIENT && "$2" == "$4" ]]; then
        [ "$role" = CONTROLLER ] && user=controller_user || user=user
        node_login "$role" "$user"
        own="${bitnami[${role}_USER]}"
        options+="$(jaas_option username "$own")"
        options+="$(jaas_option password "${bitnami[${role}_PASSWORD]}")"
    fi
    if [ "$2" = PLAIN ]; then
        module=plain.PlainLoginModule
        [ -z "$own" ] || options+="$(jaas_option "user_$own" "${bitnami[${role}_PASSWORD]}")"
        for user in "${!clients[@]}"; do
            [[ "$role" == CONTROLLER || "$user" == "$own" ]] ||
                options+="$(jaas_option "user_$user" "${clients[$user]}")"
        done
        [ -n "$options" ] ||
            refuse "listener $1 has no users: set KAFKA_CLIENT_USERS and KAFKA_CLIENT_PASSWORDS"
    fi
    default "$key" "org.apache.kafka.common.security.$module required$options;"
}

# sasl_listener LISTENER ROLE: also adds the listener's SCRAM mechanisms to the caller's `scram`.
sasl_listener() {
    local key="listener.name.${1,,}.sasl.enabled.mechanisms" enabled mechanisms mechanism own
    if [ "$2" = CONTROLLER ]; then
        own="$(setting sasl.mechanism.controller.protocol)"
        default "$key" "${own:-${bitnami[CONTROLLER_PASSWORD]:+PLAIN}}"
    else
        own="$(setting sasl.mechanism.inter.broker.protocol)"
    fi
    enabled="$(setting "$key")"
    IFS=', ' read -ra mechanisms <<< "${enabled:-$(setting sasl.enabled.mechanisms)}"
    own="${own:-${mechanisms[0]:-}}"
    for mechanism in "${mechanisms[@]^^}"; do
        [[ "$mechanism" =~ ^(PLAIN|SCRAM-SHA-256|SCRAM-SHA-512)$ ]] || continue
        login_module "$1" "$mechanism" "$2" "${own^^}"
        [[ "$mechanism" == PLAIN || "$2" == CONTROLLER ]] || scram["$mechanism"]=1
    done
}

bitnami_sasl() {
    local name between mechanism
    local -A scram=()
    if [[ "${protocols[*]}" != *SASL* ]]; then
        [ -z "${bitnami[CLIENT_USERS]}${bitnami[CLIENT_PASSWORDS]}${bitnami[BROKER_USER]}" ] ||
            warn "clients need no password, because no listener uses SASL"
        return
    fi
    read_clients
    [[ "${KAFKA_OPTS:-}" == *auth.login.config=* ]] ||
        default ottla.sasl.jaas.file "$(bitnami_file kafka_jaas.conf)"
    default sasl.enabled.mechanisms PLAIN,SCRAM-SHA-256,SCRAM-SHA-512
    [ "${#clients[@]}" -gt 0 ] ||
        warn "KAFKA_CLIENT_PASSWORDS is not set, and this image has no default user"
    between="$(inter_broker_listener)"
    for name in "${!protocols[@]}"; do
        if [[ "${protocols[$name]}" != SASL_* ]]; then
            continue
        elif is_controller_listener "$name"; then
            sasl_listener "$name" CONTROLLER
        elif [ "$name" = "${between^^}" ]; then
            sasl_listener "$name" INTER_BROKER
        else
            sasl_listener "$name" CLIENT
        fi
    done
    for mechanism in "${!scram[@]}"; do
        for name in "${!clients[@]}"; do
            format_arguments+=(-S "$mechanism=[name=$name,password=\"${clients[$name]}\"]")
        done
    done
}
