#!/usr/bin/env bash
# Builds brokers with deliberate bugs and verifies that each bug is detected: acks before replication (`acks`), no truncation at
# the divergence offset (`truncation`), lost votes (`votes`), transactional records that the coordinator has not verified
# (`guard`), EndTxn responses before the decision is committed (`reply`), and a last stable offset that advances before its marker
# is committed (`stable`). The checker detects the first four. The simulation detects the last two, whose time windows are short.
# Prints the time that each detection took.
#
# The bugs are a patch on a copy of the tracked files. The binary has a different name and is never part of a default build. The
# copy has a separate target directory, because in a shared one Cargo would confuse its libraries with those of this checkout.
set -euo pipefail
cd "$(dirname "$0")/../.."
source=$CARGO_TARGET_DIR/broken
mkdir -p "$source"
git ls-files -z | tar --null --files-from - --create | tar --extract --directory "$source"
(
  cd "$source"
  patch --quiet --fuzz 0 --strip 1 < tests/checker/broken.patch
  sed -i 's/^\[package\]$/&\nautobins = false/' broker/server/Cargo.toml
  printf '\n[[bin]]\nname = "milena-broken"\npath = "src/main.rs"\n' >> broker/server/Cargo.toml
  cargo build --quiet --locked -p milena-broker --target-dir target
)
export MILENA_BROKER=$source/target/debug/milena-broken

declare -A faults_of=([acks]='' [truncation]=Pause [votes]=RaceVotes [guard]='')
# With a short session timeout, unreachable brokers lose leadership sooner and have more to truncate.
export MILENA_CHECKER_SESSION_MS=2000

# The checker must fail with anomalies. A run that fails for another reason proves nothing.
catch() {
  local broken=$1 log=$CARGO_TARGET_DIR/broken-$1.log
  local begun=$SECONDS
  for seed in 1 2 3 4 5; do
    if MILENA_BROKEN=$broken MILENA_CHECKER_FAULTS=${faults_of[$broken]} MILENA_CHECKER_SEED=$seed MILENA_CHECKER_SECONDS=30 \
      cargo test --locked --workspace --test checker -- --nocapture acknowledged > "$log" 2>&1; then
      continue
    fi
    if grep -E '^ +[1-9][0-9]*  anomalies( of transactions.*)?$' "$log" > /dev/null; then
      echo "$broken: caught in $((SECONDS - begun)) s, seed $seed:"
      sed -n '/ [1-9][0-9]*  anomalies/,/^[A-Z]/p' "$log" | sed -n 1,5p
      return
    fi
  done
  echo "$broken: not caught, see $log" >&2
  exit 1
}

# Like catch, but with simulated clusters on a virtual clock.
simulate() {
  local begun=$SECONDS found
  found=$(MILENA_BROKEN=$1 cargo run --quiet --release --locked --target-dir "$source/target" \
    --manifest-path "$source/tests/sim/Cargo.toml" -- \
    many --seeds 2000 --find) || { echo "$1: not caught by the simulation" >&2; exit 1; }
  echo "$1: caught in $((SECONDS - begun)) s:"
  grep -A 1 ' failed: ' <<< "$found" | cut -c 1-200 | sed -n 1,2p
}

for each in ${*:-acks truncation votes guard reply stable}; do
  if [[ -v faults_of[$each] ]]; then catch "$each"; else simulate "$each"; fi
done
