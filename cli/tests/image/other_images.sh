#!/usr/bin/env bash
# Usage: other_images.sh CASE PORT PORT, in an empty folder that stands for the image's root.
set -Eeuo pipefail

run="$(dirname "$0")/../../../docker/run"
address="127.0.0.1:$2" controller="127.0.0.1:$3" broker=''
export OTTLA_IMAGE_ROOT="$PWD" TMPDIR="$PWD" KAFKA_OTTLA_HTTP_LISTENERS=''
trap '[ -z "$broker" ] || kill -KILL "$broker"' EXIT
trap 'fail "line $LINENO has failed"' ERR

fail() {
    cat log >&2
    echo "$*" >&2
    exit 1
}

# dry VARIABLE...: writes the broker's arguments and variables to the log, and starts no broker.
# MOUNTED is the folder that counts as a volume.
dry() {
    mkdir -p stubs
    cat > stubs/ottla <<STUB
#!/bin/sh
[ "\$1" = server ] || exec '$(command -v ottla)' "\$@"
printf '%s\n' "\$@"
env
STUB
    cat > stubs/mountpoint <<'STUB'
#!/bin/sh
[ "$2" = "$PWD/$MOUNTED" ]
STUB
    chmod +x stubs/*
    env "PATH=$PWD/stubs:$PATH" "$@" "$run" &> log
}

has() {
    grep -qxF "$1" log || fail "the line $1 is missing"
}

# refused MESSAGE VARIABLE...
refused() {
    ! dry "${@:2}" || fail "it starts with ${*:2}"
    grep -qF "$1" log || fail "the message lacks: $1"
}

eventually() {
    for _ in {1..600}; do
        ! "$@" || return 0
        kill -0 "$broker" || break
        sleep 0.1
    done
    fail "this never succeeds: $*"
}

start() {
    : > log
    env "$@" "$run" &> log &
    broker=$!
    eventually grep -q RUNNING log
}

stop() {
    kill "$broker"
    wait "$broker"
    broker=''
}

# connects PROPERTY...
connects() {
    printf '%s\n' "$@" > client.properties
    ottla kafka-topics --bootstrap-server "$address" --command-config client.properties --list
}

# logs_in MECHANISM USER PASSWORD
logs_in() {
    connects security.protocol=SASL_PLAINTEXT "sasl.mechanism=$1" "sasl.username=$2" \
        "sasl.password=${3//\\/\\\\}"
}

keys() {
    dry KAFKA_CFG_NUM_PARTITIONS=3 KAFKA_CFG_NODE_ID=4 KAFKA_NODE_ID=5 KAFKA_KRAFT_CLUSTER_ID=abc \
        KAFKA_CFG_LISTENER_NAME_SASL_SSL_SSL_CLIENT_AUTH=required \
        KAFKA_CFG_ADVERTISED_LISTENERS=PLAINTEXT://localhost:29092
    has KAFKA_NUM_PARTITIONS=3
    has KAFKA_NODE_ID=5
    has KAFKA_OTTLA_CLUSTER_ID=abc
    has KAFKA_LISTENER_NAME_SASL__SSL_SSL_CLIENT_AUTH=required
    has KAFKA_LISTENERS=PLAINTEXT://:9092
    ! grep ^KAFKA_CFG_ log || fail "the broker would report unknown keys"

    mkdir -p {.,opt}/bitnami/kafka/config docker-entrypoint-initdb.d
    echo listeners=SASL_PLAINTEXT://:9092 > bitnami/kafka/config/server.properties
    touch bitnami/kafka/config/kafka_jaas.conf
    echo 'echo initialized' > docker-entrypoint-initdb.d/first.sh
    dry
    has "$PWD/bitnami/kafka/config/server.properties"
    has "KAFKA_OTTLA_SASL_JAAS_FILE=$PWD/bitnami/kafka/config/kafka_jaas.conf"
    has initialized
    [ -f opt/bitnami/kafka/config/kafka_jaas.conf ]
    ! grep ^KAFKA_LISTENERS= log || fail "a default overrides the file"
}

directories() {
    mkdir -p bitnami/kafka/data var/lib/{kafka/data,ottla}
    dry KAFKA_CFG_NODE_ID=0
    has "KAFKA_LOG_DIRS=$PWD/var/lib/ottla"
    for volume in bitnami{,/kafka,/kafka/data}; do
        dry "MOUNTED=$volume"
        has "KAFKA_LOG_DIRS=$PWD/bitnami/kafka/data"
    done
    dry MOUNTED=var/lib/kafka
    has "KAFKA_LOG_DIRS=$PWD/var/lib/kafka/data"
    touch var/lib/kafka/data/meta.properties
    dry MOUNTED=bitnami
    has "KAFKA_LOG_DIRS=$PWD/var/lib/kafka/data"
    touch bitnami/kafka/data/meta.properties
    refused "several directories have data"
    touch var/lib/ottla/meta.properties
    dry MOUNTED=bitnami
    has "KAFKA_LOG_DIRS=$PWD/var/lib/ottla"
}

earlier_data() {
    start "KAFKA_LISTENERS=PLAINTEXT://$address"
    ottla -b "$address" topic create kept
    stop
    start "KAFKA_CFG_LISTENERS=PLAINTEXT://$address,CONTROLLER://$controller" \
        KAFKA_CFG_NODE_ID=0 "KAFKA_CFG_CONTROLLER_QUORUM_VOTERS=0@$controller" \
        KAFKA_KRAFT_CLUSTER_ID=another "KAFKA_CFG_LOG_DIRS=$PWD/elsewhere"
    [ "$(connects)" = kept ]
}

refusals() {
    local sasl=KAFKA_CFG_LISTENERS=SASL_PLAINTEXT://:9092
    refused "no listener uses TLS or SASL" ALLOW_PLAINTEXT_LISTENER=no
    refused "one password for each" "$sasl" KAFKA_CLIENT_USERS=a,b KAFKA_CLIENT_PASSWORDS=c
    refused "cannot be read" "$sasl" KAFKA_CLIENT_PASSWORDS_FILE=missing
    refused "has no users" "$sasl,PLAINTEXT://:9094"
    refused "set KAFKA_INTER_BROKER_PASSWORD" "$sasl" KAFKA_CFG_PROCESS_ROLES=broker
    refused kafka.truststore.jks KAFKA_CFG_LISTENERS=SSL://:9092
}

users() {
    local password='a"b\c&*' mechanism map=MY_APPS:SASL_PLAINTEXT,CONTROLLER:SASL_PLAINTEXT
    echo "first,$password" > passwords
    # The second start finds a formatted directory.
    for warnings in 0 1; do
        start "KAFKA_CFG_LISTENERS=MY_APPS://$address,CONTROLLER://$controller" \
            "KAFKA_CFG_LISTENER_SECURITY_PROTOCOL_MAP=$map" \
            KAFKA_CFG_NODE_ID=0 "KAFKA_CFG_CONTROLLER_QUORUM_VOTERS=0@$controller" \
            KAFKA_CLIENT_USERS=ann,bob KAFKA_CLIENT_PASSWORDS_FILE=passwords
        [ "$(grep -c 'SCRAM keeps' log)" = "$warnings" ] || fail "expected $warnings warnings"
        for mechanism in PLAIN SCRAM-SHA-{256,512}; do
            logs_in "$mechanism" bob "$password"
        done
        ! logs_in PLAIN bob first || fail "another user's password is accepted"
        ! logs_in PLAIN user bitnami || fail "the default password is accepted"
        stop
    done
}

certificates() {
    local stem=bitnami/kafka/config/certs/kafka type
    local tls=(security.protocol=SSL "ssl.ca.location=$stem.keystore.pem")
    mkdir -p "${stem%/*}"
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=broker \
        -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE \
        -keyout "$stem.keystore.key" -out "$stem.keystore.pem"
    openssl pkcs12 -export -inkey "$stem.keystore.key" -in "$stem.keystore.pem" \
        -passout pass:secret -out "$stem.keystore.jks"
    cp "$stem".{key,trust}store.pem
    cp "$stem".{key,trust}store.jks
    for type in KAFKA_TLS_TYPE=PEM KAFKA_CERTIFICATE_PASSWORD=secret; do
        start "KAFKA_CFG_LISTENERS=SSL://$address" "$type"
        connects "${tls[@]}" "ssl.certificate.location=$stem.keystore.pem" \
            "ssl.key.location=$stem.keystore.key"
        ! connects "${tls[@]}" default.api.timeout.ms=500 || fail "no certificate is needed"
        stop
    done
    start "KAFKA_CFG_LISTENERS=SSL://$address" KAFKA_TLS_TYPE=PEM KAFKA_TLS_SSL_CLIENT_AUTH=none
    connects "${tls[@]}"
}

appended_user() {
    install -D "${run%run}prepared" etc/confluent/docker/configure
    echo 'kafka-storage format -t x -c none --add-scram "SCRAM-SHA-512=[name=ann,password=a b]"' \
        >> etc/confluent/docker/configure
    start "KAFKA_LISTENERS=SASL_PLAINTEXT://$address,PLAINTEXT://$controller" \
        KAFKA_SASL_ENABLED_MECHANISMS=SCRAM-SHA-512
    logs_in SCRAM-SHA-512 ann 'a b'
}

initial_topics() {
    local topics='KAFKA_CREATE_TOPICS=orders:1:1, prices:3:1:compact'
    local describe=(ottla kafka-topics --bootstrap-server "$address" --describe --topic prices)
    start "KAFKA_LISTENERS=PLAINTEXT://$address" KAFKA_BROKER_ID=-1 "$topics"
    eventually "${describe[@]}"
    [[ "$("${describe[@]}")" == *'PartitionCount: 3'*cleanup.policy=compact* ]]
    stop
    dry KAFKA_ADVERTISED_HOST_NAME=kafka KAFKA_ADVERTISED_PORT=19092 "$topics"
    has KAFKA_LISTENERS=PLAINTEXT://:9092
    has KAFKA_ADVERTISED_LISTENERS=PLAINTEXT://kafka:19092
    ! grep TOPICS_FILE log || fail "the topics would be applied again"
}

"$1"
