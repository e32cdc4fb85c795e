# shellcheck shell=bash disable=SC2034,SC2154 # The files of this folder share variables.
# The parts that CI runs for each commit: their tools, their tests and their other checks.
# scripts/test sources this file.

parts='basic        the tests that need no other program, the README, a real client, a killed leader
lint         format, lints, types, generated code, licences
libraries    the tests of single crates that need other programs or optimised code
sim          seeded simulations of clusters, and mutated inputs for the parsers
cli          the command line, the manual, HTTP, the console, the packages
clients      clients in five languages, and the tools of Apache Kafka
copies       backups, tiers, links, tables
move         the drill that moves from Apache Kafka and back
system       kills, power cuts, hung disks, limits, data of earlier releases
bench        the instruction guard, and the programs of the benchmarks
conformance  a selection of the tests of Apache Kafka
helm         the broker keys of the Helm chart
inventory    checks that each test belongs to exactly one part'

# install_packages PART
install_packages() {
    case "$1" in
        basic) scripts/setup kcat ;;
        lint) scripts/setup java libclang make node python shellcheck ;;
        libraries) scripts/setup java node openssl protoc python strace valgrind ;;
        sim) scripts/setup make ;;
        cli)
            scripts/setup chromium curl dpkg ip java jq kcat kill make node openssl prometheus \
                python sqlite3 strace systemd xz
            ;;
        clients)
            scripts/setup curl faketime java jq kcat kerberos kill make node openssl prometheus \
                protoc python xz
            ;;
        copies) scripts/setup curl java kill make openssl python xz ;;
        move) scripts/setup java make openssl python ;;
        system) scripts/setup curl faketime ip jq kcat kill make mkfs.ext4 strace xz ;;
        bench) scripts/setup curl java kill make strace valgrind ;;
        conformance) scripts/setup ip java kerberos make python ;;
        helm) scripts/setup make openssl python ;;
        inventory) scripts/setup make python ;;
    esac
}

# install_clients PART
install_clients() {
    case "$1" in
        basic) type -P kcat >/dev/null || scripts/clients wheel ;;
        libraries) scripts/clients azurite java ;;
        cli) scripts/clients azurite java python s3 schemathesis tables ;;
        clients) scripts/clients go java node python ;;
        copies) scripts/clients java s3 tables ;;
        bench) scripts/clients java s3 ;;
    esac
}

# install_tools PART
install_tools() {
    install_packages "$1" && install_clients "$1"
}

# A test of a library is in `basic`, unless its name contains one of these texts.
needs_programs=(
    # OpenSSL and Java
    bearer::a_key_that bearer::numbers_are certificates::no_chain certificates::the_common_name
    certificates::what_ stores::an_encrypted_key stores::javas_ tls::a_certificate_is
    tls::a_damaged_store tls::subjects_are tls::the_first_rule tests::tls_reads_each_piece
    # Python, Azurite, protoc and git
    buckets:: protobuf::protoc_ scripts::the_long_tier source::a_users_files
    # The sources of every crate of the workspace
    features::the_binary_and
    # A file system with a page cache and syncfs
    real::nothing_of_what_is_forgotten real::of_very_many_files syncfs::tests::
)
needs_optimisation=(
    failed_write_back:: kafka_dump:: log::compaction::crashes:: log::compaction::histories::
    log::crashes:: log::journal::a_crash_anywhere log::journal::where_syncfs log::model::
    random::live_members random_consumers:: scale:: share_groups::random:: streams::random::
)
optimised_packages=(-p ottla-coordinator -p ottla-storage --test it)
libraries=(--workspace "${cluster_packages[@]/#-p/--exclude}")

# basic_tests RUNNER: calls the runner with the arguments of `cargo test`, once for each selection.
basic_tests() {
    local name skip=()
    for name in "${needs_programs[@]}" "${needs_optimisation[@]}"; do
        skip+=(--skip "$name")
    done
    check basic-broker "$1" -p ottla --test it -- tour::readme first_run::basic::
    check basic-libraries "$1" "${libraries[@]}" -- "${skip[@]}"
}

# library_tests RUNNER: the same with the arguments of cargo-nextest.
library_tests() {
    check libraries-with-programs "$1" "${libraries[@]}" -- "${needs_programs[@]}"
    check libraries-optimised "$1" --cargo-profile ci "${optimised_packages[@]}" -- \
        "${needs_optimisation[@]}"
}

# filter_of PART: prints the part's tests among those of $cluster_packages, or fails if it has none.
filter_of() {
    case "$1" in
        sim) echo 'package(=ottla-sim) | package(=ottla-fuzz)' ;;
        bench) echo 'package(=ottla-bench)' ;;
        cli) echo 'package(=ottla) - test(/^(tour::readme|first_run::basic::)/)' ;;
        clients)
            echo 'binary_id(/^ottla-compat-tests::(clients|groups)$/)
            | binary_id(ottla-compat-tests::it) & (
                test(/^(adopt|command_line|kerberos|known_clients|login|monitoring|pipelines)::/)
              | test(/^(recompression|replica_traffic|serializers|share|streams_groups|tls)::/)
              | test(/^(transactions|\w+_tools?)::/))'
            ;;
        copies)
            echo 'package(=ottla-table)
            | binary_id(ottla-compat-tests::it) & test(/^(archive|holds|link|tables|tier\w*)::/)'
            ;;
        system) echo "package(=ottla-compat-tests) - ($(filter_of clients) | $(filter_of copies))" ;;
        *) return 1 ;;
    esac
}

# cluster_tests RUNNER NAME FILTER [ARGUMENT OF NEXTEST...]
cluster_tests() {
    check "$2" "$1" --cargo-profile ci "${cluster_packages[@]}" -E "$3" "${@:4}"
}

# with_test_build COMMAND...: builds the broker of the cluster tests, and names it in OTTLA_BIN.
with_test_build() {
    check build build_cluster_tests
    [ "$outcome" != ok ] || OTTLA_BIN="$CARGO_TARGET_DIR/ci/ottla" "$@"
}

lint_workflows() {
    local actionlint
    actionlint="$(scripts/tool actionlint)" && "$actionlint" .github/workflows/*.yml
}

compare_bindings() {
    cargo run --locked --quiet -p librocksdb-sys --features bindgen |
        diff storage/rocksdb-sys/src/bindings.rs -
}

lints() {
    # With the profile `ci`, clippy uses the C libraries of the cluster tests.
    local clippy=(with cargo-clippy lints cargo clippy --locked --profile ci --all-targets)
    check format with cargo-fmt format cargo fmt --all --check
    check lint "${clippy[@]}" --keep-going --workspace -- -D warnings
    check lint-portable "${clippy[@]}" -p ottla-os --all-features -- -D warnings
    check lint-workflows with micromamba "the workflows" lint_workflows
    check lint-console with npm "the console's lints" scripts/console lint
    check lint-scripts scripts/lint-scripts
    check lint-helm scripts/helm-check
    check generated with mvn "the generated protocol code" protocol/gen/generate.py --check
    check bindings with clang "the bindings of RocksDB" compare_bindings
    check licences scripts/cargo-deny --offline --log-level error check licenses bans sources
    # The advisory database is fetched from the network, which not every build machine can reach.
    local limit=(timeout 60)
    type -P timeout >/dev/null || limit=(env)
    if "${limit[@]}" scripts/cargo-deny fetch db >/dev/null 2>&1; then
        check advisories scripts/cargo-deny --offline --log-level error check advisories
    else
        CI=false not_checked advisories "the advisory database cannot be reached"
    fi
}

# A runner that lists the tests of $part instead of running them.
list_tests() {
    NEXTEST_PROFILE=long nextest list --cargo-quiet --message-format json "$@" && echo
} >>"$work/lists/$part"

inventory() (
    # The listings are steps of one check.
    check() { "${@:2}" || exit; }
    mkdir "$work/lists"
    part=basic basic_tests list_tests
    part=libraries library_tests list_tests
    for part in $(names "$parts"); do
        ! filter="$(filter_of "$part")" || cluster_tests list_tests "$part" "$filter"
    done
    python3 -B scripts/parts/inventory.py "$work"/lists/*
)

# prepare PART...: installs the tools. The downloads of the clients leave the cores idle, so cluster
# tests are built meanwhile. If that build fails, `with_test_build` reports it later.
prepare() {
    local part build=true
    for part; do
        step "the tools of the part $part"
        install_packages "$part"
        if [[ "$EUID" -ne 0 && " cli system " = *" $part "* ]]; then
            note "some tests of the part $part need root, and will be listed as not checked"
        fi
        ! filter_of "$part" >/dev/null || build=build_cluster_tests
    done
    # Ctrl-C ends both sides of a pipeline, whereas a background job would ignore it.
    { "$build" >&2 || true; } | for part; do
        install_clients "$part" || note_missing_tools
    done
}

# run_parts PART...: the cluster tests of all parts run together, so that the tests which wait leave
# the cores to those which compute.
run_parts() {
    local part filter union='none()' name=''
    prepare "$@"
    for part; do
        case "$part" in
            basic) basic_tests cargo_test ;;
            lint) lints ;;
            libraries) library_tests run_tests ;;
            conformance) with_test_build check conformance scripts/conformance --quick ;;
            move) with_test_build check move scripts/recipes move ;;
            helm) with_test_build check helm scripts/helm-check "$CARGO_TARGET_DIR/ci/ottla" ;;
            inventory) check inventory with python3 "the inventory of tests" inventory ;;
            *) filter="$(filter_of "$part")" && union+=" | ($filter)" name+=",$part" ;;
        esac
    done
    [ -z "$name" ] || with_test_build cluster_tests run_tests "${name#,}" "$union"
}
