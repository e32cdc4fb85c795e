# shellcheck shell=bash disable=SC2034,SC2154 # The files of this folder share variables.
# The parts of the long tier, and the record of the commits at which they passed. A name such as
# `sim-1of2` is the first of two shards. scripts/test sources this file.

long_parts=(
    basic lint helm inventory libraries bench cli
    sim-{copies,1of2,2of2} clients-{1,2}of2 copies-{1,2}of2 system-{1,2}of2
    seeds-{broker,cluster,state,bank,queue,tier,copies,operations,undo,log}
    release release-clients storm conformance-{1,2,3,4}of4 conformance-page
    upgrade-{c884998,46b5426,2d29d3fe,b89b036f}
    flink debezium migrations quix table-engines test-suites
    image-{build,run,compose,testcontainers}
    chart-{objects,operation,upgrades,security}
    thread-sanitizer fuzz arm64 macos portable
)
part_seconds_max=1800

# These tests of real clients run on the release binary instead of the test build, whose locks are
# wrapped for the schedule tests (replica/src/sync.rs).
on_release='binary_id(/^ottla-compat-tests::(clients|groups)$/) | binary_id(ottla-compat-tests::it)
    & test(/^(known_clients|login|pipelines|serializers|share::clients|tls|transactions)::/)'
# Shards have equal numbers of tests, and this one alone takes as long as a shard.
longest_simulation='package(=ottla-sim) & test(every_copy_has_each_committed_record)'

select_long_variants() {
    export OTTLA_LONG=1 NEXTEST_PROFILE=long OTTLA_HTTP_EXAMPLES=100 OTTLA_POWER_CUTS=20
    export OTTLA_CLUSTER_ROUNDS=3 OTTLA_TRANSACTION_ROUNDS=3
}

# install_long_tools PART
install_long_tools() {
    case "$1" in
        release-clients) install_tools clients ;;
        conformance-*) install_tools conformance ;;
        seeds-* | sim-*) install_tools sim ;;
        storm) scripts/setup ip java kill make && scripts/clients go java ;;
        upgrade-*) scripts/setup jq kill libclang make protoc python ;;
        flink | table-engines) scripts/setup java kill make python ;;
        debezium | migrations) scripts/setup curl java jq postgres python ;;
        quix | macos) scripts/setup python ;;
        test-suites | portable) install_tools clients && install_tools libraries ;;
        image-*) scripts/setup dpkg ip java kill openssl python ;;
        chart-*) scripts/setup curl dpkg ip openssl python ;;
        arm64) scripts/setup arm64 jq kcat python ;;
        *) install_tools "${1%-?of?}" ;;
    esac
}

storm() {
    if [ ! -e "$OTTLA_CACHE/clients/go.installed" ] || ! command -v javac >/dev/null; then
        not_checked storm "the Go and Java clients are not installed (scripts/clients)"
    elif ! unshare --mount --net ip link add probe type bridge 2>/dev/null; then
        not_checked storm "this user may not create namespaces (run as root)"
    else
        scripts/storm "$@"
    fi
}

# simulate COUNT [KIND]: runs COUNT seeds from $seed on, divided among the cores. A failure names
# its seed.
simulate() {
    local share=$((($1 + $(cores) - 1) / $(cores)))
    seq -f %.0f "$seed" "$share" $((seed + $1 - 1)) |
        xargs -P "$(cores)" -I FIRST "$CARGO_TARGET_DIR/ci/sim" "${@:2}" FIRST "$share"
}

# with_release COMMAND...: builds the release, and names it in OTTLA_BIN.
with_release() {
    check build scripts/build
    [ "$outcome" != ok ] || OTTLA_BIN="$CARGO_TARGET_DIR/release/ottla" "$@"
}

# with_release_for_image COMMAND...: a binary from another system than the image's may not run in
# it. Without OTTLA_BIN, Docker compiles one, and keeps it in its build cache.
with_release_for_image() {
    if grep -qsx VERSION_CODENAME=bookworm /etc/os-release; then
        with_release "$@"
    else
        OTTLA_BIN='' "$@"
    fi
}

names_its_commit() {
    "$OTTLA_BIN" --version | grep -F "commit $(git rev-parse --short=8 HEAD)"
}

run_long_part() {
    local part="$1" seed="${SEED:-$(date +%s)000}" shard=1/1 kind="${1#*-}"
    [[ "$part" != *-?of? ]] || shard="${kind/of//}"
    case "$part" in
        basic | lint | helm | inventory | libraries) run_parts "$part" && return ;;
    esac
    step "the tools of the part $part"
    install_long_tools "$part" || note_missing_tools
    case "$part" in
        sim-copies) with_test_build cluster_tests run_tests "$part" "$longest_simulation" ;;
        seeds-broker) with_test_build check "$part" simulate 2000 ;;
        seeds-cluster) with_test_build check "$part" simulate 300 "$kind" ;;
        seeds-state) with_test_build check "$part" simulate 40 "$kind" ;;
        seeds-queue | seeds-tier | seeds-copies)
            with_test_build check "$part" simulate 100 "$kind"
            ;;
        seeds-log)
            SEED="$seed" SEEDS=1000 check "$part" \
                run_tests --cargo-profile ci -p ottla-storage --test it random_histories
            ;;
        seeds-*) with_test_build check "$part" simulate 60 "$kind" ;;
        release) with_release check "$part" names_its_commit ;;
        release-clients)
            with_test_build with_release cluster_tests run_tests "$part" "$on_release"
            ;;
        storm) with_test_build with_release check "$part" storm 20 ;;
        conformance-page) with_release check "$part" scripts/conformance --resume ;;
        conformance-*) with_release check "$part" scripts/conformance --shard "$shard" ;;
        upgrade-*) with_test_build with_release check "$part" scripts/upgrade-test "$kind" ;;
        flink) with_test_build with_release check "$part" with mvn Flink scripts/flink ;;
        debezium | migrations | quix)
            with_release check "$part" with python3 "$part" scripts/recipes "$part"
            ;;
        test-suites) with_test_build with_release check "$part" scripts/recipes "$part" ;;
        table-engines) with_release check "$part" with python3 "$part" scripts/table-engines ;;
        image-build) check "$part" scripts/image-test build ;;
        image-*) with_release_for_image check "$part" scripts/image-test "$kind" ;;
        thread-sanitizer) check "$part" scripts/tsan ;;
        fuzz) check "$part" scripts/fuzz ;;
        chart-*) with_release check "$part" scripts/helm-check --kubelet "$kind" ;;
        arm64 | macos)
            check "$part" with micromamba "the build for $part" scripts/platforms "$part"
            ;;
        portable) with_test_build check "$part" scripts/platforms portable ;;
        *)
            with_test_build cluster_tests run_tests "$part" \
                "($(filter_of "${part%-?of?}")) - ($on_release) - ($longest_simulation)" \
                --partition "count:$shard"
            ;;
    esac
}

# Prints the commit, or nothing if the files differ from it.
clean_commit() {
    [ -n "$(git status --porcelain 2>&1)" ] || git rev-parse HEAD
}

# has_passed PART: whether the part has passed with exactly these files.
has_passed() {
    local commit
    commit="$(clean_commit)"
    [ -n "$commit" ] && grep -qs "^$commit " "$OTTLA_CACHE/passed/$1"
}

# run_and_record PART: a pass is recorded only if no check was left out, and no file has changed.
run_and_record() {
    local commit failed_before="$failed" seconds=$((SECONDS - build_seconds)) skipped
    commit="$(clean_commit)" skipped="$(count_not_checked)"
    run_long_part "$1"
    seconds=$((SECONDS - build_seconds - seconds))
    if [ "$seconds" -gt "$part_seconds_max" ]; then
        note "$1 took $seconds s without the shared builds; divide it in scripts/parts/long.sh"
    fi
    if [ "$failed" != "$failed_before" ]; then
        ! has_passed "$1" || rm "$OTTLA_CACHE/passed/$1"
    elif [ -z "$commit" ] || [ "$commit" != "$(clean_commit)" ]; then
        note "$1 is not recorded as passed, because the files were not those of one commit"
    elif [ "$skipped" != "$(count_not_checked)" ]; then
        note "$1 is not recorded as passed, because some of its checks could not run"
    else
        mkdir -p "$OTTLA_CACHE/passed"
        echo "$commit $seconds" >"$OTTLA_CACHE/passed/$1"
    fi
}

# The two exceptions need what a build machine may be unable to download.
count_not_checked() {
    cut -f 2 "$OTTLA_NOT_CHECKED" | grep -cvxE 'advisories|Debezium with Protobuf' || true
}

list_long_parts() {
    local part commit seconds state
    for part in "${long_parts[@]}"; do
        state='has not passed'
        if read -r commit seconds 2>/dev/null <"$OTTLA_CACHE/passed/$part"; then
            state="passed at ${commit:0:8} in $seconds s"
            has_passed "$part" || state+=', but not with these files'
        fi
        printf '%-18s %s\n' "$part" "$state"
    done
}
