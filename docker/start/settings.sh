# shellcheck shell=bash
# Reads and sets broker keys. A key is set by its KAFKA_* variable, or by the file in $file.

warn() {
    echo "ottla image: $*" >&2
}

refuse() {
    warn "$*"
    exit 2
}

# variable_of KEY: stores the name of the key's variable in REPLY.
variable_of() {
    REPLY="${1//_/__}"
    REPLY="${REPLY//-/___}"
    REPLY="${REPLY//./_}"
    REPLY="KAFKA_${REPLY^^}"
}

# in_file KEY: whether the file sets KEY, with =, : or a space as the separator. Only ASCII
# characters are kept, so that a file in UTF-16 or with a byte order mark works too.
in_file() {
    [ -e "${file:?}" ] && tr '\r' '\n' < "$file" | LC_ALL=C tr -cd '\t\n -~' |
        grep -E "^[[:space:]]*${1//./\\.}[[:space:]]*([=:]|[[:space:]]|$)" > /dev/null
}

# is_set KEY...: whether any of the keys is set.
is_set() {
    local key
    for key; do
        variable_of "$key"
        if [ -n "${!REPLY:-}" ] || in_file "$key"; then
            return 0
        fi
        # The broker also reads a variable with dashes in its name, which Bash cannot expand.
        if [[ "$key" == *-* ]] && printenv "${REPLY//___/-}" > /dev/null; then
            return 0
        fi
    done
    return 1
}

# setting KEY: prints the value of a key that is not a secret.
setting() {
    variable_of "$1"
    if [ -n "${!REPLY:-}" ]; then
        echo "${!REPLY}"
    elif in_file "$1"; then
        # The file may be valid only together with the variables.
        { ottla config check "$file" -o ndjson 2> /dev/null || true; } |
            sed -n "/\"key\":\"$1\"/s/.*\"value\":\"\([^\"]*\).*/\1/p"
    fi
}

# default KEY VALUE: sets the key, unless it is set or the value is empty.
default() {
    if [ -n "$2" ] && ! is_set "$1"; then
        variable_of "$1"
        export "$REPLY=$2"
    fi
}

# has_peers: whether the configuration implies that the cluster has other nodes.
has_peers() {
    local roles
    roles="$(setting process.roles)"
    [[ -n "$roles" && "$roles" != *,* ]] ||
        [[ "$(setting controller.quorum.voters)" == *,* ]] ||
        [[ "$(setting controller.quorum.bootstrap.servers)" == *,* ]]
}
