#!/bin/sh
# Cargo calls this instead of rustc for Milena's own crates during `make coverage`. The other crates need no second build.
exec "$@" -Cinstrument-coverage -Cllvm-args=-runtime-counter-relocation
