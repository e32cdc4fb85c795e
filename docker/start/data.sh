# shellcheck shell=bash
# Chooses the data directory, and formats a new one that needs initial users or controllers.

own_directory="${root?}/var/lib/ottla"
# The other steps add their arguments for `kafka-storage format`.
format_arguments=()

has_data() {
    [ -e "$1/meta.properties" ] || [ -e "$1/ottla-metadata" ]
}

# is_new: whether none of the configured directories has data.
is_new() {
    local directories directory
    IFS=, read -ra directories \
        <<< "$(setting log.dirs),$(setting log.dir),$(setting metadata.log.dir)"
    for directory in "${directories[@]}"; do
        read -r directory <<< "$directory"
        if [ -n "$directory" ] && has_data "$directory"; then
            return 1
        fi
    done
}

# Prints each data directory of another image that is on a volume.
mounted_directories() {
    local directory volume
    for directory in /bitnami/kafka/data /var/lib/kafka/data /kafka/kafka-logs \
        /tmp/kraft-combined-logs /tmp/kafka-logs; do
        volume="$directory"
        while [[ "$volume" == *kafka* || "$volume" == *kraft* || "$volume" == /bitnami ]]; do
            if [ -d "$root$volume" ] && mountpoint -q "$root$volume"; then
                echo "$root$directory"
                break
            fi
            volume="${volume%/*}"
        done
    done
}

# Data in the image's own directory takes precedence over the conventions of other images, which
# earlier versions of this image ignored.
keep_own_directory() {
    if ! is_set log.dirs log.dir && has_data "$own_directory"; then
        export KAFKA_LOG_DIRS="$own_directory"
        local unused
        unused="$(mounted_directories)"
        [ -z "$unused" ] || warn "$own_directory has data, so the broker does not use $unused"
    fi
}

choose_directory() {
    ! is_set log.dirs log.dir || return 0
    local directory found=()
    for directory in "$root"{/bitnami/kafka,/var/lib/kafka}{,/data} "$root"/kafka/kafka-logs* \
        "$root"/tmp/{kraft-combined,kafka}-logs; do
        # A directory that cannot be searched may have data too.
        if has_data "$directory" || [[ -d "$directory" && ! -x "$directory" ]]; then
            found+=("$directory")
        fi
    done
    [ "${#found[@]}" -le 1 ] ||
        refuse "several directories have data (${found[*]}): choose one with KAFKA_LOG_DIRS"
    [ "${#found[@]}" = 1 ] || mapfile -t found < <(mounted_directories)
    export KAFKA_LOG_DIRS="${found[0]:-$own_directory}"
    [ "${#found[@]}" = 0 ] || require_writable "$KAFKA_LOG_DIRS"
}

require_writable() {
    local directory="$1"
    while [ ! -e "$directory" ]; do
        directory="$(dirname "$directory")"
    done
    [ -w "$directory" ] ||
        refuse "user $EUID cannot write to $directory: mount it writable, and change its owner" \
            "or run the container as user $(stat -c %u "$directory")"
}

format_directory() {
    [ "${#format_arguments[@]}" -gt 0 ] && is_new || return 0
    local id config="${file:?}"
    id="${CLUSTER_ID:-$(setting ottla.cluster.id)}"
    if [ -z "$id" ]; then
        ! has_peers || refuse "initial users and controllers need the same CLUSTER_ID on all nodes"
        id="$(ottla kafka-storage random-uuid)"
    fi
    [ -e "$config" ] || config=/dev/null
    ottla kafka-storage format -t "$id" -c "$config" "${format_arguments[@]}" >&2
}
