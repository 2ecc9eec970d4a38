//go:build !clients

package main

import (
	"context"
	"os"
	_ "time/tzdata" // The time zones of CronJobs.

	"github.com/spf13/cobra"
	"go.etcd.io/etcd/server/v3/etcdmain"
	"k8s.io/component-base/cli"
	_ "k8s.io/component-base/logs/json/register"
	_ "k8s.io/component-base/metrics/prometheus/clientgo"
	_ "k8s.io/component-base/metrics/prometheus/version"
	apiserver "k8s.io/kubernetes/cmd/kube-apiserver/app"
	manager "k8s.io/kubernetes/cmd/kube-controller-manager/app"
	proxy "k8s.io/kubernetes/cmd/kube-proxy/app"
	scheduler "k8s.io/kubernetes/cmd/kube-scheduler/app"
	kubeadm "k8s.io/kubernetes/cmd/kubeadm/app"
	"k8s.io/kubernetes/cmd/kubeadm/app/util/errors"
	kubelet "k8s.io/kubernetes/cmd/kubelet/app"
)

func init() {
	commands["coredns"] = runDNS
	commands["etcd"] = func() { etcdmain.Main(os.Args) }
	commands["kubeadm"] = func() { errors.HandleError(kubeadm.Run()) }
	commands["kube-apiserver"] = func() { run(apiserver.NewAPIServerCommand()) }
	commands["kube-controller-manager"] = func() { run(manager.NewControllerManagerCommand()) }
	commands["kube-proxy"] = func() { run(proxy.NewProxyCommand()) }
	commands["kube-scheduler"] = func() { run(scheduler.NewSchedulerCommand()) }
	commands["kubelet"] = func() { run(kubelet.NewKubeletCommand(context.Background())) }
}

func run(command *cobra.Command) {
	os.Exit(cli.Run(command))
}
