# shellcheck shell=bash
# Reports the checks that were skipped. Sourced by scripts/test and the scripts that it calls.

# not_checked WHAT WHY: the shell equivalent of testing/testkit/src/needs.rs. Fails if CI is set.
not_checked() {
    echo "NOT CHECKED: $1: $2" >&2
    [ -z "${OTTLA_NOT_CHECKED:-}" ] || printf '%s\t%s\n' "$2" "$1" >>"$OTTLA_NOT_CHECKED"
    [ "${CI:-${OTTLA_CI:-false}}" = false ]
}

# with PROGRAM WHAT COMMAND...: runs the command if the program is installed.
with() {
    if command -v "$1" >/dev/null; then
        "${@:3}"
    else
        not_checked "$2" "$1 is not installed (scripts/setup --all, as root)"
    fi
}
