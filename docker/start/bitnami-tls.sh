# shellcheck shell=bash
# Configures TLS from the `certs` folder and the KAFKA_TLS_* variables of Bitnami's image. The
# broker refuses a TLS listener that is left without a key.

declare -A bitnami protocols

bitnami_key_store() {
    local type="$1" password="${bitnami[CERTIFICATE_PASSWORD]}" store key
    store="$(bitnami_file "certs/kafka.keystore.$type")"
    default ssl.key.password "$password"
    [ "$type" = pem ] || default ssl.keystore.password "$password"
    if [ -z "$store" ] || is_set ssl.keystore.{location,key}; then
        return
    elif [ "$type" = jks ]; then
        default ssl.keystore.location "$store"
        return
    fi
    key="$(bitnami_file certs/kafka.keystore.key)"
    [[ -r "$store" && -r "$key" ]] || refuse "user $EUID cannot read $store and ${store%pem}key"
    default ssl.keystore.type PEM
    default ssl.keystore.certificate.chain "$(< "$store")"
    default ssl.keystore.key "$(< "$key")"
}

bitnami_trust_store() {
    local type="$1" store="${bitnami[TLS_TRUSTSTORE_FILE]}"
    ! is_set ssl.truststore.certificates || return 0
    default ssl.truststore.location "${store:-$(bitnami_file "certs/kafka.truststore.$type")}"
    if [ "$type" = pem ]; then
        default ssl.truststore.type PEM
    elif is_set ssl.truststore.location; then
        default ssl.truststore.password "${bitnami[CERTIFICATE_PASSWORD]}"
    fi
}

# bitnami_tls CLIENT_AUTH: the argument is the default of ssl.client.auth.
bitnami_tls() {
    local type="${bitnami[TLS_TYPE]:-JKS}" name
    if [[ "${protocols[*]}" != *SSL* ]]; then
        [ -z "${bitnami[TLS_TYPE]}${bitnami[TLS_CLIENT_AUTH]}${bitnami[CERTIFICATE_PASSWORD]}" ] ||
            warn "the TLS variables have no effect, because no listener uses TLS"
        return
    fi
    [[ "${type^^}" =~ ^(JKS|PEM)$ ]] || refuse "KAFKA_TLS_TYPE must be JKS or PEM"
    bitnami_key_store "${type,,}"
    bitnami_trust_store "${type,,}"
    [ -z "${bitnami[TLS_CLIENT_AUTH]}" ] ||
        export KAFKA_SSL_CLIENT_AUTH="${bitnami[TLS_CLIENT_AUTH]}"
    default ssl.client.auth "$1"
    for name in "${!KAFKA_TLS_@}"; do
        [[ -n "${!name}" && "$name" =~ ^KAFKA_TLS_(.+)_CLIENT_AUTH$ ]] || continue
        [[ -n "${protocols[${BASH_REMATCH[1]}]:-}" || "${!name}" == none ]] ||
            refuse "$name names no listener"
        variable_of "listener.name.${BASH_REMATCH[1]}.ssl.client.auth"
        export "$REPLY=${!name}"
        unset "$name"
    done
    # Without a trust store, any certificate of a public authority would identify a client.
    if [[ -n "$1" && " ${protocols[*]} " == *' SSL '* && "$(setting ssl.client.auth)" != none &&
        "${!KAFKA_LISTENER_NAME_*}" != *_SSL_TRUSTSTORE_* ]]; then
        is_set ssl.truststore.{location,certificates} ||
            refuse "TLS needs /bitnami/kafka/config/certs/kafka.truststore.${type,,}"
    fi
}
