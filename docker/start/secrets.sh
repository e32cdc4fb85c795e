# shellcheck shell=bash
# In Kafka's image, the paths of key stores and password files are relative to its secrets folder.

read_secrets() {
    local secrets="${OTTLA_SECRETS:-/etc/kafka/secrets}" store secret name location password text
    for store in KAFKA_SSL_KEYSTORE KAFKA_SSL_TRUSTSTORE; do
        name="${store}_FILENAME" location="${store}_LOCATION"
        if [ -n "${!name:-}" ] && [ -z "${!location:-}" ]; then
            export "$location=$secrets/${!name}"
        fi
        unset "$name"
    done
    for secret in KAFKA_SSL_KEYSTORE KAFKA_SSL_KEY KAFKA_SSL_TRUSTSTORE; do
        name="${secret}_CREDENTIALS" password="${secret}_PASSWORD"
        if [ -n "${!name:-}" ] && [ -z "${!password:-}" ]; then
            # Not fatal: a broker without TLS needs no password, and a broker with TLS reports what
            # is missing.
            if text="$(tr -d '\r' < "$secrets/${!name}")"; then
                export "$password=$text"
            else
                echo "$name names $secrets/${!name}, which cannot be read" >&2
            fi
        fi
        unset "$name"
    done
}
