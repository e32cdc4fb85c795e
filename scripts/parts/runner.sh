# shellcheck shell=bash disable=SC2034,SC2154 # The files of this folder share variables.
# Runs the checks of scripts/test, which sources this file, and summarises their results.

failed='' build_seconds=0
work="$(mktemp -d)"
export OTTLA_NOT_CHECKED="$work/not-checked"
touch "$work/output" "$work/notes" "$OTTLA_NOT_CHECKED"
trap 'rm -rf "$work"' EXIT
trap 'exit 130' INT
trap 'exit 143' TERM

# names TABLE: prints the first word of each line.
names() {
    cut -d ' ' -f 1 <<<"$1"
}

# note TEXT: prints a line now, and again in the summary.
note() {
    echo "-- $1" | tee -a "$work/notes" >&2
}

note_missing_tools() {
    echo "-- some tools are missing: the summary lists the tests that need them" >&2
}

# check NAME COMMAND...: runs one check, sets $outcome, and remembers a failure.
check() {
    local started="$SECONDS"
    step "$1"
    if "${@:2}"; then outcome=ok; else outcome=FAILED failed+=" $1"; fi
    [ "$1" != build ] || build_seconds=$((build_seconds + SECONDS - started))
    note "$1: $outcome, $((SECONDS - started)) s"
}

# cargo_test ARGUMENT...: runs tests without cargo-nextest, which would take minutes to compile.
cargo_test() (
    # The tests of a crate share one process, and so its limit on file descriptors.
    ulimit -S -n "$(ulimit -H -n)" 2>/dev/null
    unset OTTLA_BIN
    # As in the other parts, a test that hangs is ended after 15 minutes. Its name is printed first.
    if timeout --foreground 60 true 2>/dev/null; then
        set -- --config "target.'cfg(unix)'.runner = 'timeout --foreground 900'" "$@"
    fi
    RUST_TEST_THREADS="${RUST_TEST_THREADS:-$(($(cores) * 2))}" \
        cargo test --locked --no-fail-fast --color never "$@" --format terse 2>&1 |
        tee -i -a "$work/output"
)

# nextest COMMAND ARGUMENT...
nextest() {
    local program
    program="$(scripts/tool cargo-nextest)" &&
        "$program" nextest "$1" --locked --color never "${@:2}"
}

# run_tests ARGUMENT OF NEXTEST...
run_tests() {
    NEXTEST_TEST_THREADS="${NEXTEST_TEST_THREADS:-$(($(cores) * 4))}" \
        nextest run "$@" 2>&1 | tee -i -a "$work/output"
}

# The summary comes last, because often only the end of a long run's output is kept.
summary() {
    step summary
    if grep -q '^ *Summary ' "$work/output"; then
        echo "The ten slowest tests, in seconds:"
        sed -En 's/^ *(PASS|FAIL|LEAK|TIMEOUT) \[ *([0-9]+)\.[0-9]*s\]( \([^)]*\))? /\2 /p' \
            "$work/output" | sort -u | sort -rn | sed -n '1,10s/^/  /p'
    fi
    cat "$work/notes"
    sort -u "$OTTLA_NOT_CHECKED" |
        awk -F '\t' '$1 != why { why = $1; print "NOT CHECKED, because " why ":" }
            { print "  " $2 }'
    sed -En -e 's/^ *(FAIL|TIMEOUT|SIG[A-Z]+) \[[^]]*\]( \([^)]*\))?/\1:/p' \
        -e 's/^---- (.*) stdout ----$/FAIL: \1/p' "$work/output" | sort -u
    [ -z "$failed" ] ||
        sed -En -e '/^ *Error: /p' \
            -e '/ panicked at |^ *Caused by:|^ *---- .* ----$/{N;p;}' "$work/output" |
        cut -c 1-300 | sed -n 1,20p
    awk '/^test result: |^ *Summary / { for (i = 2; i <= NF; i++) {
            if ($i ~ /^passed/) passed += $(i - 1)
            if ($i ~ /^(failed|timed)/) failed += $(i - 1)
        } }
        END { if (passed + failed) printf "tests: %d passed, %d failed\n", passed, failed }' \
        "$work/output"
}

verdict() {
    local unchecked
    unchecked=$(($(cut -f 2 "$OTTLA_NOT_CHECKED" | sort -u | wc -l)))
    [ "$unchecked" -eq 0 ] || echo "Not checked, wholly or in part: $unchecked (listed above)."
    if [ -n "$failed" ]; then
        echo "FAILED after $SECONDS s:$failed"
        return 1
    fi
    echo "Passed in $SECONDS s."
}
