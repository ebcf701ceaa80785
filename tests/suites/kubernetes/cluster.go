package main

import (
	"context"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/rest"

	"quorate/tests/harness"
)

// A cluster is three members with mTLS, and an API server that uses them.
type cluster struct {
	*harness.Cluster
	bin       string
	endpoints []string
	api       *harness.Process
	config    *rest.Config
	kube      *dynamic.DynamicClient
	http      *http.Client
	etcd      *clientv3.Client
}

// newControlPlane has no member yet, and does not start its API server.
func newControlPlane(bin, dir string) *cluster {
	must(os.MkdirAll(dir, 0o700))
	// All parties share one certificate, which makes its holder the administrator of Kubernetes.
	admin := &harness.Certificate{CommonName: "admin", Organization: []string{"system:masters"}}
	c := &cluster{Cluster: harness.New(harness.Config{Dir: dir, TLS: admin}), bin: bin}
	files := rest.TLSClientConfig{CAFile: c.file("ca.pem"), CertFile: c.file("cert.pem"), KeyFile: c.file("key.pem")}
	c.config = &rest.Config{Host: "https://" + c.ReserveAddress(), TLSClientConfig: files, QPS: -1}
	var err error
	c.kube, err = dynamic.NewForConfig(c.config)
	must(err)
	c.http, err = rest.HTTPClientFor(c.config)
	must(err)
	return c
}

// newCluster takes the directory of etcd's binaries, and one for data and logs.
func newCluster(bin, dir string) *cluster {
	c := newControlPlane(bin, dir)
	for range 3 {
		m := c.Add(filepath.Join(bin, "etcd"))
		// As kubeadm sets them.
		m.Flags = []string{"--snapshot-count=10000", "--watch-progress-notify-interval=5s", "--feature-gates=InitialCorruptCheck=true"}
		if production != "" {
			advertised, listening := m.ProxyPeerURL()
			m.Wrapper = []string{production, advertised, listening}
		}
	}
	for _, m := range c.Members {
		c.endpoints = append(c.endpoints, m.ClientURL)
	}
	var err error
	c.etcd, err = clientv3.New(clientv3.Config{Endpoints: c.endpoints, TLS: c.ClientTLS, Logger: zap.NewNop()})
	must(err)
	c.Start()
	c.startAPI()
	return c
}

func (c *cluster) file(name string) string { return filepath.Join(c.Dir, name) }

// startAPI starts the API server: secrets are read from etcd and not from its cache, the past and events live for seconds.
func (c *cluster) startAPI() {
	_, port, _ := net.SplitHostPort(strings.TrimPrefix(c.config.Host, "https://"))
	c.api = c.Spawn("kube-apiserver", os.Args[1],
		"--etcd-servers="+strings.Join(c.endpoints, ","), "--etcd-cafile=ca.pem", "--etcd-certfile=cert.pem", "--etcd-keyfile=key.pem",
		"--bind-address=127.0.0.1", "--secure-port="+port, "--advertise-address=192.0.2.1",
		"--client-ca-file=ca.pem", "--tls-cert-file=cert.pem", "--tls-private-key-file=key.pem", "--authorization-mode=RBAC",
		"--service-account-issuer=story", "--service-account-key-file=cert.pem", "--service-account-signing-key-file=key.pem",
		"--service-cluster-ip-range=10.0.0.0/24", "--watch-cache-sizes=secrets#0",
		"--etcd-compaction-interval=30s", "--etcd-count-metric-poll-period=1s", "--event-ttl=10s", "--lease-reuse-duration-seconds=1")
	c.api.Await("is ready", func() bool { return c.healthy("readyz") })
}

func (c *cluster) stop() {
	defer c.Close()
	c.api.Stop()
	for _, m := range c.Members {
		m.Stop()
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
	command := exec.Command(filepath.Join(c.bin, name), args...)
	command.Dir = c.Dir
	output, err := command.CombinedOutput()
	check(err == nil, "%s %v: %v\n%s", name, args, err, output)
}
