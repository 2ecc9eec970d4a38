#!/usr/bin/env bash
# Builds brokers that break a promise and shows that each is caught: acks before replication (`acks`), logs that are not cut off
# where they part (`truncation`), votes that are forgotten (`votes`), records of transactions that their coordinator does not know
# (`guard`), decisions that are answered before they are committed (`reply`), a last stable offset that a marker moves before it is
# committed (`stable`). The checker catches the first four, the simulation the last two, whose moments are short. Prints what each
# took.
#
# The broken code is a patch on a copy of the tracked files. The binary has a name of its own, and is never in a default build. The
# copy has a target directory of its own: in a shared one Cargo takes its libraries for those of this checkout.
set -euo pipefail
cd "$(dirname "$0")/../.."
source=$CARGO_TARGET_DIR/broken
mkdir -p "$source"
git ls-files -z | tar --null --files-from - --create | tar --extract --directory "$source"
(
  cd "$source"
  patch --quiet --strip 1 < tests/checker/broken.patch
  sed -i 's/^\[package\]$/&\nautobins = false/' broker/server/Cargo.toml
  printf '\n[[bin]]\nname = "milena-broken"\npath = "src/main.rs"\n' >> broker/server/Cargo.toml
  cargo build --quiet --locked -p milena-broker --target-dir target
)
export MILENA_BROKER=$source/target/debug/milena-broken

declare -A faults_of=([acks]='' [truncation]=Pause [votes]=RaceVotes [guard]='')
# Brokers that are away lose their leaderships soon, and have more to cut off.
export MILENA_CHECKER_SESSION_MS=2000

# The checker's last words must be anomalies: a run that fails otherwise shows nothing.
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

# The same with clusters under a virtual clock.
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
