# shellcheck shell=bash disable=SC2034 # The scripts of this folder use the variables.
# The folders of a box. The scripts of this folder source this file.

engines="$(dirname "$(realpath "${BASH_SOURCE[0]}")")"
repository="${engines%/packaging/engines}"
# shellcheck source=scripts/env.sh
. "$repository/scripts/env.sh"

# What `setup` downloads. All boxes share it, and none writes to it.
downloads="$OTTLA_CACHE/engines"
# The unpacked Debian packages.
tools="$downloads/tools"
# The state and the logs of one box. Boxes with different folders can run at the same time.
OTTLA_BOX="$(realpath -m "${OTTLA_BOX:-/var/tmp/ottla-box}")"
export OTTLA_BOX

# fail TEXT...: exits with 2, the code for a test that could not run.
fail() {
    echo "${0##*/}: $*" >&2
    exit 2
}

need_box() {
    [ -n "${IN_BOX:-}" ] || fail "run this in a box: packaging/engines/box run $0"
}

# base_image STAGE: prints the image from which stage 1 or 2 of docker/Dockerfile starts.
base_image() {
    awk '$1 == "FROM" { print $2 }' "$repository/docker/Dockerfile" | sed -n "$1p"
}
