# shellcheck shell=bash
# Start scripts for Confluent's image append `kafka-storage format` to its `configure` or `ensure`.
# Only the users of that call matter here. Its file does not exist, and its cluster id is often
# random, which would prevent a second start.

collect_users() {
    while [ "$#" -gt 0 ]; do
        case "$1" in
            --add-scram | -S) format_arguments+=(--add-scram "${2:-}") ;;
            --add-scram=*) format_arguments+=("$1") ;;
        esac
        shift
    done
}

confluent_users() {
    local script line call='^ *kafka-storage(\.sh)? +format(.* (--add-scram|-S).*)'
    for script in "${root?}"/etc/confluent/docker/{configure,ensure}; do
        [ -r "$script" ] || continue
        while IFS= read -r line || [ -n "$line" ]; do
            if [[ "$line" =~ $call ]]; then
                # The line is shell code that the container's own command wrote to be run.
                eval "collect_users ${BASH_REMATCH[2]}"
            fi
        done < "$script"
    done
}
