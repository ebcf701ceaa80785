package main

import (
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"strings"

	"go.etcd.io/etcd/client/pkg/v3/transport"

	"quorate/tests/harness"
)

const (
	// Each worker has its own /run, and one cluster at a time. So its libraries find the current files here.
	clusterDir     = "/run/cluster"
	user, password = "root", "secret"
)

// certificate returns the one that all parties share, or nil without -tls.
func certificate() *harness.Certificate {
	if !*useTLS {
		return nil
	}
	shared := &harness.Certificate{Nameless: true}
	for _, c := range allClients {
		for host := 1; host <= memberCount; host++ {
			shared.Addresses = append(shared.Addresses, net.IPv4(10, 77, byte(c.subnet), byte(host)))
		}
	}
	return shared
}

// memberURL also suits an address that forwards TCP to a member.
func memberURL(address string) string {
	if *useTLS {
		return "https://" + address
	}
	return "http://" + address
}

func clientTLS(endpoint string) *tls.Config {
	if !strings.HasPrefix(endpoint, "https://") {
		return nil
	}
	return must(transport.TLSInfo{TrustedCAFile: clusterDir + "/ca.pem", CertFile: clusterDir + "/cert.pem", KeyFile: clusterDir + "/key.pem"}.ClientConfig())
}

// endpointFlags suit both etcdctl and the gRPC proxy.
func endpointFlags(addresses []string) []string {
	var urls []string
	for _, address := range addresses {
		urls = append(urls, memberURL(address))
	}
	flags := []string{"--endpoints=" + strings.Join(urls, ",")}
	if *useTLS {
		flags = append(flags, strings.Fields(fmt.Sprintf("--cacert=%[1]s/ca.pem --cert=%[1]s/cert.pem --key=%[1]s/key.pem", clusterDir))...)
	}
	return flags
}

func enableAuth(endpoint string) {
	admin := connect(endpoint)
	defer admin.Close()
	ctx, cancel := context.WithTimeout(context.Background(), clientTimeout)
	defer cancel()
	must(admin.UserAdd(ctx, user, password))
	must(admin.UserGrantRole(ctx, user, "root"))
	must(admin.AuthEnable(ctx))
}
