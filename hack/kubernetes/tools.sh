#!/usr/bin/env bash
# Installs the commands of a test cluster into the cache. With micromamba and without Docker, they come from conda-forge; kind is
# not included, because only Docker needs it. Otherwise Go compiles tools/ into one program, once per pinned version, with a
# symbolic link for each command.
# Usage: tools.sh all | tools.sh clients (kubectl, helm and kind, enough if Docker runs the cluster)
#        Without an argument, installs what up.sh needs on this machine.
set -euo pipefail
source "$(dirname "$0")/paths.sh"

form=${1:-$(has_docker && echo clients || echo all)}
[[ $form == all || $form == clients ]] || die "usage: tools.sh [all | clients]"
program=$bin/kubernetes
ready_made=(kubernetes-{server,node,client}=1.34.3 kubernetes-helm=4.2.0 etcd=3.4.16 coredns=1.8.4)

number=${kubernetes_version#v}
IFS=. read -r major minor _ <<< "$number"
prefix=k8s.io/component-base/version
ldflags="-s -w -X $prefix.gitVersion=$kubernetes_version -X $prefix.gitMajor=$major -X $prefix.gitMinor=$minor"
ldflags+=" -X k8s.io/client-go/pkg/version.gitVersion=$kubernetes_version"
pin=$(cat "$here"/tools/{go.mod,*.go} <(echo "$ldflags") | sha256sum)

has() { [[ -x $bin/kubectl && $(cat "$program.pin" 2> /dev/null) == "$*" ]]; }

install() {
  ! has "${ready_made[@]}" || return 0
  micromamba create --yes --quiet --prefix "$base/conda" --override-channels --channel conda-forge "${ready_made[@]}" || return
  ln -sf "$base"/conda/bin/* "$bin/"
  echo "${ready_made[*]}" > "$program.pin"
}

# Prints each compiled package as `done/total: package`, and passes Go's other output through.
compile() {
  local packages count=0 line
  packages=$(quick_go list -tags "$form" -deps -f '{{if .Stale}}{{.ImportPath}}{{end}}' . | wc -l)
  quick_go build -v -tags "$form" -ldflags "$ldflags" -o "$program.new" . 2>&1 | while read -r line; do
    [[ $line == *[\ :]* ]] || line="$((++count))/$packages: $line"
    printf '%s\n' "$line"
  done
}

mkdir -p "$bin"
exec 8> "$program.lock"
flock 8
if command -v micromamba > /dev/null && ! has_docker; then
  ! install || exit 0
  say "conda-forge does not have the tools for this machine: compiling them"
fi
! has all "$pin" || exit 0
! has "$form" "$pin" || exit 0
cd "$here/tools"
compile
mv "$program.new" "$program"
for name in $("$program"); do ln -sf kubernetes "$bin/$name"; done
echo "$form $pin" > "$program.pin"
