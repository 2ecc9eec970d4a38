#!/usr/bin/env bash
# Puts the commands of a test cluster into the cache. Where micromamba is at hand and Docker is not, conda-forge has them
# ready-made; kind, which only Docker needs, is not among them. Elsewhere Go compiles them: one program of tools/, once per
# pinned version, and a link to it for each command.
# Usage: tools.sh all | tools.sh clients (kubectl, helm and kind, enough where Docker runs the cluster)
#        tools.sh, for the kind of cluster that up.sh makes here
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

# Reports each package as `done/total: package`, and passes on what else Go says.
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
  say "conda-forge does not have them for this machine: compiling"
fi
! has all "$pin" || exit 0
! has "$form" "$pin" || exit 0
cd "$here/tools"
compile
mv "$program.new" "$program"
for name in $("$program"); do ln -sf kubernetes "$bin/$name"; done
echo "$form $pin" > "$program.pin"
