// One program with all commands that a test cluster needs, so that they are compiled and linked once. The name that it is called
// by selects the command; under any other name it lists all commands. The build tag `clients` omits the cluster components, which
// kind provides.
package main

import (
	"fmt"
	"os"
	"path/filepath"

	helm "helm.sh/helm/v4/pkg/cmd"
	helmkube "helm.sh/helm/v4/pkg/kube"
	_ "k8s.io/client-go/plugin/pkg/client/auth" // Registers the client authentication plugins.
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
	// The command has already printed its error.
	if command.Execute() != nil {
		os.Exit(1)
	}
}

func runKubectl() {
	// Apply the -v flag early, so that it also affects logging while the command is being constructed.
	_, _ = logs.GlogSetter(kubectl.GetLogVerbosity(os.Args))
	if err := cli.RunNoErrOutput(kubectl.NewDefaultKubectlCommand()); err != nil {
		util.CheckErr(err)
	}
}
