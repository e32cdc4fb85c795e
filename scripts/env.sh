# Sets the build directory. Sourced by the other scripts, and by hand (`. scripts/env.sh`). All
# large files are in one cache outside the clone, so that a fresh clone can reuse them.

OTTLA_CACHE="${OTTLA_CACHE:-$HOME/.cache/ottla}"
export OTTLA_CACHE
export CARGO_TARGET_DIR="${CARGO_TARGET_DIR:-$OTTLA_CACHE/target}"
PATH="$PATH:$HOME/.cargo/bin:/usr/sbin"
# If CI is set, Cargo does not compile incrementally. It would discard the builds in the cache, and
# produce other code than the instruction guard has recorded. So the value moves to OTTLA_CI.
if [ -n "${CI+set}" ]; then
    export OTTLA_CI="$CI"
    unset CI
fi

# step TEXT: prints the current step on standard error, so that a long command shows progress.
step() {
    printf '\n== %s\n' "$*" >&2
}

# claim_target: call this in the clone before a build. Cargo checks freshness by file times, so
# after a build from another clone it would mistake that clone's crates for this one's. The folder
# `.fingerprint` is that of the older Cargo of scripts/platforms.
claim_target() {
    local owner="$CARGO_TARGET_DIR/built-from"
    mkdir -p "$CARGO_TARGET_DIR"
    [ "$(cat "$owner" 2>/dev/null)" = "$PWD" ] ||
        rm -rf "$CARGO_TARGET_DIR"/*/{,*/}{build/ottla*/*/fingerprint,.fingerprint/ottla*}
    echo "$PWD" >"$owner"
}

# The packages whose tests start brokers or simulate them. They are built with the profile `ci`.
cluster_packages=(
    -p ottla -p ottla-bench -p ottla-compat-tests -p ottla-fuzz -p ottla-sim -p ottla-table
)

# build_cluster_tests [ARGUMENT OF CARGO...]: also builds their programs, into $CARGO_TARGET_DIR/ci.
build_cluster_tests() {
    claim_target
    cargo test --locked --profile ci "${cluster_packages[@]}" --no-run "$@"
}

cores() {
    nproc 2>/dev/null || getconf _NPROCESSORS_ONLN
}

# lock FILE: waits for other scripts that hold the lock. macOS has no flock, and does not wait.
lock() {
    exec 9>"$1"
    ! command -v flock >/dev/null || flock 9
}
