package main

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

type member struct {
	name, binary               string
	endpoint, peer, listenPeer string
	process                    *exec.Cmd
	client                     *clientv3.Client
	relay                      *relay
	partitioned                atomic.Bool
}

type cluster struct {
	dir     string
	members []*member
}

func url(address string) string {
	if *useTLS {
		return "https://" + address
	}
	return "http://" + address
}

func startCluster(dir string, binaries []string) *cluster {
	c := &cluster{dir: dir}
	// An address of its own keeps a port free while its member restarts, whatever else runs on this host.
	host := fmt.Sprintf("127.%d.%d.%d", 1+rand.IntN(254), rand.IntN(256), 1+rand.IntN(254))
	if *useTLS {
		c.createCertificate(host)
	}
	for n, binary := range binaries {
		address := func(port int) string { return fmt.Sprint(host, ":", port+n) }
		m := &member{name: fmt.Sprint("m", n), binary: must(filepath.Abs(binary))}
		m.endpoint, m.peer, m.listenPeer = address(23100), address(23200), address(23300)
		m.relay = &relay{cluster: c, member: m, links: map[net.Conn]*member{}}
		c.members = append(c.members, m)
	}
	for _, m := range c.members {
		go m.relay.serve(must(net.Listen("tcp", m.peer)))
		c.start(m)
	}
	c.awaitLeader()
	return c
}

// createCertificate writes one self-signed certificate that serves as the CA, for every member and for the client. Members check it
// against a peer's source address, which is 127.0.0.1.
func (c *cluster) createCertificate(host string) {
	command := exec.Command("openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes",
		"-subj", "/CN=failover", "-addext", "subjectAltName=IP:127.0.0.1,IP:"+host, "-keyout", "key.pem", "-out", "cert.pem")
	command.Dir = c.dir
	output, err := command.CombinedOutput()
	check(err == nil, "openssl: %v: %s", err, output)
}

// start also replaces the member's client, whose reconnect backoff would outlast the restart.
func (c *cluster) start(m *member) {
	var initial []string
	for _, other := range c.members {
		initial = append(initial, other.name+"="+url(other.peer))
	}
	args := []string{"--name=" + m.name, "--initial-cluster=" + strings.Join(initial, ","),
		"--listen-client-urls=" + url(m.endpoint), "--advertise-client-urls=" + url(m.endpoint),
		"--listen-peer-urls=" + url(m.listenPeer), "--initial-advertise-peer-urls=" + url(m.peer)}
	config := clientv3.Config{Endpoints: []string{url(m.endpoint)}, Logger: zap.NewNop()}
	if *useTLS {
		for _, prefix := range []string{"--", "--peer-"} {
			args = append(args, prefix+"client-cert-auth", prefix+"trusted-ca-file=cert.pem", prefix+"cert-file=cert.pem", prefix+"key-file=key.pem")
		}
		cert, key := filepath.Join(c.dir, "cert.pem"), filepath.Join(c.dir, "key.pem")
		config.TLS = must(transport.TLSInfo{TrustedCAFile: cert, CertFile: cert, KeyFile: key}.ClientConfig())
	}
	log := must(os.OpenFile(filepath.Join(cmp.Or(*logDir, c.dir), m.name+".log"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600))
	defer log.Close()
	m.process = exec.Command(m.binary, args...)
	m.process.Dir, m.process.Stdout, m.process.Stderr = c.dir, log, log
	m.process.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	check(m.process.Start() == nil, "cannot start %s", m.binary)
	await(m.name+" listens", func() bool {
		conn, err := net.Dial("tcp", m.endpoint)
		return err == nil && conn.Close() == nil
	})
	if m.client != nil {
		m.client.Close()
	}
	m.client = must(clientv3.New(config))
}

func (m *member) kill() {
	_ = m.process.Process.Kill()
	_ = m.process.Wait()
}

func (c *cluster) stop() {
	for _, m := range c.members {
		m.kill()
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
			status, err := m.client.Status(ctx, url(m.endpoint))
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
	switch fault := faults[round%len(faults)]; {
	case fault == "kill":
		m.kill()
		return func() { c.start(m) }
	case fault == "freeze":
		check(m.process.Process.Signal(syscall.SIGSTOP) == nil, "%s has exited", m.name)
		return func() { _ = m.process.Process.Signal(syscall.SIGCONT) }
	case fault == "partition" && !*useTLS:
		m.partitioned.Store(true)
		return func() { m.partitioned.Store(false) }
	default:
		panic("unsupported fault: " + fault)
	}
}
