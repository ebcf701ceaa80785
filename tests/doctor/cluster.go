package main

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

const anyMember = "m?"

type member struct {
	name, binaries                      string
	endpoint, peer, listenPeer, metrics string
	flags, environment                  []string
	process                             *exec.Cmd
	client                              *clientv3.Client
	relay                               *relay
	id                                  uint64
}

type cluster struct {
	ctx       context.Context
	cancel    func()
	dir, host string
	members   []*member
	victim    *member
	// A pattern for the member that the first finding has to name; empty for the cluster.
	blamed string
	// The doctor's flags. By default, it is given one member other than the victim.
	arguments []string
	cleanups  []func()
}

func newCluster(run int) *cluster {
	// A loopback address of its own, on which every port is free.
	c := &cluster{dir: must(os.MkdirTemp("", "doctor")), host: fmt.Sprintf("127.%d.%d.%d", 1+rand.IntN(254), rand.IntN(256), 1+rand.IntN(254))}
	c.ctx, c.cancel = context.WithCancel(context.Background())
	for range 3 {
		c.addMember()
	}
	c.choose(c.members[run%3])
	return c
}

func (c *cluster) addMember() {
	n := len(c.members)
	address := func(port int) string { return fmt.Sprint(c.host, ":", port+n) }
	m := &member{name: fmt.Sprint("m", n), binaries: *ours, endpoint: "http://" + address(23100), peer: address(23200),
		listenPeer: address(23300), metrics: "http://" + address(23400)}
	if *onEtcd {
		m.binaries = *goBin
	}
	c.members = append(c.members, m)
}

func (c *cluster) choose(victim *member) { c.victim, c.blamed = victim, victim.name }

func (c *cluster) others() []*member {
	return slices.DeleteFunc(slices.Clone(c.members), func(m *member) bool { return m == c.victim })
}

func (c *cluster) leader() *member {
	id := must(c.others()[0].client.Status(c.ctx, c.others()[0].endpoint)).Leader
	return c.members[slices.IndexFunc(c.members, func(m *member) bool { return m.id == id })]
}

// chooseFollower is for faults that would make a leader step down first.
func (c *cluster) chooseFollower() {
	if c.victim == c.leader() {
		c.choose(c.others()[0])
	}
}

// run starts a process that ends with the cluster.
func (c *cluster) run(command *exec.Cmd) *exec.Cmd {
	command.Dir = c.dir
	check(command.Start())
	c.cleanups = append(c.cleanups, func() { kill(command) })
	return command
}

func kill(command *exec.Cmd) {
	_ = command.Process.Kill()
	_ = command.Wait()
}

func (c *cluster) launch(m *member) {
	var initial []string
	for _, other := range c.members {
		initial = append(initial, other.name+"=http://"+other.peer)
	}
	command := exec.Command(must(filepath.Abs(filepath.Join(m.binaries, "etcd"))), slices.Concat([]string{"--name=" + m.name,
		"--initial-cluster=" + strings.Join(initial, ","), "--listen-client-urls=" + m.endpoint, "--advertise-client-urls=" + m.endpoint,
		"--listen-peer-urls=http://" + m.listenPeer, "--initial-advertise-peer-urls=http://" + m.peer, "--listen-metrics-urls=" + m.metrics},
		m.flags)...)
	command.Env = append(os.Environ(), m.environment...)
	m.process = c.run(command)
}

// start returns when all members serve, and leaves a light load running.
func (c *cluster) start() {
	for _, m := range c.members {
		m.relay = startRelay(m.peer, m.listenPeer)
		c.cleanups = append(c.cleanups, m.relay.close)
		c.launch(m)
	}
	for _, m := range c.members {
		await(m.name+" is ready", func() bool { return responds(m.metrics + "/readyz") })
		config := clientv3.Config{Endpoints: []string{m.endpoint}, Logger: zap.NewNop(), Context: c.ctx}
		if strings.HasPrefix(m.endpoint, "https") {
			config.TLS = &tls.Config{InsecureSkipVerify: true}
		}
		m.client = must(clientv3.New(config))
		c.cleanups = append(c.cleanups, func() { m.client.Close() })
		m.id = must(m.client.Status(c.ctx, m.endpoint)).Header.MemberId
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

func (m *member) signal(signal syscall.Signal) { _ = m.process.Process.Signal(signal) }

func (c *cluster) stop() {
	c.cancel()
	for _, cleanup := range slices.Backward(c.cleanups) {
		cleanup()
	}
	os.RemoveAll(c.dir)
}

// doctor returns the first finding's ID and member, and all findings. It panics if the exit status does not match them.
func (c *cluster) doctor() (first, output string) {
	command := exec.Command(filepath.Join(*ours, "etcdctl"), append([]string{"doctor", "-w", "json"}, c.arguments...)...)
	if !strings.Contains(strings.Join(c.arguments, " "), "--endpoints") {
		command.Args = append(command.Args, "--endpoints="+c.others()[0].endpoint)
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
