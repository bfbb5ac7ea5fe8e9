#!/usr/bin/env bash
# The Kubernetes manifests in deploy/.
#
#   tools/manifests.sh render    writes deploy/kubernetes.yaml from the chart; needs helm
#   tools/manifests.sh schemas   checks it against the schemas of Kubernetes, and against the chart if helm is there; needs Python
#   tools/manifests.sh apply     installs both into an API server of its own, on loopback; needs etcd, kube-apiserver, kubectl and helm
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
values=image=REGISTRY/highwater:$(sed -n 's/^appVersion: //p' deploy/helm/Chart.yaml),store=s3://BUCKET/highwater

render() {
  echo '# Made from deploy/helm by tools/manifests.sh. Replace REGISTRY and BUCKET; docs/operations/kubernetes.md has the secrets.'
  helm template highwater deploy/helm --set "$values" | grep -v '^$\|^# Source'
}

schemas() {
  local python=${CARGO_TARGET_DIR:-target}/kubernetes-validate
  if ! "$python/bin/kubernetes-validate" --help >/dev/null 2>&1; then
    python3 -m venv --clear "$python" && "$python/bin/pip" install -q 'kubernetes-validate>=1.33,<2' ||
      { echo "skipped: kubernetes-validate cannot be installed (apt-get install -y python3-venv)"; return; }
  fi
  "$python/bin/kubernetes-validate" --strict deploy/kubernetes.yaml
  command -v helm >/dev/null || return 0
  render | diff deploy/kubernetes.yaml -
  helm template highwater deploy/helm --set "$values" --values deploy/helm/example-values.yaml >"$python/example.yaml"
  "$python/bin/kubernetes-validate" --strict "$python/example.yaml"
}

# expect WHAT VALUE OBJECT JSONPATH
expect() {
  local found
  found=$(kubectl get "$3" -o "jsonpath=$4")
  [ "$found" = "$2" ] || { echo "$1: $3 has $found instead of $2" >&2; exit 1; }
}

apply() {
  local host=127.$((1 + RANDOM % 250)).0.1 token
  work=$(mktemp -d) token=$(openssl rand -hex 16)
  trap 'kill -9 $(jobs -p); wait 2>/dev/null; rm -rf "$work"' EXIT
  openssl genrsa -out "$work/key" 2048 2>/dev/null
  echo "$token,admin,1,system:masters" >"$work/tokens"
  etcd --data-dir "$work/etcd" --listen-client-urls "http://$host:2379" --advertise-client-urls "http://$host:2379" \
    --listen-peer-urls "http://$host:2380" 2>"$work/etcd.log" &
  kube-apiserver --etcd-servers "http://$host:2379" --bind-address "$host" --advertise-address "$host" --endpoint-reconciler-type none \
    --cert-dir "$work" --token-auth-file "$work/tokens" --service-account-key-file "$work/key" --service-account-signing-key-file "$work/key" \
    --service-account-issuer "https://$host" --service-cluster-ip-range 10.0.0.0/24 2>"$work/api.log" &
  export KUBECONFIG=$work/config
  kubectl config set-cluster own --server "https://$host:6443" --certificate-authority "$work/apiserver.crt"
  kubectl config set-credentials own --token "$token"
  kubectl config set-context own --cluster own --user own
  kubectl config use-context own
  timeout 180 bash -c 'until kubectl get service kubernetes >/dev/null 2>&1; do sleep 2; done' || { tail "$work"/*.log; exit 1; }
  kubectl label namespace default pod-security.kubernetes.io/warn=restricted
  kubectl apply --validate=strict --warnings-as-errors -f deploy/kubernetes.yaml
  helm install second deploy/helm --values deploy/helm/example-values.yaml --set "$values,postgresPort=5432,extraArgs={--env=KAFKA_*}"
  expect "3 slots for 3500m" 2700m hpa/second '{.spec.metrics[0].external.target.averageValue}'
  expect "the limit of CPU" 4 statefulset/second '{.spec.template.spec.containers[0].resources.limits.cpu}'

  helm install third deploy/helm --set "$values,replicas=5,cores=500m,podLabels.streams=true"
  expect "a label that YAML reads as a boolean" true statefulset/third '{.spec.template.metadata.labels.streams}'
  helm upgrade third deploy/helm --reuse-values --set maxReplicas=8
  expect "the pods after turning the autoscaler on" 5 statefulset/third '{.spec.replicas}'
  kubectl scale statefulset/third --replicas 7
  helm upgrade third deploy/helm --reuse-values --set memory=8Gi
  expect "the pods that the autoscaler has added" 7 statefulset/third '{.spec.replicas}'
}

case ${1:-} in
  render) text=$(render) && echo "$text" >deploy/kubernetes.yaml ;;
  schemas | apply) "$1" ;;
  *) echo "manifests.sh: render, schemas or apply?" >&2; exit 2 ;;
esac
