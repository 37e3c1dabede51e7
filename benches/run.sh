#!/usr/bin/env bash
# Builds the release binary and measures: first the router alone, then the whole, between a real
# Postgres and a real Kafka that are started for it. benches/README.md says how to read the output,
# and lists the BENCH_* variables.
set -euo pipefail
cd "$(dirname "$0")/.."

export WALPOST_CACHE=${WALPOST_CACHE:-${XDG_CACHE_HOME:-~/.cache}/walpost}
cargo=${CARGO:-cargo}

parts=(registry valgrind)
[ "${BENCH_DEBEZIUM:-0}" = 0 ] || parts+=(debezium)
[[ ${BENCH_PARTS:-} != *shadow* ]] || parts+=(debezium)
tests/services/install.sh "${parts[@]}"

# As in the install command of README: the profile `bench` equals `release`, and the system provides OpenSSL.
flags=(--locked --quiet)
if pkg-config --atleast-version=3 openssl; then
    flags+=(--no-default-features)
fi

"$cargo" bench "${flags[@]}" --bench route

"$cargo" bench "${flags[@]}" --bench e2e
