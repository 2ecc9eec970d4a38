//go:build !clients

package main

import (
	"os"

	"github.com/coredns/caddy"
	"github.com/coredns/coredns/core/dnsserver"
	_ "github.com/coredns/coredns/plugin/bind"
	_ "github.com/coredns/coredns/plugin/cache"
	_ "github.com/coredns/coredns/plugin/errors"
	_ "github.com/coredns/coredns/plugin/kubernetes"
	_ "github.com/coredns/coredns/plugin/ready"
)

// runDNS runs CoreDNS with only the plugins that a cluster's DNS needs: `coredns -conf FILE`. CoreDNS's own main is not used,
// because it registers global flags that the kubelet and kubectl would also pick up.
func runDNS() {
	dnsserver.Directives = []string{"bind", "ready", "errors", "cache", "kubernetes"}
	caddy.TrapSignals()
	path := os.Args[2]
	text, err := os.ReadFile(path)
	if err != nil {
		fail(err)
	}
	server, err := caddy.Start(caddy.CaddyfileInput{Filepath: path, Contents: text, ServerTypeName: "dns"})
	if err != nil {
		fail(err)
	}
	server.Wait()
}
