# shellcheck shell=bash
# Run by http_login.rs in an empty folder, with the ports KAFKA, HTTP, HTTPS and SCHEMAS.
set -eEo pipefail
trap 'echo "line $LINENO: $BASH_COMMAND"; cat body; tail -n 20 broker.log' ERR
trap 'kill $(jobs -p) 2>/dev/null || :' EXIT

openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=localhost -addext subjectAltName=DNS:localhost \
    -keyout key.pem -out certificate.pem 2>/dev/null
cat key.pem certificate.pem >both.pem
url64() { basenc -w0 --base64url | tr -d =; }
modulus=$(openssl rsa -in key.pem -noout -modulus | cut -d= -f2 | basenc -d --base16 | url64)
echo '{"keys": [{"kty": "RSA", "e": "AQAB", "n": "'"$modulus"'"}]}' >keys.json
bearer() {
    local end=$(($(date +%s) + $1)) text signature
    text=$(echo '{"alg": "RS256"}' | url64)
    text+=.$(echo '{"sub": "reader", "iss": "here", "aud": "ottla", "exp": '$end'}' | url64)
    signature=$(printf %s "$text" | openssl dgst -sha256 -sign key.pem | url64)
    echo "Authorization: Bearer $text.$signature"
}

cat >server.properties <<END
log.dirs=data
listeners=SASL_PLAINTEXT://localhost:$KAFKA
inter.broker.listener.name=SASL_PLAINTEXT
ottla.http.listeners=http://127.0.0.1:$HTTP,https://127.0.0.1:$HTTPS
ottla.schema.registry.listeners=https://127.0.0.1:$SCHEMAS
ssl.keystore.location=both.pem
sasl.enabled.mechanisms=PLAIN,SCRAM-SHA-256,OAUTHBEARER
listener.name.sasl_plaintext.plain.sasl.jaas.config=\
org.apache.kafka.common.security.plain.PlainLoginModule required \
username="admin" password="admin-secret" user_admin="admin-secret" user_writer="writer-secret";
sasl.oauthbearer.jwks.endpoint.url=file://$PWD/keys.json
sasl.oauthbearer.expected.issuer=here
sasl.oauthbearer.expected.audience=ottla
connections.max.reauth.ms=1000
group.initial.rebalance.delay.ms=0
authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
super.users=User:admin
ottla.audit.file=audit.log
END
"$OTTLA" server server.properties >broker.log 2>&1 &
until curl -sf "localhost:$HTTP/ready" >body; do kill -0 $!; sleep 0.05; done

admin() {
    "$OTTLA" -b "localhost:$KAFKA" -X security.protocol=SASL_PLAINTEXT -X sasl.mechanism=PLAIN \
        -X sasl.username=admin "$@" -X sasl.password=admin-secret >body
}
is() {
    local login=() got
    [ "$2" = - ] || login=(-u "$2:$2-secret")
    got=$(curl -s -m 30 -o body -w '%{http_code}' --cacert certificate.pem "${login[@]}" \
        "https://localhost:$HTTPS$3" "${@:4}")
    [ "$got" = "$1" ] || { echo "$got: $*" && false; }
}
has() { grep -q "$1" body; }
lacks() { ! has "$1"; }

echo reader-secret | admin user create reader --password-from -
admin acl create reader read --topic shop- --prefixed
admin acl create reader read --group shop
admin acl create writer write --topic shop-orders --host 127.0.0.1
is 200 admin /produce/salaries -d '{"key": "k", "value": "confidential"}'
is 201 admin /admin/topics -d '{"name": "shop-orders", "partitions": 1}'

# Without a login only probes, scrapers and the console's files are served.
is 200 - /openapi.json
routes=$(jq -r '.paths | to_entries[] | "\(.value | keys[] | ascii_upcase) \(.key)"' body |
    grep -vE ' /(live|ready|health|metrics|console/.*|openapi.json|docs)?$' |
    grep -vE '^(POST|DELETE) /api/v1/session$' |
    sed 's/{topic}/salaries/; s/{[a-z]*}/1/g')
[ "$(wc -l <<<"$routes")" -gt 25 ]
while read -r method path; do is 401 - "$path" -X "$method"; done <<<"$routes"
is 200 - '/metrics?detail=partition'
has '^kafka_brokers 1'
lacks salaries
is 200 admin /metrics
has salaries
is 403 reader /metrics
is 401 - /admin/topics -u reader:wrong
is 401 nobody /admin/topics
is 401 - /admin/topics -H "$(bearer -3600)"
is 200 - /admin/topics -H "$(bearer 3600)"
has shop-orders
lacks salaries

# The schema registry's own listener has the same certificate and the same users.
HTTPS=$SCHEMAS is 401 - /subjects
HTTPS=$SCHEMAS is 404 - /subjects/shop-orders-value/versions -H "$(bearer 3600)"
HTTPS=$SCHEMAS is 403 - /subjects/salaries-value/versions -H "$(bearer 3600)"

# A user gets nothing of a topic that is not theirs, and nothing of the node.
while read -r method path; do
    is 403 reader "$path" -X "$method"
done < <(grep -E 'salaries|/api/v1|groups/1$' <<<"$routes" |
    grep -vE '^PATCH|/(produce|consume|queues)/|diff|session' |
    grep -vE '/(revert|undo|writers|trim|partitions|time)$')
is 403 reader /state/salaries/undo -d '{"from": "0:0", "to": "0:1"}'
is 403 reader /produce/salaries/plan -d '{"key": "k", "value": "v"}'
is 403 reader /state/salaries/revert -d '{"at": "0:0"}'
is 403 reader /admin/topics/salaries/trim -d '{}'
is 403 reader /admin/topics/salaries/partitions -d '{"total": 9}'
is 403 reader '/api/v1/charts?topic=salaries'
is 403 reader '/api/v1/charts?group=other'
is 200 reader '/api/v1/charts?topic=shop-orders'
is 403 reader '/consume/salaries?group=shop'
is 403 reader /queues/shop/salaries
is 403 reader /queues/other/shop-orders
is 403 reader '/state/salaries/diff?from=0:0'
is 403 reader '/state/salaries/writers?from=0:0'
is 403 reader /admin/topics/shop-orders/config -X PATCH -d '{"retention.ms": "1"}'
is 403 reader /admin/topics -d '{"name": "shop-more"}'

# The error of an administrative route names the user and the missing right.
denied() { is 403 reader "${@:2}" && has "reader.* $1\|$1.*reader" && lacks admin; }
while read -r method path; do
    denied '\(ALTER\|DESCRIBE\)' "$path" -X "$method"
done < <(grep -E '/admin/(users|acls|quotas|balance|moves|brokers|backups|links|del)' <<<"$routes")
denied WRITE /state/shop-orders/revert -d '{"at": "0:0", "dry_run": true}'
denied DELETE /admin/topics/shop-orders/trim -d '{}'
denied DELETE /admin/topics/shop-orders/trim -d '{"dry_run": true}'
denied ALTER /admin/topics/shop-orders/partitions -d '{"total": 9}'
denied DELETE /admin/consumer-groups/shop -X DELETE
denied DESCRIBE_CONFIGS /admin/consumer-groups/shop/config
denied ALTER_CONFIGS /admin/consumer-groups/shop/config -X PATCH \
    -d '{"share.delivery.count.limit": 3}'
denied DESCRIBE /admin/transactions/other -X DELETE

# A cookie stands for a login until the logout, and another site cannot use it.
cookie=(-b cookies -c cookies)
guest='{"user": "guest", "password": "guest-secret"}'
is 204 admin /admin/users -d '{"name": "guest", "password": "guest-secret"}'
is 401 - /api/v1/session "${cookie[@]}" -d '{"user": "guest", "password": "wrong"}'
is 403 - /api/v1/session "${cookie[@]}" -d "$guest" -H 'Origin: https://other.test'
is 401 - /api/v1/session "${cookie[@]}"
is 204 - /api/v1/session "${cookie[@]}" -d '{"user": "admin", "password": "admin-secret"}'
grep -q '^#HttpOnly_' cookies
rule='{"principal": "guest", "operation": "READ", "resource": "TOPIC", "name": "lobby"}'
asked='principal=guest&operation=READ&resource=TOPIC&name=lobby'
is 403 - /admin/acls "${cookie[@]}" -d "$rule" -H 'Origin: https://other.test'
is 403 - /api/v1/session "${cookie[@]}" -X DELETE -H 'Origin: https://other.test'
is 200 - "/admin/acls/check?$asked" "${cookie[@]}"
has '"allowed":false'
is 204 - /admin/acls "${cookie[@]}" -d "$rule"
is 200 - "/admin/acls/check?$asked" "${cookie[@]}"
has '"allowed":true.*lobby'
is 204 - /api/v1/session -b cookies -X DELETE
is 401 - /api/v1/session -b cookies

# A session ends with its user.
is 204 - /api/v1/session "${cookie[@]}" -d "$guest"
is 200 - '/api/v1/session?topic=lobby' "${cookie[@]}"
has '"user":"User:guest".*"cluster":\[\],"topic":\[[^]]*"READ"'
is 204 admin "/admin/acls?$asked" -X DELETE
is 404 admin "/admin/acls?$asked" -X DELETE
is 204 admin /admin/users/guest -X DELETE
until is 401 - /api/v1/session "${cookie[@]}" >/dev/null; do has User:guest; sleep 0.1; done

# Users share no producer, no receipt, no consumer, no worker and no state.
paid=(/produce/shop-orders -H 'Idempotency-Key: 1' -d '{"key": "a", "value": "paid"}')
is 200 writer "${paid[@]}"
is 403 reader "${paid[@]}"
is 403 writer /produce/shop-orders -d '{"value": "from elsewhere"}' -4 --interface 127.0.0.2
is 403 writer "${paid[@]}" -H 'Origin: https://other.test'
is 200 writer /produce/shop-orders -d '{"key": "b", "value": "sent"}'
is 200 reader '/consume/shop-orders?group=shop&consumer=c&timeout_ms=20000'
has paid
is 200 reader /consumers/shop/c/offsets -d '{"offsets": [{"partition": 0, "offset": 1}]}'
denied DELETE /admin/consumer-groups/shop/offsets/shop-orders -X DELETE
is 404 writer /consumers/shop/c -X DELETE
is 403 writer '/consume/shop-orders?group=shop&consumer=c&timeout_ms=20000'
admin acl create reader read --group mailers
queue=/queues/mailers/shop-orders
until is 200 reader "$queue?from=start" && has paid; do has messages; done
accept=$(jq '{accept: [.messages[].receipt]}' body)
is 404 admin $queue -d "$accept"
is 403 writer $queue
is 200 reader $queue -d "$accept"
until grep ShareAcknowledge audit.log | grep reader | grep -q mailers; do sleep 0.1; done
is 200 reader '/state/shop-orders?limit=1'
is 403 writer '/state/shop-orders?limit=1'

# A user from whom a topic is hidden gets no plan, and no figure that counts the topic.
admin acl create reader describe --cluster
for path in balance moves; do
    is 403 reader "/admin/$path"
    has 'more topic'
done
admin produce salaries a b c d e
is 204 reader /consumers/shop/c -X DELETE
admin group seek shop -t salaries -t shop-orders --to start
is 200 reader /admin/consumer-groups/shop
jq -e '.filtered and .lag == 2' body >/dev/null
last_lag() { is 200 "$1" '/api/v1/charts?group=shop' && jq '.samples[-1].lag' body; }
until [ "$(last_lag admin | jq '. == 8')" = true ]; do sleep 0.5; done
[ "$(last_lag reader | jq '. == 2')" = true ]
until grep -q '"GET /admin/balance"' audit.log; do sleep 0.1; done
admin acl delete reader describe --cluster --yes

# After connections.max.reauth.ms, the broker's connection logs in again with the user's rights.
sleep 1.1
is 403 writer /produce/salaries -d '{"value": "raise"}'
admin quota set producer_byte_rate=1 --user writer
is 200 writer /produce/shop-orders -d '{"value": "over its quota"}'
is 200 - /metrics
has '^ottla_throttled.*produce.* [1-9]'

# The command line logs in over HTTP as it does at the brokers.
exits() { local got=0; "${@:2}" >body 2>&1 || got=$?; [ "$got" = "$1" ]; }
echo ssl.truststore.location=certificate.pem >trust.properties
trust=(--command-config trust.properties)
registry=localhost:$HTTPS/schema-registry
admin topic create kept -c cleanup.policy=compact
admin topic compact kept
admin topic compact kept --http "https://localhost:$HTTPS" "${trust[@]}"
exits 5 "$OTTLA" topic compact kept --http "localhost:$HTTP"
echo '{"type": "enum", "name": "Kept", "symbols": ["hidden"]}' | admin schema create kept-value -
echo '"int"' | admin schema create shop-cli-value -
exits 6 "$OTTLA" schema list --registry "https://admin:admin-secret@$registry"
has ssl.truststore.location
lacks admin-secret
exits 0 "$OTTLA" schema get kept-value \
    --registry "https://admin:admin-secret@$registry" "${trust[@]}"
get=("$OTTLA" schema get --registry "https://$registry" "${trust[@]}")
exits 5 "${get[@]}" shop-cli-value
exits 0 "${get[@]}" shop-cli-value -X basic.auth.user.info=reader:reader-secret
bearer 3600 | cut -d' ' -f3 >token
exits 0 "${get[@]}" shop-cli-value -X security.protocol=SASL_PLAINTEXT \
    -X sasl.mechanism=OAUTHBEARER -X "sasl.oauthbearer.token.endpoint.url=file://$PWD/token"

# Records are decoded only by schemas that the user may read.
admin produce shop-cli --value-schema kept-value '"hidden"'
is 200 admin '/api/v1/topics/shop-cli/records?decode'
has hidden
is 200 reader '/api/v1/topics/shop-cli/records?decode'
lacks hidden

if "$HAS_BROWSER"; then "$ROOT/scripts/console" login "http://127.0.0.1:$HTTP"; fi

jq -c 'select(.allowed | not) | [.principal, .host, .operation // .mechanism]' audit.log >body
has '"User:writer","127.0.0.2","DESCRIBE"'
has '"User:nobody","127.0.0.1","HTTP Basic"'
grep User:admin audit.log >body
has Logout
has 'CreateAcls.*lobby\|lobby.*CreateAcls'
cat audit.log broker.log >body
lacks '[a-z]-secret'
