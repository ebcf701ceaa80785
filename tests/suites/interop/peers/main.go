// Command peers checks what a mixed cluster relies on in its members' protocol. See docs/internals/testing.md.
package main

import (
	"context"
	"fmt"
	"os"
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

func main() {
	scenarios := map[string]func(*cluster){"fence": fence, "encodings": encodings}
	if len(os.Args) != 5 || scenarios[os.Args[1]] == nil {
		fmt.Fprintln(os.Stderr, "usage: peers fence|encodings ETCD ETCD ETCD")
		os.Exit(2)
	}
	c := newCluster(os.Args[2:]...)
	defer c.Close()
	c.start()
	scenarios[os.Args[1]](c)
}

// newCluster does not start the members, so that the caller can defer Close first.
func newCluster(binaries ...string) *cluster {
	return &cluster{Cluster: harness.New(harness.Config{}, binaries...)}
}

func (c *cluster) start() {
	c.Start()
	for _, m := range c.Members {
		c.members = append(c.members, &member{m, must(clientv3.New(clientv3.Config{Endpoints: []string{m.ClientURL}, Logger: zap.NewNop()}))})
	}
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

func must[T any](value T, err error) T { return harness.Must(value, err) }

var check, await = harness.Check, harness.Await
