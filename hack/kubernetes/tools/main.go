// Every command that a test cluster needs, in one program that is compiled and linked once. The name under which the
// program is called chooses the command; under its own name it lists them all. The tag `clients` leaves out what the
// nodes of a cluster run, which kind brings along.
package main

import (
	"fmt"
	"os"
	"path/filepath"

	helm "helm.sh/helm/v4/pkg/cmd"
	helmkube "helm.sh/helm/v4/pkg/kube"
	_ "k8s.io/client-go/plugin/pkg/client/auth" // How clients of any cluster log in.
	"k8s.io/component-base/cli"
	"k8s.io/component-base/logs"
	kubectl "k8s.io/kubectl/pkg/cmd"
	"k8s.io/kubectl/pkg/cmd/util"
	kind "sigs.k8s.io/kind/cmd/kind/app"
)

var commands = map[string]func(){
	"helm":    runHelm,
	"kind":    kind.Main,
	"kubectl": runKubectl,
}

func main() {
	if run, known := commands[filepath.Base(os.Args[0])]; known {
		run()
		return
	}
	for name := range commands {
		fmt.Println(name)
	}
}

func fail(err error) {
	fmt.Fprintln(os.Stderr, err)
	os.Exit(1)
}

func runHelm() {
	helmkube.ManagedFieldsManager = "helm"
	command, err := helm.NewRootCmd(os.Stdout, os.Args[1:], helm.SetupLogging)
	if err != nil {
		fail(err)
	}
	// It has printed its error itself.
	if command.Execute() != nil {
		os.Exit(1)
	}
}

func runKubectl() {
	// The flag -v counts while the command is still being put together.
	_, _ = logs.GlogSetter(kubectl.GetLogVerbosity(os.Args))
	if err := cli.RunNoErrOutput(kubectl.NewDefaultKubectlCommand()); err != nil {
		util.CheckErr(err)
	}
}
