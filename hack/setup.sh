#!/usr/bin/env bash
# Installs the Debian or Ubuntu packages that building and testing need, and only those that are missing.
# The demo's Kubernetes has a separate, shorter list in hack/kubernetes/packages.sh.
set -euo pipefail

declare -A package_of=(
  [cc]=build-essential [make]=make [curl]=curl [python3]=python3 [java]=openjdk-17-jdk-headless
  [javac]=openjdk-17-jdk-headless [mvn]=maven [node]=nodejs [npm]=npm [kcat]=kcat [ip]=iproute2 [nft]=nftables [openssl]=openssl
  [rsync]=rsync
  [mkfs.ext4]=e2fsprogs [mkfs.btrfs]=btrfs-progs
)

missing=()
for command in "${!package_of[@]}"; do
  command -v "$command" > /dev/null || missing+=("${package_of[$command]}")
done
python3 -c 'import ensurepip, venv' 2> /dev/null || missing+=(python3-venv)
"$(dirname "$0")/toolchains.sh"

if ((${#missing[@]})); then
  mapfile -t missing < <(printf '%s\n' "${missing[@]}" | sort -u)
  # Kafka needs Java 17 or newer. Releases that no longer have 17 have a newer default.
  if [[ ${missing[*]} == *openjdk* ]]; then
    sudo=$([[ $EUID -eq 0 ]] || echo sudo)
    $sudo apt-get update -q
    apt-cache show openjdk-17-jdk-headless 2> /dev/null | grep '^Version' > /dev/null || missing=("${missing[@]/openjdk-17/default}")
  fi
  "$(dirname "$0")/kubernetes/packages.sh" "${missing[@]}"
fi
