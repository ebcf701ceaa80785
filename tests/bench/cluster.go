package main

import (
	"cmp"
	"context"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"quorate/tests/harness"
)

var background = context.Background()

type member struct {
	*harness.Member
	client *clientv3.Client
	// It is nil without the option disk.
	volume *volume
	// The directory of its memory cgroup, if it has one.
	group     string
	wasKilled atomic.Bool
}

type cluster struct {
	*harness.Cluster
	run
	members []*member
}

func startCluster(r run, size int) *cluster {
	c := newCluster(r, size)
	c.start()
	return c
}

func newCluster(r run, size int) *cluster {
	config := harness.Config{Dir: r.dir, LogDir: *logDir}
	if r.options["rtt"] != "" {
		check(!r.has("production"), "production has its own round trip")
		config.Relays, config.RoundTrip = true, time.Duration(r.number("rtt"))*time.Millisecond
	}
	if r.has("tls") {
		config.TLS = &harness.Certificate{CommonName: "bench", RSA: true}
	}
	c := &cluster{Cluster: harness.New(config, slices.Repeat([]string{r.binary("etcd")}, size)...), run: r}
	delays := must(filepath.Abs(cmp.Or(*wrapper, filepath.Join(*quorateDir, "production"))))
	for _, m := range c.Members {
		// The wrapper's own proxy adds the round trip. A relay in this process would be delayed by the load generator.
		if r.has("production") {
			advertised, listening := m.ProxyPeerURL()
			m.Wrapper = []string{delays, advertised, listening}
		} else if r.has("fsync") {
			m.Wrapper = []string{delays, "--fsync-only"}
		}
		m.Flags = []string{"--quota-backend-bytes=17179869184"}
		if r.has("early-commit") && r.isOurs() {
			m.Flags = append(m.Flags, "--feature-gates=EarlyCommit=true")
		}
		for _, flag := range r.flags {
			m.Flags = append(m.Flags, strings.ReplaceAll(flag, "NAME", m.Name))
		}
		c.members = append(c.members, &member{Member: m})
	}
	return c
}

func (c *cluster) start() {
	c.Start()
	for _, m := range c.members {
		m.client = c.connect(m)
	}
}

// leader returns its index in members.
func (c *cluster) leader() int {
	leader := slices.IndexFunc(c.members, func(m *member) bool {
		status := must(m.client.Status(background, m.ClientURL))
		return status.Leader == status.Header.MemberId
	})
	check(leader >= 0, "the cluster has no leader")
	return leader
}

func (r run) binary(name string) string { return must(filepath.Abs(filepath.Join(r.binaries, name))) }

// connect returns a new connection, which closes with the cluster.
func (c *cluster) connect(m *member) *clientv3.Client {
	client := must(clientv3.New(clientv3.Config{Endpoints: []string{m.ClientURL}, TLS: c.ClientTLS, Logger: zap.NewNop()}))
	c.Cleanup(func() { client.Close() })
	return client
}

// restart returns the seconds from the start until readiness. It stops a running member gracefully first, and replaces its client,
// whose reconnect backoff would outlast the restart.
func (c *cluster) restart(m *member) float64 {
	m.client.Close()
	m.Stop()
	start := time.Now()
	m.Start()
	m.AwaitReady()
	took := time.Since(start)
	m.client = c.connect(m)
	return took.Seconds()
}

// swapForLearner removes a member, adds a learner, and returns the learner's ID.
func swapForLearner(client *clientv3.Client, removed uint64, peerURL string) uint64 {
	removeMember(client, removed)
	return addLearner(client, peerURL)
}

// removeMember and addLearner repeat their request, because a leader accepts changes once its members have been connected for 5 s.
func removeMember(client *clientv3.Client, id uint64) {
	await("the removal", func() bool { _, err := client.MemberRemove(background, id); return err == nil })
}

func addLearner(client *clientv3.Client, peerURL string) (added uint64) {
	await("the addition", func() bool {
		response, err := client.MemberAddAsLearner(background, []string{peerURL})
		if err == nil {
			added = response.Member.ID
		}
		return err == nil
	})
	return added
}
