package main

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"quorate/tests/harness"
)

const anyMember = "m?"

type member struct {
	*harness.Member
	client *clientv3.Client
	id     uint64
}

type cluster struct {
	*harness.Cluster
	ctx     context.Context
	cancel  func()
	members []*member
	victim  *member
	// A pattern for the member that the first finding has to name; empty for the cluster.
	blamed string
	// The doctor's flags. By default, it is given one member other than the victim.
	arguments []string
	// A cgroup can only be removed after its processes have exited.
	cgroup string
}

func newCluster(run int) *cluster {
	c := &cluster{Cluster: harness.New(harness.Config{Relays: true})}
	c.ctx, c.cancel = context.WithCancel(context.Background())
	for range 3 {
		c.addMember()
	}
	c.choose(c.members[run%3])
	return c
}

func binary(isEtcd bool) string {
	if isEtcd {
		return filepath.Join(*goBin, "etcd")
	}
	return filepath.Join(*ours, "etcd")
}

func (c *cluster) addMember() { c.members = append(c.members, &member{Member: c.Add(binary(*onEtcd))}) }

func (c *cluster) choose(victim *member) { c.victim, c.blamed = victim, victim.Name }

func (c *cluster) others() []*member {
	return slices.DeleteFunc(slices.Clone(c.members), func(m *member) bool { return m == c.victim })
}

func (c *cluster) leader() *member {
	id := must(c.others()[0].client.Status(c.ctx, c.others()[0].ClientURL)).Leader
	return c.members[slices.IndexFunc(c.members, func(m *member) bool { return m.id == id })]
}

// chooseFollower is for faults that would make a leader step down first.
func (c *cluster) chooseFollower() {
	if c.victim == c.leader() {
		c.choose(c.others()[0])
	}
}

// start returns when all members serve, and leaves a light load running.
func (c *cluster) start() {
	c.Start()
	for _, m := range c.members {
		m.client = must(clientv3.New(clientv3.Config{Endpoints: []string{m.ClientURL}, TLS: c.ClientTLS, Logger: zap.NewNop(), Context: c.ctx}))
		c.Cleanup(func() { m.client.Close() })
		m.id = must(m.client.Status(c.ctx, m.ClientURL)).Header.MemberId
	}
	n := 0
	c.every(40*time.Millisecond, func() {
		n++
		go c.members[n%3].client.Put(c.ctx, "/background/key", "value")
	})
}

func (c *cluster) every(interval time.Duration, action func()) {
	go func() {
		for ; c.ctx.Err() == nil; time.Sleep(interval) {
			action()
		}
	}()
}

func (c *cluster) stop() {
	c.cancel()
	c.Close()
	if c.cgroup != "" {
		os.Remove(c.cgroup)
	}
}

// doctor returns the first finding's ID and member, and all findings. It panics if the exit status does not match them.
func (c *cluster) doctor() (first, output string) {
	command := exec.Command(filepath.Join(*ours, "etcdctl"), append([]string{"doctor", "-w", "json"}, c.arguments...)...)
	if !strings.Contains(strings.Join(c.arguments, " "), "--endpoints") {
		command.Args = append(command.Args, "--endpoints="+c.others()[0].ClientURL)
	}
	text, _ := command.Output()
	var diagnosis struct {
		Findings []struct{ ID, Severity, Member, Evidence string }
	}
	check(json.Unmarshal(text, &diagnosis))
	status := 0
	for n, finding := range diagnosis.Findings {
		status = max(status, slices.Index([]string{"healthy", "warning", "critical"}, finding.Severity))
		if n == 0 {
			first = strings.TrimSpace(finding.ID + " " + finding.Member)
		}
	}
	if command.ProcessState.ExitCode() < status || status == 0 && !command.ProcessState.Success() {
		panic(fmt.Sprintf("%s with %s", command.ProcessState, text))
	}
	return first, fmt.Sprint(diagnosis.Findings)
}
