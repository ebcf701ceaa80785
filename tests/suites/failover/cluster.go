package main

import (
	"context"
	"slices"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"quorate/tests/harness"
)

type member struct {
	*harness.Member
	client *clientv3.Client
}

type cluster struct {
	*harness.Cluster
	members []*member
}

// newCluster does not start the members, so that the caller can defer Close first.
func newCluster(binaries ...string) *cluster {
	config := harness.Config{LogDir: *logDir, Relays: true, RoundTrip: *rtt}
	if *useTLS {
		config.TLS = &harness.Certificate{}
	}
	return &cluster{Cluster: harness.New(config, binaries...)}
}

func (c *cluster) start() {
	c.Start()
	for _, m := range c.Members {
		c.members = append(c.members, &member{m, c.connect(m)})
	}
	c.awaitLeader()
}

func (c *cluster) connect(m *harness.Member) *clientv3.Client {
	return must(clientv3.New(clientv3.Config{Endpoints: []string{m.ClientURL}, TLS: c.ClientTLS, Logger: zap.NewNop()}))
}

// restart also replaces the member's client, whose reconnect backoff would outlast the restart.
func (c *cluster) restart(m *member) {
	m.Restart()
	m.client.Close()
	m.client = c.connect(m.Member)
}

// awaitLeader waits until every member serves linearizable reads under the same leader.
func (c *cluster) awaitLeader() (leader *member, term uint64) {
	await("all members follow one leader", func() bool {
		ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
		defer cancel()
		leader, term = nil, 0
		for _, m := range c.members {
			if _, err := m.client.Get(ctx, "health"); err != nil {
				return false
			}
			status, err := m.client.Status(ctx, m.ClientURL)
			if err != nil || term != 0 && status.RaftTerm != term {
				return false
			}
			term = status.RaftTerm
			if status.Leader == status.Header.MemberId {
				leader = m
			}
		}
		return leader != nil
	})
	return leader, term
}

func (c *cluster) without(m *member) []*member {
	return slices.DeleteFunc(slices.Clone(c.members), func(other *member) bool { return other == m })
}

// inject starts the fault of a round, and returns the function that ends it.
func (c *cluster) inject(round int, m *member) (heal func()) {
	faults := strings.Split(*faultList, ",")
	switch fault := faults[round%len(faults)]; fault {
	case "kill":
		m.Kill()
		return func() { c.restart(m) }
	case "freeze":
		m.Freeze()
		return m.Thaw
	case "partition":
		m.Partition()
		return m.Heal
	default:
		panic("unsupported fault: " + fault)
	}
}
