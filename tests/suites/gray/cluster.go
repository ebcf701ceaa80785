package main

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"quorate/tests/harness"
)

type cluster struct {
	*harness.Cluster
	network *harness.Network
}

// newCluster does not start the members, so that a scenario can set their flags.
func newCluster(name string, network *harness.Network, binaries []string) *cluster {
	var config harness.Config
	if *logDir != "" {
		config.LogDir = filepath.Join(*logDir, name)
		check(os.MkdirAll(config.LogDir, 0o700) == nil, "cannot create %s", config.LogDir)
	}
	if *useTLS {
		config.TLS = &harness.Certificate{}
	}
	c := &cluster{harness.New(config, binaries...), network}
	network.Place(c.Cluster)
	return c
}

// connect uses the keepalive settings of the Kubernetes API server.
func (c *cluster) connect(members ...*harness.Member) *clientv3.Client {
	config := clientv3.Config{TLS: c.ClientTLS, Logger: zap.NewNop(), DialKeepAliveTime: 30 * time.Second, DialKeepAliveTimeout: 10 * time.Second}
	for _, m := range members {
		config.Endpoints = append(config.Endpoints, m.ClientURL)
	}
	client := must(clientv3.New(config))
	c.Cleanup(func() { client.Close() })
	return client
}

// metric returns the sum of the member's series that begin with the prefix. A missing series is an error, because a target of zero
// would always be met. Only etcd may lack Quorate's own series.
func metric(m *harness.Member, prefix string) float64 {
	var text string
	m.Await("serves metrics", func() (ok bool) {
		text, ok = harness.Get(m.MetricsURL + "/metrics")
		return ok
	})
	isOptional := strings.HasPrefix(prefix, "quorate_") && !strings.Contains(text, "\nquorate_")
	check(isOptional || strings.Contains(text, "\n"+prefix), "%s has no metric %s", m.Name, prefix)
	return harness.SumSeries(text, prefix)
}

func (c *cluster) total(prefix string) (sum int) {
	for _, m := range c.Members {
		sum += int(metric(m, prefix))
	}
	return sum
}

// leader returns the index of a member that believes that it leads.
func (c *cluster) leader() (leader int) {
	await("a member leads", func() bool {
		for index, m := range c.Members {
			text, _ := harness.Get(m.MetricsURL + "/metrics")
			if leader = index; strings.Contains(text, "\netcd_server_is_leader 1\n") {
				return true
			}
		}
		return false
	})
	return leader
}

func withTimeout(timeout time.Duration, call func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	return call(ctx)
}
