# Everyday commands. Each calls a script or cargo, so `just` itself is optional.

# The build directory. scripts/env.sh sets the same one for the scripts.
export OTTLA_CACHE := env("OTTLA_CACHE", env("HOME") / ".cache/ottla")
export CARGO_TARGET_DIR := env("CARGO_TARGET_DIR", OTTLA_CACHE / "target")

# List the commands
[private]
default:
    @just --list

# Build and start a broker: just run --memory
run *ARGS:
    scripts/run {{ARGS}}

# Build and start a cluster of three brokers
start-cluster *ARGS:
    scripts/run --brokers 3 {{ARGS}}

# The basic tests; just test --all for what CI checks, just test --long for the nightly checks
test *ARGS:
    scripts/test {{ARGS}}

# Format, lints and licences only
lint:
    scripts/test lint

# Format all code
fmt:
    cargo fmt --all

# Check the project's conventions (testing/tidy/src/lib.rs)
tidy:
    cargo test --locked -p ottla-tidy

# Rewrite the pages under docs/ that are generated from tables and results
docs:
    UPDATE=1 cargo test --locked -p ottla-broker --test it docs::
    UPDATE=1 cargo test --locked -p ottla-server --test it docs::
    UPDATE=1 cargo test --locked -p ottla-http the_page
    UPDATE=1 cargo test --locked -p ottla --test it reference::
    UPDATE=1 scripts/compat

# One seed of the simulator, or many: just sim 42, just sim cluster 0 100
sim *ARGS:
    cargo run --locked --release -p ottla-sim -- {{ARGS}}

# Simulate state queries: compare them with a replay, and check the balances of a bank
sim-state:
    cargo run --locked --release -p ottla-sim -- state 0 1000
    cargo run --locked --release -p ottla-sim -- bank 0 1000

# Three clients against brokers that are killed, paused and partitioned: just storm 200 (as root)
storm *ARGS:
    scripts/storm {{ARGS}}

# Flink copies a topic exactly once while brokers are killed: just flink POOLING
flink *ARGS:
    scripts/flink {{ARGS}}

# Upgrades from each release under load, and back; builds the releases the first time
upgrade-test *ARGS:
    scripts/upgrade-test {{ARGS}}

# Millions of steps of the random histories of a log (400 and 600 steps each): just model 5000
model SEEDS="2000":
    SEEDS={{SEEDS}} cargo test --locked --profile ci -p ottla-storage --test it -- random_histories

# Readers of a log under ThreadSanitizer; builds everything once more the first time
tsan *ARGS:
    scripts/tsan {{ARGS}}

# Real clients against the built broker; OTTLA_COMPAT_BROKER=host:port points at another broker
compat *ARGS:
    scripts/compat {{ARGS}}

# Apache Kafka's own cluster tests against Ottla: just conformance MetadataRequestTest
conformance *ARGS:
    scripts/conformance {{ARGS}}

# Benchmarks: just bench headline, just bench latency --scale 0.2, just bench floors
bench *ARGS:
    scripts/bench {{ARGS}}

# Fuzz our parsers for the given seconds each: just fuzz 60 messages
fuzz *ARGS:
    scripts/fuzz {{ARGS}}
