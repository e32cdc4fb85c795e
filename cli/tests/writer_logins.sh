# shellcheck shell=bash
# Run by http_login.rs in an empty folder, with the ports KAFKA and HTTP.
set -eEo pipefail
trap 'echo "line $LINENO: $BASH_COMMAND"; tail -n 20 broker.log' ERR
trap 'kill $(jobs -p) 2>/dev/null || :' EXIT

cat >server.properties <<END
log.dirs=data
listeners=SASL_PLAINTEXT://localhost:$KAFKA
inter.broker.listener.name=SASL_PLAINTEXT
ottla.http.listeners=http://127.0.0.1:$HTTP
authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
super.users=User:admin
sasl.enabled.mechanisms=PLAIN
listener.name.sasl_plaintext.plain.sasl.jaas.config=\
org.apache.kafka.common.security.plain.PlainLoginModule required \
username="admin" password="admin-secret" user_admin="admin-secret" \
user_ann="ann-secret" user_bob="bob-secret";
END
as() {
    "$OTTLA" "${@:2}" -b "localhost:$KAFKA" -X security.protocol=SASL_PLAINTEXT \
        -X sasl.mechanism=PLAIN -X "sasl.username=$1" -X "sasl.password=$1-secret"
}
http() { curl -sf -m 30 -u bob:bob-secret "http://127.0.0.1:$HTTP$1" "${@:2}"; }
start() {
    [ -z "$!" ] || { kill $! && wait $!; }
    "$OTTLA" server server.properties >broker.log 2>&1 &
    until http /ready; do kill -0 $!; sleep 0.05; done
}
writers() { as admin state history t k -o csv | tail -n +2 | grep -o 'User:.*' | paste -sd' '; }

start
as admin topic create t -p 1 -c ottla.state.window.ms=1h
as admin acl create ann write --topic t
as admin acl create bob read,write --topic t
as ann produce t -k k 1 -X client.id=billing
http /produce/t --json '{"key":"k","value":"2"}'
expected='User:ann,billing User:bob,ottla-http'
[ "$(writers)" = "$expected" ]
start
[ "$(writers)" = "$expected" ]
# The names need READ.
as bob state writers t --from 0:0 | grep User:ann
if as ann state writers t --from 0:0; then false; fi
http '/state/t/writers?from=0:0' | grep User:ann
if http '/state/t/writers?from=0:0' -u ann:ann-secret; then false; fi
# The lines of a history can be produced again.
http /produce/t --json "$(http /state/t/keys/k/history | head -n 1)"
