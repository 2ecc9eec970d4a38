#!/usr/bin/env bash
# Prints the glibc version that a program needs. Fails if Ubuntu 22.04, the oldest supported distribution, lacks it.
# Usage: glibc.sh BINARY
set -euo pipefail

supported=2.35
# Packed relocations need glibc 2.36, but their version has no number.
needed=$(objdump -p "$1" | sed s/GLIBC_ABI_DT_RELR/GLIBC_2.36/ | grep -oP 'GLIBC_\K[0-9.]+' | sort -uV | tail -n 1)
echo "$needed"
if ! printf '%s\n' "$needed" "$supported" | sort -CV; then
  echo "$(basename "$1") needs glibc $needed, so it does not run on Ubuntu 22.04. Build a release on Debian 12." >&2
  exit 1
fi
