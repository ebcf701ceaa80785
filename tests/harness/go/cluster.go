// Package harness runs clusters of Quorate and etcd members on loopback, delays their links and injects faults. It needs Linux.
//
// Create a cluster with [New], adjust its members' fields, and call [Cluster.Start]. Every failure panics, because the callers are
// test programs that cannot continue. Tests in other languages use the harness through ../cluster.
package harness

import (
	"cmp"
	"crypto/tls"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"
)

// Config applies to all members of a cluster.
type Config struct {
	// Dir is the working directory of all processes, and holds data and certificates. If it is empty, the cluster creates a
	// temporary one, which Close removes.
	Dir string
	// LogDir defaults to Dir.
	LogDir string
	// NamePrefix precedes each member's index in its name. The default is "m".
	NamePrefix string
	// TLS requires mTLS from clients and peers. All parties share this certificate, in ca.pem, cert.pem and key.pem.
	TLS *Certificate
	// Relays puts a [Relay] on each member's advertised peer address.
	Relays bool
	// RoundTrip is the delay that the relays add between members.
	RoundTrip time.Duration
}

// A Cluster owns members and auxiliary processes. None of them outlives Close, or this process.
type Cluster struct {
	Config
	Members []*Member
	// ClientTLS is nil without TLS.
	ClientTLS *tls.Config

	processGroup int
	ca           *tls.Certificate
	mutex        sync.Mutex
	cleanups     []func()
	crashes      []string
}

// New creates a cluster with one member per binary, and starts none of them.
func New(config Config, binaries ...string) *Cluster {
	c := &Cluster{Config: config}
	if c.Dir == "" {
		c.Dir = Must(os.MkdirTemp("", "cluster"))
		c.Cleanup(func() { os.RemoveAll(c.Dir) })
	}
	c.Dir = Must(filepath.Abs(c.Dir))
	c.LogDir = cmp.Or(c.LogDir, c.Dir)
	c.startWatchdog()
	if c.TLS != nil {
		c.ClientTLS = c.TLSConfig(c.Issue(*c.TLS, "cert.pem", "key.pem"))
	}
	for _, binary := range binaries {
		c.Add(binary)
	}
	return c
}

// Add adds a member to the initial cluster. One that is added after the start must be announced to the others.
func (c *Cluster) Add(binary string) *Member {
	name, scheme := fmt.Sprint(cmp.Or(c.NamePrefix, "m"), len(c.Members)), "http://"
	if c.TLS != nil {
		scheme = "https://"
	}
	m := &Member{cluster: c, Name: name, Binary: binary, DataDir: filepath.Join(c.Dir, name)}
	m.ClientURL, m.PeerURL, m.MetricsURL = scheme+c.ReserveAddress(), scheme+c.ReserveAddress(), "http://"+c.ReserveAddress()
	m.ListenPeerURL = m.PeerURL
	if c.Relays {
		m.Relay = startRelay(m)
	}
	c.Members = append(c.Members, m)
	return m
}

// Start starts all members, and waits until each is ready.
func (c *Cluster) Start() {
	for _, m := range c.Members {
		m.Start()
	}
	c.AwaitReady()
}

// AwaitReady waits until every member is ready.
func (c *Cluster) AwaitReady() {
	for _, m := range c.Members {
		m.AwaitReady()
	}
}

// InitialCluster returns the value of --initial-cluster.
func (c *Cluster) InitialCluster() string {
	var peers []string
	for _, m := range c.Members {
		peers = append(peers, m.Name+"="+m.PeerURL)
	}
	return strings.Join(peers, ",")
}

// ReserveAddress returns a loopback address that stays free until Close, even while its server restarts.
//
// A socket stays bound to it without listening. The kernel then refuses connections, and gives the port only to a server that asks
// for it by number and sets SO_REUSEADDR.
func (c *Cluster) ReserveAddress() string {
	socket := Must(syscall.Socket(syscall.AF_INET, syscall.SOCK_STREAM|syscall.SOCK_CLOEXEC, 0))
	c.Cleanup(func() { syscall.Close(socket) })
	noError(syscall.SetsockoptInt(socket, syscall.SOL_SOCKET, syscall.SO_REUSEADDR, 1))
	noError(syscall.Bind(socket, &syscall.SockaddrInet4{Addr: [4]byte{127, 0, 0, 1}}))
	return fmt.Sprint("127.0.0.1:", Must(syscall.Getsockname(socket)).(*syscall.SockaddrInet4).Port)
}

// Cleanup registers a function that Close calls, in reverse order of registration.
func (c *Cluster) Cleanup(cleanup func()) {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	c.cleanups = append(c.cleanups, cleanup)
}

// Close kills all processes and releases the cluster's resources. It then panics if one of them had crashed.
func (c *Cluster) Close() {
	c.mutex.Lock()
	cleanups := c.cleanups
	c.cleanups = nil
	c.mutex.Unlock()
	for _, cleanup := range slices.Backward(cleanups) {
		cleanup()
	}
	c.mutex.Lock()
	defer c.mutex.Unlock()
	Check(len(c.crashes) == 0, "%s", strings.Join(c.crashes, "\n"))
}
