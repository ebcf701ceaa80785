package main

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

var background = context.Background()

type member struct {
	endpoint, health string
	command          []string
	// The process is a wrapper if the member runs with delays.
	process *exec.Cmd
	pid     int
	client  *clientv3.Client
}

type cluster struct {
	run
	members []*member
}

func startCluster(r run, size int) *cluster {
	c := &cluster{run: r}
	// A loopback address of its own, on which every port is free.
	host := fmt.Sprintf("127.%d.%d.%d", 1+rand.IntN(254), rand.IntN(256), 1+rand.IntN(254))
	scheme, flags := "http://", []string{"--quota-backend-bytes=17179869184"}
	if r.has("tls") {
		scheme, flags = "https://", append(flags, c.createCertificate(host)...)
	}
	var initial []string
	for n := range size {
		initial = append(initial, fmt.Sprint("m", n, "=", scheme, host, ":", 23200+n))
	}
	for n := range size {
		address := func(port int) string { return fmt.Sprint(host, ":", port+n) }
		m, advertised, listening := &member{endpoint: scheme + address(23100), health: "http://" + address(23400)}, address(23200), address(23200)
		delays := must(filepath.Abs(cmp.Or(*wrapper, filepath.Join(*quorateDir, "production"))))
		if r.has("production") {
			listening = address(23300)
			m.command = []string{delays, advertised, listening}
		} else if r.has("fsync") {
			m.command = []string{delays, "--fsync-only"}
		}
		m.command = append(m.command, c.binary("etcd"), fmt.Sprint("--name=m", n), "--initial-cluster="+strings.Join(initial, ","),
			"--listen-client-urls="+m.endpoint, "--advertise-client-urls="+m.endpoint, "--listen-metrics-urls="+m.health,
			"--listen-peer-urls="+scheme+listening, "--initial-advertise-peer-urls="+scheme+advertised)
		m.command = append(m.command, flags...)
		for _, flag := range r.flags {
			m.command = append(m.command, strings.ReplaceAll(flag, "NAME", fmt.Sprint("m", n)))
		}
		c.members = append(c.members, m)
		c.start(m)
	}
	for _, m := range c.members {
		c.awaitReady(m)
		m.client = c.connect(m)
	}
	return c
}

func (c *cluster) binary(name string) string {
	return must(filepath.Abs(filepath.Join(c.binaries, name)))
}

// createCertificate writes one self-signed RSA certificate, the key type of kubeadm, for all parties. It returns the members' flags.
func (c *cluster) createCertificate(host string) (flags []string) {
	command := exec.Command("openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=bench",
		"-addext", "subjectAltName=IP:127.0.0.1,IP:"+host, "-keyout", "key.pem", "-out", "cert.pem")
	command.Dir = c.dir
	output, err := command.CombinedOutput()
	check(err == nil, "openssl: %v: %s", err, output)
	for _, prefix := range []string{"--", "--peer-"} {
		flags = append(flags, prefix+"client-cert-auth", prefix+"trusted-ca-file=cert.pem", prefix+"cert-file=cert.pem", prefix+"key-file=key.pem")
	}
	return flags
}

func (c *cluster) connect(m *member) *clientv3.Client {
	config := clientv3.Config{Endpoints: []string{m.endpoint}, Logger: zap.NewNop()}
	if c.has("tls") {
		cert, key := filepath.Join(c.dir, "cert.pem"), filepath.Join(c.dir, "key.pem")
		config.TLS = must(transport.TLSInfo{TrustedCAFile: cert, CertFile: cert, KeyFile: key}.ClientConfig())
	}
	return must(clientv3.New(config))
}

func (c *cluster) start(m *member) {
	log := must(os.OpenFile(filepath.Join(c.dir, "members.log"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600))
	defer log.Close()
	m.process = exec.Command(m.command[0], m.command[1:]...)
	m.process.Dir, m.process.Stdout, m.process.Stderr = c.dir, log, log
	m.process.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGTERM}
	err := m.process.Start()
	check(err == nil, "%v", err)
}

// awaitReady waits until the member serves a linearizable read.
func (c *cluster) awaitReady(m *member) {
	await(m.endpoint+" is ready", func() bool {
		if strings.Contains(procFile(m.process.Process.Pid, "status"), "zombie") {
			panic(fmt.Sprintf("%s exited:\n%s", m.command, must(os.ReadFile(filepath.Join(c.dir, "members.log")))))
		}
		response, err := http.Get(m.health + "/readyz")
		return err == nil && response.Body.Close() == nil && response.StatusCode == http.StatusOK
	})
	m.pid = m.process.Process.Pid
	for _, list := range must(filepath.Glob(fmt.Sprintf("/proc/%d/task/*/children", m.pid))) {
		if children, _ := os.ReadFile(list); len(children) > 0 {
			m.pid = must(strconv.Atoi(strings.TrimSpace(string(children))))
		}
	}
}

func (m *member) signalAndWait(signal syscall.Signal) {
	_ = syscall.Kill(m.pid, signal)
	_ = m.process.Wait()
}

func (c *cluster) stop() {
	for _, m := range c.members {
		m.client.Close()
		m.signalAndWait(syscall.SIGKILL)
	}
}
