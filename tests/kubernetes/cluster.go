package main

import (
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/rest"
)

// cluster is three members of etcd with an API server on them, all on free ports of this machine. ca.pem, cert.pem and key.pem in the
// working folder serve everybody.
type cluster struct {
	bin, folder string // of etcd's binaries; of data and logs
	endpoints   []string
	peers       []string
	listening   []string // the peer addresses behind the production profile's delay
	members     []*exec.Cmd
	api         *exec.Cmd
	config      *rest.Config
	kube        *dynamic.DynamicClient
	http        *http.Client
	etcd        *clientv3.Client
}

func newCluster(bin, folder string) *cluster {
	must(os.MkdirAll(folder, 0o700))
	ports := freePorts(10)
	c := &cluster{bin: bin, folder: folder, listening: ports[7:], members: make([]*exec.Cmd, 3)}
	for n := range c.members {
		c.endpoints = append(c.endpoints, "https://"+ports[n])
		c.peers = append(c.peers, fmt.Sprintf("m%d=https://%s", n, ports[n+3]))
	}
	files := rest.TLSClientConfig{CAFile: "ca.pem", CertFile: "cert.pem", KeyFile: "key.pem"}
	c.config = &rest.Config{Host: "https://" + ports[6], TLSClientConfig: files, QPS: -1}
	var err error
	c.kube, err = dynamic.NewForConfig(c.config)
	must(err)
	c.http, err = rest.HTTPClientFor(c.config)
	must(err)
	c.etcd, err = clientv3.New(clientv3.Config{Endpoints: c.endpoints, TLS: clientTLS(), Logger: zap.NewNop()})
	must(err)
	for n := range c.members {
		c.startMember(n)
	}
	c.awaitHealth()
	c.startAPI()
	return c
}

func clientTLS() *tls.Config {
	config, err := transport.TLSInfo{TrustedCAFile: "ca.pem", CertFile: "cert.pem", KeyFile: "key.pem"}.ClientConfig()
	must(err)
	return config
}

// freePorts gives addresses that nobody listens on, below those that the system hands to clients: these may be taken before a server
// starts, or while it restarts.
func freePorts(count int) (all []string) {
	for len(all) < count {
		listener, err := net.Listen("tcp", fmt.Sprintf("127.0.0.1:%d", 10000+rand.IntN(22000)))
		if err != nil {
			continue
		}
		defer listener.Close()
		all = append(all, listener.Addr().String())
	}
	return all
}

func (c *cluster) data(n int) string { return filepath.Join(c.folder, fmt.Sprintf("m%d", n)) }

// startMember starts one with the flags that kubeadm gives it.
func (c *cluster) startMember(n int) {
	name, peer, _ := strings.Cut(c.peers[n], "=")
	command, listen := []string{filepath.Join(c.bin, "etcd")}, peer
	if production != "" {
		command = []string{production, strings.TrimPrefix(peer, "https://"), c.listening[n], command[0]}
		listen = "https://" + c.listening[n]
	}
	c.members[n] = c.start(name, command[0], append(command[1:],
		"--name="+name, "--data-dir="+c.data(n), "--initial-cluster="+strings.Join(c.peers, ","),
		"--listen-client-urls="+c.endpoints[n], "--advertise-client-urls="+c.endpoints[n],
		"--listen-peer-urls="+listen, "--initial-advertise-peer-urls="+peer,
		"--client-cert-auth", "--trusted-ca-file=ca.pem", "--cert-file=cert.pem", "--key-file=key.pem",
		"--peer-client-cert-auth", "--peer-trusted-ca-file=ca.pem", "--peer-cert-file=cert.pem", "--peer-key-file=key.pem",
		"--snapshot-count=10000", "--watch-progress-notify-interval=5s", "--feature-gates=InitialCorruptCheck=true")...)
}

// startAPI starts the API server: secrets are read from etcd and not from its cache, the past and events live for seconds.
func (c *cluster) startAPI() {
	_, port, _ := net.SplitHostPort(strings.TrimPrefix(c.config.Host, "https://"))
	c.api = c.start("kube-apiserver", os.Args[1],
		"--etcd-servers="+strings.Join(c.endpoints, ","), "--etcd-cafile=ca.pem", "--etcd-certfile=cert.pem", "--etcd-keyfile=key.pem",
		"--bind-address=127.0.0.1", "--secure-port="+port, "--advertise-address=192.0.2.1",
		"--client-ca-file=ca.pem", "--tls-cert-file=cert.pem", "--tls-private-key-file=key.pem", "--authorization-mode=RBAC",
		"--service-account-issuer=story", "--service-account-key-file=cert.pem", "--service-account-signing-key-file=key.pem",
		"--service-cluster-ip-range=10.0.0.0/24", "--watch-cache-sizes=secrets#0",
		"--etcd-compaction-interval=30s", "--etcd-count-metric-poll-period=1s", "--event-ttl=10s", "--lease-reuse-duration-seconds=1")
	await("the API server is ready", func() bool { return c.healthy("readyz") })
}

func (c *cluster) start(name, binary string, args ...string) *exec.Cmd {
	log, err := os.OpenFile(filepath.Join(c.folder, name+".log"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	must(err)
	defer log.Close()
	command := exec.Command(binary, args...)
	command.Stdout, command.Stderr = log, log
	command.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if binary == production {
		command.SysProcAttr.Pdeathsig = syscall.SIGTERM // which it passes on
	}
	must(command.Start())
	return command
}

// stop asks a process to end and waits until it has.
func stop(command *exec.Cmd) {
	must(command.Process.Signal(syscall.SIGTERM))
	_ = command.Wait()
}

func (c *cluster) stop() {
	stop(c.api)
	for _, member := range c.members {
		stop(member)
	}
	must(c.etcd.Close())
}

// page is what the API server says at a path.
func (c *cluster) page(path string) (int, string) {
	response, err := c.http.Get(c.config.Host + "/" + path)
	if err != nil {
		return 0, err.Error()
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	must(err)
	return response.StatusCode, string(body)
}

// healthy tells whether a health page is content, also with etcd.
func (c *cluster) healthy(path string) bool {
	code, body := c.page(path + "?verbose")
	return code == http.StatusOK && strings.Contains(body, "[+]etcd ok")
}

// awaitHealth waits until every member answers a read that needs a quorum.
func (c *cluster) awaitHealth() {
	for _, endpoint := range c.endpoints {
		client, err := clientv3.New(clientv3.Config{Endpoints: []string{endpoint}, TLS: clientTLS(), Logger: zap.NewNop()})
		must(err)
		defer client.Close()
		await(endpoint+" is healthy", func() bool {
			ctx, cancel := context.WithTimeout(context.Background(), time.Second)
			defer cancel()
			_, err := client.Get(ctx, "health")
			return err == nil
		})
	}
}

func (c *cluster) leader() int {
	leader := -1
	await("there is a leader", func() bool {
		for n, endpoint := range c.endpoints {
			ctx, cancel := context.WithTimeout(context.Background(), time.Second)
			status, err := c.etcd.Status(ctx, endpoint)
			cancel()
			if err == nil && status.Leader == status.Header.MemberId {
				leader = n
			}
		}
		return leader >= 0
	})
	return leader
}

// tool runs etcdctl or etcdutl.
func (c *cluster) tool(name string, args ...string) {
	output, err := exec.Command(filepath.Join(c.bin, name), args...).CombinedOutput()
	check(err == nil, "%s %v: %v\n%s", name, args, err, output)
}
