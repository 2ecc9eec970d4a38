#!/usr/bin/env bash
# Runs the example on the Kubernetes of up.sh, from `helm install` to showing the partition assignments.
#
# `make demo` runs it after up.sh (starts a cluster) and images.sh (loads the images). Every step waits for a condition with a
# deadline. On the first failure, the script prints the cluster state and exits with status 1.
set -euo pipefail
source "$(dirname "$0")/paths.sh"

root=$(cd "$here/../.." && pwd)
example=$root/examples/truck_gps
namespace=${DEMO_NAMESPACE:-truck-gps}
operator_namespace=${DEMO_OPERATOR_NAMESPACE:-milena-system}
partitions=10
# The end-to-end tests briefly stop the operator, so they and the demo share a lock.
take_turn
cluster_runs || die "no Kubernetes responds at $KUBECONFIG: make demo starts one"

started=$SECONDS
section() { step=$*; printf '\n== %s   (%d s)\n' "$*" $((SECONDS - started)); }
say() { printf '   %s\n' "$*"; }
k() { kubectl -n "$namespace" "$@"; }
indent() { sed 's/^/   /'; }
# shown COMMAND...: prints the command as a user would type it in the repository, then runs it and prints its output.
shown() {
  local words=$*
  words=${words//"$root/"/}
  printf '   $ %s\n' "${words/#k /kubectl -n $namespace }"
  "$@" 2>&1 | indent
}

fail() {
  cause=$*
  exit 1
}

# Prints the cluster state if the demo fails.
report() {
  local status=$?
  ((status != 0)) || return 0
  printf '\nCluster state:\n' >&2
  {
    k get kafkaclusters,kafkatopics,pods,persistentvolumeclaims -o wide
    k get events --sort-by=.lastTimestamp | tail -n 15
    k logs -l app.kubernetes.io/part-of=truck-gps --prefix --tail=5 --max-log-requests=30 --ignore-errors
    kubectl -n "$operator_namespace" get pods -o wide
    kubectl -n "$operator_namespace" logs -l app.kubernetes.io/component=operator --tail=20 --ignore-errors
    k exec demo-broker-0 -- milena group describe dashboard
    owners dashboard
  } 2>&1 | indent >&2 || true
  printf '\nThe demo FAILED after %d s, in "%s": %s\n' $((SECONDS - started)) "${step:-}" "${cause:-a command has failed}" >&2
  exit "$status"
}
trap report EXIT

# wait_until SECONDS WHAT COMMAND...: retries the command until it succeeds, and fails the demo at the deadline.
wait_until() {
  local deadline=$((SECONDS + $1)) what=$2
  shift 2
  until "$@" >/dev/null 2>&1; do
    ((SECONDS < deadline)) || fail "$what: not within the deadline"
    sleep 0.3
  done
}

# live_pods APP: lists the pods that are not terminating.
live_pods() {
  k get pods -l "app.kubernetes.io/name=$1" \
    -o go-template='{{range .items}}{{if not .metadata.deletionTimestamp}}{{.metadata.name}}{{"\n"}}{{end}}{{end}}'
}

# owners APP: prints "POD [partitions]" for each live pod, from the last "owned" line in its log.
owners() {
  local lines
  lines=$(k logs -l "app.kubernetes.io/name=$1" --tail=-1 --max-log-requests=30 --ignore-errors 2>/dev/null | grep '^owned ' || true)
  awk '
    FNR == NR { live[$1] = 1; next }
    { member = $3; sub(/^member=/, "", member); list = $0; sub(/.*partitions=/, "", list)
      if (member in live) last[member] = list }
    END { for (member in last) print member, last[member] }
  ' <(live_pods "$1") <(printf '%s\n' "$lines") | sort
}

# shared_out MEMBERS: checks that the output of owners on standard input has MEMBERS members, that each partition has exactly one
# owner, and that the partitions are spread evenly.
shared_out() {
  awk -v members="$1" -v partitions="$partitions" '
    { count = 0
      for (i = 2; i <= NF; i++) { p = $i; gsub(/[][]/, "", p); if (p != "") { owned[p]++; count++ } }
      if (count > most) most = count
      if (NR == 1 || count < least) least = count }
    END {
      if (NR != members) exit 1
      for (p = 0; p < partitions; p++) if (owned[p] != 1) exit 1
      exit most - least > 1
    }'
}

group_is_shared_out() { owners "$1" | shared_out "$2"; }
print_owners() { owners "$1" | awk '{ pod = $1; $1 = ""; print pod ($0 == " []" ? "  idle" : " " $0) }' | indent; }

# owner_of PARTITION: prints the pod that owns the partition, given the output of owners on standard input.
owner_of() { awk -v p="$1" '{ for (i = 2; i <= NF; i++) { q = $i; gsub(/[][]/, "", q); if (q == p) print $1 } }'; }
idle_members() { awk '$2 == "[]" { print $1 }'; }

# A failed or interrupted upgrade or uninstall leaves a release that Helm cannot upgrade.
remove_stuck_release() {
  local status
  status=$(helm status milena --namespace "$operator_namespace" 2>/dev/null | awk '/^STATUS:/ { print $2 }') || return 0
  [[ $status == deployed ]] || shown helm uninstall milena --namespace "$operator_namespace" --no-hooks --wait
}

install_operator() {
  section "The operator, from the chart"
  remove_stuck_release
  shown helm upgrade --install milena "$root/charts/milena" --namespace "$operator_namespace" --create-namespace \
    --set "podAnnotations.demo=run-$(date +%s)" --hide-notes
  kubectl -n "$operator_namespace" rollout status deployment/milena-operator --timeout=90s | indent
}

# Removes an earlier demo first, so that each run shows all steps and uses the current images.
start_afresh() {
  kubectl create namespace "$namespace" >/dev/null 2>&1 || true
  [[ -n $(k get kafkaclusters -o name) ]] || return 0
  section "Removing an earlier demo"
  # Delete the applications first, so that they can leave their groups while a broker is still running.
  shown k delete deployments --all --timeout=60s
  k wait --for=delete pods -l app.kubernetes.io/part-of=truck-gps --timeout=60s >/dev/null
  shown k delete kafkatopics,kafkaclusters --all --cascade=foreground --timeout=90s
  shown k delete persistentvolumeclaims --all --timeout=60s
}

make_cluster() {
  section "A KafkaCluster and a KafkaTopic"
  local applied=$SECONDS
  shown k apply -f "$example/cluster.yaml" -f "$example/topic.yaml"
  k wait --for=condition=Ready kafkacluster/demo --timeout=90s >/dev/null
  k wait --for=condition=Ready kafkatopic/truck-gps --timeout=60s >/dev/null
  say "Both are Ready after $((SECONDS - applied)) s."
  echo
  shown k get kafkaclusters,kafkatopics
  echo
  shown k get statefulsets,pods,services,persistentvolumeclaims
}

start_example() {
  section "1000 trucks, a dashboard and a notification service"
  shown k apply -f "$example"
  for deployment in trucks dashboard notification; do
    k rollout status "deployment/$deployment" --timeout=60s >/dev/null
  done
  wait_until 45 "records reach the dashboard" logs_match dashboard '^dashboard .*partition=.*offset='
  wait_until 45 "records reach the notification service" logs_match notification '^notification .*partition=.*offset='
  say "Records arrive:"
  for app in trucks dashboard notification; do
    k logs "deployment/$app" --tail=200 | grep "^${app}[= ]" | tail -n 3 | indent
  done
}

logs_match() { k logs "deployment/$1" --tail=-1 | grep -q "$2"; }

show_picture() {
  local members=$1
  shift
  section "Group of $members: $*"
  shown k scale deployment/dashboard --replicas="$members"
  wait_until 60 "$members members share $partitions partitions" group_is_shared_out dashboard "$members"
  print_owners dashboard
}

# The replacement pod may join in time to get the partition. In that case, retry with another owner.
delete_an_owner() {
  section "An owner's pod is deleted: an idle member takes over"
  local before owner idle partition successor
  for partition in 0 4 8; do
    before=$(owners dashboard)
    owner=$(owner_of "$partition" <<<"$before")
    idle=$(idle_members <<<"$before")
    shown k delete pod "$owner" --wait=false
    wait_until 60 "partition $partition has a new owner" group_is_shared_out dashboard 12
    successor=$(owners dashboard | owner_of "$partition")
    if grep -qx "$successor" <<<"$idle"; then
      say "Partition $partition went from $owner to $successor, which was idle."
      print_owners dashboard
      return
    fi
    say "Partition $partition went from $owner to $successor, which is its replacement. Once more."
  done
  fail "no idle member took over"
}

# Checks that the first member never lost the partition that it still owns: each of its "owned" lines must contain it.
first_member_read_on() {
  local kept
  kept=$(owners dashboard | awk -v pod="$1" '$1 == pod { gsub(/[][]/, "", $2); print $2 }')
  [[ -z $(k logs "$1" | sed -n 's/^owned .*partitions=//p' | sed -n '/[0-9]/,$p' | grep -vw "${kept:-none}") ]] ||
    fail "$1 temporarily lost partition $kept"
  say "$1 has read partition $kept throughout: members pause only the partitions that move."
}

workers() {
  k logs -l app.kubernetes.io/name=notification --tail=-1 --max-log-requests=30 --ignore-errors 2>/dev/null |
    awk '/^worked / { sub(/^member=/, "", $3); print $3 }' | sort -u
}
all_work() { [[ $(workers | wc -l) == "$1" ]]; }

share_the_work() {
  section "A share group: 12 members work on $partitions partitions, and none is idle"
  shown k scale deployment/notification --replicas=12
  wait_until 120 "each of 12 members gets records" all_work 12
  workers | sed 's/$/  works/' | indent
  # Twelve members double the load of the brokers. On a busy machine, the dashboard could then not catch up in a later step.
  shown k scale deployment/notification --replicas=1
}

# Prints how many partitions of the topic each broker leads, from Kafka's metadata.
leaders() {
  k exec demo-broker-0 -- kafka-topics --bootstrap-server localhost:9092 --describe --topic truck_gps |
    grep -o 'Leader: [0-9]*' | sort | uniq -c | awk '{ print $1 }' | sort | xargs
}
leaders_are() { [[ $(leaders) == "$1" ]]; }

add_a_broker() {
  section "A fourth broker: replicas and leaders move to it"
  shown k exec demo-broker-0 -- milena balance
  shown k scale kafkacluster/demo --replicas=4
  wait_until 120 "four brokers share the leaders" leaders_are "2 2 3 3"
  k wait --for=condition=Balanced kafkacluster/demo --timeout=120s >/dev/null
  shown k exec demo-broker-0 -- milena balance
}

is_behind() { k exec demo-broker-0 -- milena group describe dashboard | awk 'NR > 1 { lag += $5 } END { exit lag < 2000 }'; }
has_partitions() { [[ $(k get kafkatopic truck-gps -o jsonpath='{.status.partitions}') == "$partitions" ]]; }
# Prints "MICROSECONDS TRUCK NUMBER PARTITION" for the positions that the live members have logged, in the order of reading.
positions() {
  k logs -l app.kubernetes.io/name=dashboard --tail=-1 --max-log-requests=30 | sed -n '/^read /{s/^read //; s/[a-z]*=//g; p}' | sort -n
}
reads_all_partitions() { group_is_shared_out dashboard 4 && (($(positions | awk '$4 >= 10' | wc -l) >= 100)); }
has_no_pods() { [[ -z $(k get pods -l app.kubernetes.io/name=dashboard -o name) ]]; }

add_partitions() {
  section "Twice the partitions, while the dashboard is behind"
  shown k scale deployment/dashboard --replicas=0
  wait_until 60 "the dashboard stops" has_no_pods
  wait_until 60 "the dashboard falls behind" is_behind
  partitions=20
  shown k patch kafkatopic truck-gps --type merge -p '{"spec":{"partitions":20}}'
  wait_until 60 "the topic has $partitions partitions" has_partitions
  shown k scale deployment/dashboard --replicas=4
  wait_until 120 "the dashboard reads the new partitions" reads_all_partitions
  shown k exec demo-broker-0 -- milena group list
  # A rebalance may repeat a position.
  positions | awk '
    !seen[$2, $3]++ { count++; if (($2 in last) && $3 != last[$2] + 1) { print "wrong position: " $0; wrong = 1 }; last[$2] = $3 }
    END { if (!wrong) print count " positions of " length(last) " trucks: none is missing, and each truck is in order."; exit wrong }
  ' | indent || fail "the dashboard has skipped or reordered a position"
}

refuse_decrease() {
  section "Partitions never shrink"
  local message
  printf '   $ %s\n' "kubectl -n $namespace patch kafkatopic truck-gps --type merge -p '{\"spec\":{\"partitions\":5}}'"
  if message=$(k patch kafkatopic truck-gps --type merge -p '{"spec":{"partitions":5}}' 2>&1); then
    fail "a decrease from $partitions to 5 partitions was accepted: $message"
  fi
  indent <<<"$message"
  grep -qw "$partitions" <<<"$message" && grep -qw 5 <<<"$message" || fail "the error message does not name both numbers"
  [[ $(k get kafkatopic truck-gps -o jsonpath='{.spec.partitions}') == "$partitions" ]] || fail "the topic's partitions changed"
}

go_on() {
  local bootstrap
  bootstrap=$(k get kafkacluster demo -o jsonpath='{.status.listeners[0].bootstrapServers}')
  section "The demo is running. Next steps"
  cat <<TEXT | indent
export KUBECONFIG=$KUBECONFIG

The clusters and topics:                 kubectl -n $namespace get milena
The records, as they arrive:             kubectl -n $namespace logs -f deployment/dashboard
Scale, and show the assignment:          kubectl -n $namespace scale deployment/dashboard --replicas=3
                                         kubectl -n $namespace logs -l app.kubernetes.io/name=dashboard --tail=-1 --max-log-requests=12 | grep ^owned
More partitions:                         kubectl -n $namespace patch kafkatopic truck-gps --type merge -p '{"spec":{"partitions":40}}'
The broker comes back with its data:     kubectl -n $namespace delete pod demo-broker-0
Clients in the cluster connect to:       $bootstrap
A client on this machine:                hack/kubernetes/inside.sh kcat -b $bootstrap -L

make kubernetes-down removes the cluster.
TEXT
}

install_operator
start_afresh
make_cluster
start_example
show_picture 1 "one member owns all partitions"
first_member=$(live_pods dashboard)
show_picture 4 "fewer members than partitions, some own several"
show_picture 10 "as many members as partitions, each owns one"
show_picture 12 "more members than partitions, two are idle"
first_member_read_on "$first_member"
delete_an_owner
share_the_work
add_a_broker
add_partitions
refuse_decrease
go_on
printf '\nThe demo passed in %d s.\n' $((SECONDS - started))
