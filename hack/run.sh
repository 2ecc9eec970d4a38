#!/usr/bin/env bash
# Runs one broker with its console in the foreground, and prints what to try once it serves clients.
# Usage: run.sh BINARY, where BINARY is the program `milena`
set -euo pipefail
milena=$(printf %q "$1")

next_steps() {
  cat << TEXT

Milena runs at localhost:9092 and stores its data in $PWD/data. Ctrl-C stops it.
This build is not optimised. For real work, use: cargo install --locked --path broker/tools

Try these in another terminal:

  1. Write a record:    echo world | $milena kafka-console-producer --bootstrap-server localhost:9092 --topic hello
  2. Read it:           $milena kafka-console-consumer --bootstrap-server localhost:9092 --topic hello --from-beginning
  3. Open the console:  http://localhost:8080/

TEXT
}

# Only the broker reacts to Ctrl-C, so that its clean shutdown is shown and awaited.
trap : INT
RUST_LOG=${RUST_LOG:-info},milena_broker::startup=info "$1" broker 2>&1 | {
  trap '' INT
  while IFS= read -r line; do
    printf '%s\n' "$line"
    [[ $line != *'broker started'* ]] || next_steps
  done
}
